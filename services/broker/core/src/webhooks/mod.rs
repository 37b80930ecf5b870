//! Webhooks: the leader of each partition pulls messages like a consumer and posts them to an
//! endpoint.
//!
//! Leases, delivery counts, backoff and dead letters work as for any subscription. This module
//! decides when to send a request and what its response means. A pusher leases messages for one
//! term of leadership, and settles its last requests with the next leader. If that leader does not know
//! a lease, it redelivers the message with the same `webhook-id`.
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

use api::broker::PushTested;
use chassis::StartError;
use client::credentials::FileWatcher;
use client::webhook::{AddressPolicy, Caller};
use client::{TlsConfig, Url};
use erased::{boxed, join_all};
use messaging::ids::Name;
use runtime::Spawn as _;
use tokio_util::sync::DropGuard;
use tokio_util::task::TaskTracker;

use crate::catalog::CatalogAdmin;
use crate::config::Settings;
use crate::directory::{PartitionHandle, SubscriptionHandle, TopicHandle};
use crate::node::Node;
use crate::route::served_by::RequestScope;
use crate::route::{OpContext, Router};
use outcome::{Class, classify};
use pusher::Pusher;

pub(crate) use endpoint::Endpoints;
pub(crate) use health::FailureQuery;
pub use health::FailureStreak;
pub(crate) use pauses::PauseQuery;

/// The state that the webhook pushers of this broker share.
pub struct Webhooks {
    node: Arc<Node>,
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    pub caller: Caller,
    pub(crate) endpoints: Arc<Endpoints>,
    /// The running pushers, for which a stopping broker waits.
    pub(crate) pushers: TaskTracker,
    /// Time without a successful request after which a webhook is paused. 0 disables that.
    pause_after_ms: u64,
}

impl Webhooks {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        caller: Caller,
        config: &Settings,
    ) -> Self {
        Self {
            pushers: TaskTracker::new(),
            node: router.node.clone(),
            router: router.clone(),
            catalog,
            caller,
            endpoints: Arc::default(),
            pause_after_ms: config.broker.webhooks.pause_after_seconds * 1_000,
        }
    }

    /// Returns the webhook's current failure streak, merged from the leaders of all partitions.
    #[boxed]
    pub async fn push_failing(
        &self,
        topic: &TopicHandle,
        subscription: &SubscriptionHandle,
    ) -> Option<FailureStreak> {
        subscription.entry.push.as_ref().filter(|push| push.paused.is_none())?;
        let query = FailureQuery { id: subscription.entry.id };
        let queries = topic.partitions.iter().map(|partition| {
            self.router.run_with(partition, query, self.endpoints.clone(), RequestScope)
        });
        // An unreachable leader is assumed to send no requests.
        let streaks = join_all(queries).await.into_iter().filter_map(|reply| reply.ok().flatten());
        streaks.reduce(FailureStreak::merge)
    }

    /// Reads many subscriptions together. One with the result `None` needs [`Self::push_failing`].
    #[boxed]
    pub async fn failures_in_bulk(
        &self,
        subscriptions: &[(&TopicHandle, &SubscriptionHandle)],
    ) -> Vec<Option<Option<FailureStreak>>> {
        let mut positions = Vec::new();
        let mut reads = Vec::new();
        for (position, (topic, subscription)) in subscriptions.iter().enumerate() {
            if subscription.entry.push.as_ref().is_some_and(|push| push.paused.is_none()) {
                positions.push(position);
                reads.push((*topic, FailureQuery { id: subscription.entry.id }));
            }
        }
        let replies = self.router.read_topics_in_bulk(reads, &self.endpoints).await;
        let mut streaks = vec![None; subscriptions.len()];
        for (position, reply) in positions.into_iter().zip(replies) {
            streaks[position] = reply
                .map(|partitions| partitions.into_iter().flatten().reduce(FailureStreak::merge));
        }
        streaks
    }

    /// Sends one test message to the subscription's endpoint. Returns `None` if it has no webhook.
    #[boxed]
    pub async fn test_push(
        &self,
        topic: &str,
        subscription: &SubscriptionHandle,
    ) -> Option<PushTested> {
        /// Maximum size of the response body that is reported.
        const MAX_DETAIL_BYTES: usize = 1_024;
        let push = subscription.entry.push.as_ref()?;
        let url: Url = push.url.parse().ok()?;
        let request = request::test(topic, &url, push, &self.node.time);
        let result = self.caller.post(request).await;
        let delivered = classify(&result).class == Class::Delivered;
        let detail = match &result {
            Ok(response) => {
                let prefix = &response.body[..response.body.len().min(MAX_DETAIL_BYTES)];
                String::from_utf8_lossy(prefix).into_owned()
            }
            Err(error) => error.to_string(),
        };
        let status = result.ok().map(|response| response.status);
        Some(PushTested { delivered, status, detail })
    }
}

