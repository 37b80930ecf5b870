//! Global rate limits, shared among all gateways without coordination per request.
//!
//! Each gateway publishes its demand for every such limit in the coordinator ([`publish_demand`]),
//! and computes its own share from the demand of all ([`resilience::share`]). A share is applied as
//! a token cost: a gateway with half of the limit charges each request twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use api::coordinator::SERVICE_PREFIX;
use api::gateway::{RateLimitSpec, WANT_KEYS};
use chassis::health::Health;
use client::Error;
use client::etcd::{Etcd, PutRequest, Snapshot};
use resilience::share::{Share, divide};
use tokio::sync::watch;

/// Interval between demand updates. It is long enough for an update to reach all gateways.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(5);

/// Token cost of a request when this gateway has the whole limit. It sets the resolution of a
/// share.
const FULL_SHARE_COST: u32 = 64;

/// Factor by which the published demand exceeds the measured one, to allow for growth.
const HEADROOM: f64 = 1.25;

/// Demand is rounded up to 1/16 of the limit, so that small fluctuations cause no writes.
const STEPS: f64 = 16.0;

/// The fraction of each route's limit that a gateway could use, at most 1.
pub(crate) type Demand = BTreeMap<String, f64>;

/// This gateway's share of one global rate limit.
#[derive(Debug)]
pub(crate) struct QuotaShare {
    cost: AtomicU32,
    /// Number of requests since the demand was last taken.
    requests: AtomicU32,
    /// The limit for all gateways together.
    per_second: f64,
}

impl QuotaShare {
    pub(crate) fn new(spec: &RateLimitSpec) -> Self {
        let per_second = f64::from(spec.requests) / f64::from(spec.per_seconds);
        Self { cost: AtomicU32::new(FULL_SHARE_COST), requests: AtomicU32::new(0), per_second }
    }

    /// Converts a number of requests to tokens.
    pub(crate) const fn tokens(count: u32) -> u32 {
        count.saturating_mul(FULL_SHARE_COST)
    }

    /// Counts a request and returns its cost in tokens.
    pub(crate) fn cost(&self) -> u32 {
        self.requests.fetch_add(1, Relaxed);
        self.cost.load(Relaxed)
    }

    /// Sets this gateway's fraction of the limit.
    pub(crate) fn set(&self, share: f64) {
        // The epsilon keeps a floating-point error from adding a token.
        let cost = (f64::from(FULL_SHARE_COST) / share - 1e-6).ceil();
        self.cost.store(cost as u32, Relaxed);
    }

    /// Returns the demand over the last `time` as a fraction of the limit, and resets the count.
    pub(crate) fn take_demand(&self, time: Duration) -> f64 {
        let requests = f64::from(self.requests.swap(0, Relaxed)) * HEADROOM;
        let demand = requests / (self.per_second * time.as_secs_f64());
        ((demand * STEPS).ceil() / STEPS).min(1.0)
    }
}

/// Computes this gateway's shares from the published demand.
pub(crate) struct SharedLimits {
    /// The name of this gateway.
    node: String,
    /// The published demand of all gateways; `None` without a coordinator.
    pub(crate) published: Option<watch::Receiver<Arc<Snapshot>>>,
    by_route: BTreeMap<String, Share>,
}

/// The reason why the shares are computed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// The routes, the gateways or their published demands have changed.
    Change,
    /// A [`ROUND_INTERVAL`] has passed.
    EndOfRound,
}

impl SharedLimits {
    pub(crate) fn new(node: &str, published: Option<watch::Receiver<Arc<Snapshot>>>) -> Self {
        Self { node: node.to_owned(), published, by_route: BTreeMap::new() }
    }

