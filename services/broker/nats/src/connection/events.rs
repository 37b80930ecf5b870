//! The events of a connection that no operation of its client has caused.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::sleep;

use crate::client::Client;
use crate::server_list::ServerList;

pub(super) enum Event {
    PingInterval,
    /// Another broker has come or gone, or this one is about to shut down.
    ClusterChanged,
    SubscriptionFinished,
    /// The client must look for a broker in the majority.
    Evicted,
}

pub(super) struct Events {
    /// `SelectAll` polls a source only after its wakeup, so the sources cost a busy connection nothing.
    sources: SelectAll<BoxStream<'static, Event>>,
    /// The other brokers as of the greeting, until the client may get updates.
    greeted_peers: Option<ServerList>,
}

impl Events {
    pub(super) fn new(client: &Client) -> Self {
        let interval = Duration::from_secs(client.server.settings.ping_interval_seconds.into());
        let intervals = stream::repeat(()).then(move |()| sleep(interval));
        let finished = stream::unfold(Arc::clone(&client.outbox), |outbox| async {
            outbox.subscription_finished().await;
            Some((Event::SubscriptionFinished, outbox))
        });
        let mut sources = SelectAll::new();
        sources.push(intervals.map(|()| Event::PingInterval).boxed());
        sources.push(finished.boxed());
        let mut peers = client.server.others.clone();
        peers.mark_unchanged();
        Self { sources, greeted_peers: Some(peers) }
    }

    /// Makes [`Self::follow_cluster`] report a change even if the greeting is still accurate.
    pub(super) fn repeat_greeting(&mut self) {
        if let Some(peers) = &mut self.greeted_peers {
            peers.mark_changed();
        }
    }

    /// Starts to report the changes of the cluster. Returns true once if the greeting is outdated.
    pub(super) fn follow_cluster(&mut self, client: &Client) -> bool {
        let Some(mut peers) = self.greeted_peers.take() else { return false };
        let is_outdated = peers.borrow_and_update().has_changed();
        let changes = stream::unfold(peers, |mut peers| async {
            peers.changed().await.ok()?;
            Some((Event::ClusterChanged, peers))
        });
        self.sources.push(changes.boxed());
        let shutdown = client.server.shutdown_announced.clone().cancelled_owned();
        self.sources.push(shutdown.map(|()| Event::ClusterChanged).into_stream().boxed());
        let isolation = Arc::clone(&client.server.isolation);
        let address = client.endpoints.client.ip();
        let admission = isolation.admit(address);
        let evicted = isolation.evicted(address, admission);
        self.sources.push(evicted.map(|()| Event::Evicted).into_stream().boxed());
        is_outdated
    }

    pub(super) const fn follows_cluster(&self) -> bool {
        self.greeted_peers.is_none()
    }

    /// Waits for the next event. It is cancel-safe.
    pub(super) async fn next(&mut self) -> Event {
        match self.sources.next().await {
            Some(event) => event,
            None => pending().await,
        }
    }
}