/// Builds the HTTP client for webhook requests. Fails if `broker.webhooks.ca_file` is unusable.
pub(crate) fn caller(config: &Settings, files: &FileWatcher) -> Result<Caller, StartError> {
    let policy = match (config.broker.webhooks.allow_private, config.base.listen.ip()) {
        (true, _) => AddressPolicy::Everything,
        // Only local clients can configure a webhook, and they can reach local ports anyway.
        (false, listen) if listen.is_loopback() => AddressPolicy::Loopback,
        (false, _) => AddressPolicy::Public,
    };
    let tls = match &*config.broker.webhooks.ca_file {
        "" => TlsConfig::default(),
        file => TlsConfig::with_file(file.as_ref()).map_err(|error| {
            StartError::with_source("cannot load broker.webhooks.ca_file", error)
        })?,
    };
    files.watch_tls("broker.webhooks.ca_file", &tls);
    Ok(Caller::new(policy, tls))
}

/// The pushers of one partition in one term. After this is dropped, they lease no more messages.
pub(crate) struct Pushers {
    webhooks: Arc<Webhooks>,
    running: BTreeMap<Name, (Arc<SubscriptionHandle>, DropGuard)>,
}

impl Pushers {
    pub(crate) fn new(webhooks: &Arc<Webhooks>) -> Self {
        Self { webhooks: webhooks.clone(), running: BTreeMap::new() }
    }

    /// Starts the missing pushers and replaces those whose settings have changed. A replaced pusher
    /// leases no more messages, and completes its requests in flight.
    pub(crate) fn reconcile(&mut self, ctx: &OpContext<PartitionHandle>) {
        let directory = ctx.node().directory();
        let Some(topic) =
            ctx.handle.topic_in(&directory).filter(|_| !directory.suspension.webhooks)
        else {
            return self.running.clear();
        };
        let is_same = |name: &Name, running: &Arc<SubscriptionHandle>| {
            topic.subscriptions.get(name).is_some_and(|current| Arc::ptr_eq(running, current))
        };
        self.running.retain(|name, (running, _)| is_same(name, running));
        for (name, subscription) in &topic.subscriptions {
            if !self.running.contains_key(name)
                && let Some(guard) = spawn(&self.webhooks, ctx, subscription)
            {
                self.running.insert(name.clone(), (subscription.clone(), guard));
            }
        }
    }
}

/// Starts a pusher. Returns `None` if the subscription has no active webhook.
fn spawn(
    webhooks: &Arc<Webhooks>,
    ctx: &OpContext<PartitionHandle>,
    subscription: &Arc<SubscriptionHandle>,
) -> Option<DropGuard> {
    let push = subscription.entry.push.clone().filter(|push| push.paused.is_none())?;
    let url: Url = push.url.parse().ok()?;
    let endpoints = &webhooks.endpoints;
    let id = subscription.entry.id;
    let webhook = endpoints.webhook(id, &url);
    let slots = endpoints.slots(id);
    let subscription = subscription.clone();
    let pusher =
        Pusher { webhooks: webhooks.clone(), ctx: ctx.clone(), subscription, push, webhook, slots };
    let ended = ctx.node().draining.child_token();
    let running = webhooks.pushers.track_future(pusher.run(ended.clone()));
    ctx.node().tasks.spawn_until("webhook_pusher", ctx.node().stop.clone(), running);
    Some(ended.drop_guard())
}