    /// Divides each route's limit among `gateways`, and updates this gateway's entry in `shares`.
    pub(crate) fn apply<'a>(
        &mut self,
        shares: impl Iterator<Item = (&'a str, &'a QuotaShare)>,
        gateways: &[&str],
        trigger: Trigger,
    ) {
        let published =
            self.published.as_mut().map(|published| published.borrow_and_update().clone());
        let published = published.unwrap_or_default();
        let demands: Vec<_> =
            gateways.iter().map(|gateway| demand_of(&published, gateway)).collect();
        let own_index = gateways.iter().position(|gateway| *gateway == self.node);
        let before = std::mem::take(&mut self.by_route);
        for (route, quota) in shares {
            let current = own_share(&demands, own_index, route);
            let mut share = before.get(route).copied().unwrap_or_default();
            share.observe(current);
            if trigger == Trigger::EndOfRound {
                share.next_round(current);
            }
            quota.set(share.usable());
            self.by_route.insert(route.to_owned(), share);
        }
    }
}

/// Returns the share of the gateway at `own_index`. A gateway that publishes no demand may be an
/// older version, which takes an equal share.
fn own_share(demands: &[Option<Demand>], own_index: Option<usize>, route: &str) -> f64 {
    let equal = 1.0 / demands.len().max(1) as f64;
    let demand = |demands: &Option<Demand>| demands.as_ref()?.get(route).copied();
    let demands: Vec<_> = demands.iter().map(|demands| demand(demands).unwrap_or(equal)).collect();
    own_index.map_or(equal, |own_index| divide(&demands)[own_index])
}

fn demand_of(published: &Snapshot, gateway: &str) -> Option<Demand> {
    let kv = published.entries.get(key(gateway).as_bytes())?;
    serde_json::from_slice(&kv.value).ok()
}

fn key(gateway: &str) -> String {
    format!("{WANT_KEYS}{gateway}")
}

/// Publishes the result of `take_demand` once per round, if it has changed.
pub(crate) async fn publish_demand(
    take_demand: impl Fn() -> Demand,
    etcd: Etcd,
    health: Health,
    node: String,
    published: watch::Receiver<Arc<Snapshot>>,
) {
    loop {
        tokio::time::sleep(ROUND_INTERVAL).await;
        let demands = take_demand();
        let last = demand_of(&published.borrow(), &node);
        // A gateway with a duplicate name must not overwrite the demand of the registered one.
        if last.unwrap_or_default() != demands
            && !chassis::is_registration_rejected(&health)
            && let Err(error) = store_demand(&etcd, &node, &demands).await
        {
            tracing::debug!(%error, "cannot publish the demand for shared rate limits");
        }
    }
}

/// Stores the demand under the lease of the gateway's registration, so that both expire together.
async fn store_demand(etcd: &Etcd, node: &str, demands: &Demand) -> Result<(), Error> {
    let registration = format!("{SERVICE_PREFIX}gateway/{node}");
    let Some(registration) = etcd.get(registration.as_bytes()).await? else { return Ok(()) };
    let text = serde_json::to_vec(demands).expect("demand figures serialize to JSON");
    etcd.put(&PutRequest::new(key(node), text).lease(registration.lease)).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demand_is_fraction_of_limit() {
        let spec = r#"{"requests": 600, "per_seconds": 60}"#;
        let quota = QuotaShare::new(&serde_json::from_str(spec).unwrap());
        for (requests, demand) in [(0, 0.0), (1, 1.0 / 16.0), (20, 0.5), (1_000, 1.0)] {
            for _ in 0..requests {
                quota.cost();
            }
            assert_eq!(quota.take_demand(ROUND_INTERVAL), demand, "{requests}");
        }
    }

    #[test]
    fn gateway_without_published_demand_gets_equal_share() {
        let demands = |demand: f64| Some(Demand::from([("shop".to_owned(), demand)]));
        let of = |demands: &[Option<Demand>], own_index| own_share(demands, own_index, "shop");
        assert_eq!(of(&[], None), 1.0);
        assert_eq!(of(&[None, None], Some(0)), 0.5);
        assert_eq!(of(&[None, demands(1.0)], Some(1)), 0.5);
        assert_eq!(of(&[demands(0.25), demands(1.0)], Some(1)), 0.75);
        assert_eq!(of(&[demands(0.25), demands(1.0)], None), 0.5, "not registered yet");
    }
}
