//! This node's hold on the lease: renews it, releases it and publishes its state.
//!
//! Renewals are sent at a fixed interval, whether or not the earlier ones have a response. The lease
//! therefore stays valid while the coordinator needs up to 5/8 of the TTL for each of them.

use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use super::LeaseState;
use super::key::{HeldLease, KeyState, LeaseKey};

type Renewal = BoxFuture<'static, Result<Option<HeldLease>, client::Error>>;

pub(super) struct LeaseHolder {
    node: Arc<str>,
    state: watch::Sender<LeaseState>,
    held: Option<HeldLease>,
    /// The renewals in flight. Their timeout limits them to four.
    renewals: FuturesUnordered<Renewal>,
    /// The time of the next renewal; `None` until the first one of a lease has been sent.
    renew_at: Option<Instant>,
}

impl LeaseHolder {
    pub(super) fn new(node: Arc<str>, state: watch::Sender<LeaseState>) -> Self {
        Self { node, state, held: None, renewals: FuturesUnordered::new(), renew_at: None }
    }

    pub(super) const fn has_lease(&self) -> bool {
        self.held.is_some()
    }

    /// Adopts a newly acquired lease. It counts as valid only after [`Self::publish_validity`].
    pub(super) fn adopt(&mut self, held: HeldLease) {
        self.renewals.clear();
        self.renew_at = None;
        self.held = Some(held);
    }

    /// Renews the lease, and resolves when it is lost. A renewal in flight survives the cancellation
    /// of this future.
    pub(super) async fn renew_until_lost(&mut self, key: &LeaseKey) {
        let interval = key.timing.renew_interval();
        while let Some(held) = self.held {
            let renew_at = self.renew_at.unwrap_or(held.requested_at + interval);
            let delay = renew_at.saturating_duration_since(key.clock.now());
            tokio::select! {
                () = tokio::time::sleep(delay) => {
                    self.renew_at = Some(key.clock.now() + interval);
                    let key = key.clone();
                    self.renewals.push(Box::pin(async move { key.renew(held).await }));
                }
                Some(result) = self.renewals.next() => match result {
                    Ok(Some(renewed)) => self.extend(held, renewed),
                    Ok(None) => {
                        tracing::warn!("primary lease lost; async and semi writes now wait for a quorum");
                        self.forget();
                    }
                    Err(error) => {
                        self.publish_error(&error);
                        self.renew_at = Some(renew_at.min(key.clock.now() + interval / 2));
                    }
                },
            }
        }
    }

    /// Responses can arrive in any order, and an older one must not shorten the validity.
    fn extend(&mut self, held: HeldLease, renewed: HeldLease) {
        if renewed.requested_at >= held.requested_at {
            self.held = Some(renewed);
            self.publish_validity();
        }
    }

    /// Gives the lease up, unless [`LeaseKey::release`] postpones that.
    pub(super) async fn release(&mut self, key: &LeaseKey) {
        if let Some(held) = self.forget() {
            self.held = key.release(held).await;
        }
    }

    /// Stops relying on the lease, and returns it.
    fn forget(&mut self) -> Option<HeldLease> {
        self.state.send_modify(|state| state.validity = None);
        self.renewals.clear();
        self.renew_at = None;
        self.held.take()
    }

    pub(super) fn publish_validity(&self) {
        self.state.send_replace(LeaseState {
            holder: Some(Arc::clone(&self.node)),
            validity: self.held.map(|held| held.validity),
            problem: None,
        });
    }

    pub(super) fn publish_holder(&self, observed: &KeyState) {
        self.state.send_modify(|state| {
            state.holder.clone_from(&observed.holder);
            state.problem = None;
        });
    }

    /// Records a failed request. The lease stays valid until it expires.
    pub(super) fn publish_error(&self, error: &client::Error) {
        tracing::debug!(%error, "lease request to the coordinator failed");
        self.state.send_modify(|state| state.problem = Some(error.to_string().into()));
    }
}
