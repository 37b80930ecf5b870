//! Webhooks: the leader of each partition pulls messages like a consumer and posts them to an
//! endpoint.
//!
//! Leases, delivery counts, backoff and dead letters work as for any subscription. This module
//! decides when to send a request and what its response means. A pusher lives for one term of
//! leadership. The log rejects its later settlements, and the next leader redelivers the message
//! with the same `webhook-id`.
//!
//! **Invariant:** no message is leased while the endpoint must not be called, so waiting does not
//! count as a delivery.
//! **Invariant:** redirects are not followed, and private addresses are rejected unless the
//! configuration allows them (SSRF protection).

mod attribution;
mod endpoint;
mod health;
mod outcome;
mod pauses;
mod pusher;
mod request;
mod settlement;

use std::collections::BTreeMap;
use std::sync::Arc;

use chassis::StartError;
use chassis::config::Correlation;
use client::webhook::{Caller, Reach};
use client::{Trust, Url};
use futures_util::future::join_all;
use messaging::ids::Name;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::catalog::CatalogAdmin;
use crate::config::Config;
use crate::directory::{PartitionHandle, SubscriptionHandle, TopicHandle};
use crate::node::Node;
use crate::route::served_by::RequestScope;
use crate::route::{OpContext, Router};
use outcome::{Class, classify};
use pusher::Pusher;

pub(crate) use endpoint::Endpoints;
pub(crate) use health::{FailureQuery, FailureStreak};
pub(crate) use pauses::PauseQuery;

/// The state that the webhook pushers of this broker share.
pub(crate) struct Webhooks {
    node: Arc<Node>,
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    pub(crate) caller: Caller,
    pub(crate) endpoints: Arc<Endpoints>,
    correlation: Correlation,
    /// Time without a successful request after which a webhook is paused. 0 disables that.
    pause_after_ms: u64,
}

impl Webhooks {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        caller: Caller,
        config: &Config,
    ) -> Self {
        Self {
            node: router.node.clone(),
            router: router.clone(),
            catalog,
            caller,
            endpoints: Arc::default(),
            correlation: config.base.telemetry.messaging.correlation,
            pause_after_ms: config.broker.webhooks.pause_after_seconds * 1_000,
        }
    }

    /// How the webhook of a subscription fails, if it does: from who calls it.
    pub(crate) async fn push_failing(
        &self,
        topic: &TopicHandle,
        subscription: &SubscriptionHandle,
    ) -> Option<FailureStreak> {
        subscription.entry.push.as_ref().filter(|push| push.paused.is_none())?;
        let look = FailureQuery { id: subscription.entry.id };
        let looks = topic.partitions.iter().map(|partition| {
            self.router.run_with(partition, look, self.endpoints.clone(), RequestScope)
        });
        // Who cannot be asked calls nobody.
        let seen = join_all(looks).await.into_iter().filter_map(|seen| seen.ok().flatten());
        seen.reduce(FailureStreak::and)
    }

    /// Calls the endpoint of a subscription once, with a made-up message. None: it has no endpoint.
    pub(crate) async fn test_push(&self, subscription: &SubscriptionHandle) -> Option<TestResult> {
        /// As much of an answer as is shown.
        const SHOWN: usize = 1_024;
        let push = subscription.entry.push.as_ref()?;
        let url: Url = push.url.parse().ok()?;
        let letter = request::test(&url, push, &self.node.time);
        let called = self.caller.post(letter).await;
        let delivered = classify(&called).class == Class::Delivered;
        let detail = match &called {
            Ok(answered) => {
                let shown = &answered.body[..answered.body.len().min(SHOWN)];
                String::from_utf8_lossy(shown).into_owned()
            }
            Err(error) => error.to_string(),
        };
        let status = called.ok().map(|answered| answered.status);
        Some(TestResult { delivered, status, detail })
    }
}

/// Builds the HTTP client for webhook requests. Fails if `broker.webhooks.ca_file` is unusable.
pub(crate) fn caller(config: &Config) -> Result<Caller, StartError> {
    let reach = match (config.broker.webhooks.allow_private, config.base.listen.ip()) {
        (true, _) => Reach::Everything,
        // Whoever can ask for it is on this machine already.
        (false, listen) if listen.is_loopback() => Reach::Loopback,
        (false, _) => Reach::Public,
    };
    let trust = match &*config.broker.webhooks.ca_file {
        "" => Trust::default(),
        file => Trust::with_file(file.as_ref()).map_err(|error| {
            StartError::with_source("cannot load broker.webhooks.ca_file", error)
        })?,
    };
    Ok(Caller::new(reach, trust))
}

/// The pushers of one partition in one term. Dropping this stops them.
pub(crate) struct Pushers {
    webhooks: Arc<Webhooks>,
    running: BTreeMap<Name, (Arc<SubscriptionHandle>, DropGuard)>,
}

impl Pushers {
    pub(crate) fn new(webhooks: &Arc<Webhooks>) -> Self {
        Self { webhooks: webhooks.clone(), running: BTreeMap::new() }
    }

    /// Replaces those whose settings have changed, and starts those that are missing. Who is
    /// replaced takes nothing more, and its calls end as they would.
    pub(crate) fn follow(&mut self, at: &OpContext<PartitionHandle>) {
        let Some(topic) = at.handle.topic_in(&at.node().directory()) else {
            return self.running.clear();
        };
        let is_same = |name: &Name, known: &Arc<SubscriptionHandle>| {
            topic.subscriptions.get(name).is_some_and(|now| Arc::ptr_eq(known, now))
        };
        let replaced: Vec<Name> = self
            .running
            .iter()
            .filter(|(name, (known, _))| !is_same(name, known))
            .map(|(name, _)| name.clone())
            .collect();
        for name in replaced {
            if let Some((_, end)) = self.running.remove(&name) {
                end.disarm();
            }
        }
        for (name, subscription) in &topic.subscriptions {
            if !self.running.contains_key(name)
                && let Some(end) = spawn(&self.webhooks, at, subscription)
            {
                self.running.insert(name.clone(), (subscription.clone(), end));
            }
        }
    }
}

/// None if it does not push.
fn spawn(
    webhooks: &Arc<Webhooks>,
    at: &OpContext<PartitionHandle>,
    subscription: &Arc<SubscriptionHandle>,
) -> Option<DropGuard> {
    let push = subscription.entry.push.clone().filter(|push| push.paused.is_none())?;
    let url: Url = push.url.parse().ok()?;
    let endpoints = &webhooks.endpoints;
    let id = subscription.entry.id;
    let (webhook, slots) = (endpoints.webhook(id, &url), endpoints.slots(id));
    let subscription = subscription.clone();
    let pusher =
        Pusher { webhooks: webhooks.clone(), at: at.clone(), subscription, push, webhook, slots };
    let (end, stop) = (CancellationToken::new(), at.node().stop.clone());
    let guard = end.clone().drop_guard();
    at.node().tasks.spawn(async move {
        tokio::select! {
            () = stop.cancelled() => (),
            () = end.cancelled() => (),
            () = pusher.run() => (),
        }
    });
    Some(guard)
}

/// What an endpoint made of a made-up message.
pub(crate) struct TestResult {
    pub(crate) delivered: bool,
    pub(crate) status: Option<u16>,
    pub(crate) detail: String,
}
