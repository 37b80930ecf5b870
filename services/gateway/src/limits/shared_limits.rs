//! Rate limits that several gateways have together.
//!
//! Each gateway says in the coordinator how much of every such limit its clients ask for ([`tell`]), and works
//! out from what all say which part is its own ([`resilience::share`]). A request waits for none of that: a part
//! is a price, and who has half of a limit pays twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use api::coordinator::SERVICE_PREFIX;
use api::gateway::{RateLimitSpec, WANT_KEYS};
use chassis::ServiceConfig as _;
use chassis::health::Health;
use client::Error;
use client::etcd::{Etcd, PutRequest, Snapshot};
use resilience::share::{Share, divide};
use tokio::sync::watch;

use crate::config::Config;
use crate::gateway::Gateway;
use crate::routing::table::Table;

/// How often gateways say what they want. All have heard of it well before the next time.
pub(crate) const ROUND: Duration = Duration::from_secs(5);

/// What one request costs whoever has all of a limit: so finely can it be divided.
const GRAIN: u32 = 64;

/// What clients may ask for beyond what they did, before it is said again.
const HEADROOM: f64 = 1.25;

/// Wants are told in such steps, or every breath of the clients would be written down.
const STEPS: f64 = 16.0;

/// By route: how much of its limit a gateway could use, up to 1.
type Wants = BTreeMap<String, f64>;

/// This gateway's part of one limit.
#[derive(Debug)]
pub(crate) struct Part {
    price: AtomicU32,
    /// Requests since that was last told.
    asked: AtomicU32,
    /// Of all gateways together.
    per_second: f64,
}

impl Part {
    pub(crate) fn new(spec: &RateLimitSpec) -> Self {
        let per_second = f64::from(spec.requests) / f64::from(spec.per_seconds);
        Self { price: AtomicU32::new(GRAIN), asked: AtomicU32::new(0), per_second }
    }

    /// The same number in what prices are in.
    pub(crate) const fn grains(count: u32) -> u32 {
        count.saturating_mul(GRAIN)
    }

    /// Counts a request, and says what it costs.
    pub(crate) fn price(&self) -> u32 {
        self.asked.fetch_add(1, Relaxed);
        self.price.load(Relaxed)
    }

    /// From now on this much of the limit is ours.
    pub(crate) fn set(&self, share: f64) {
        // No fraction that only comes from rounding costs a grain.
        let price = (f64::from(GRAIN) / share - 1e-6).ceil();
        self.price.store(price as u32, Relaxed);
    }

    /// How much of the limit was asked for in this time, since this was last asked.
    fn take_want(&self, time: Duration) -> f64 {
        let asked = f64::from(self.asked.swap(0, Relaxed)) * HEADROOM;
        let want = asked / (self.per_second * time.as_secs_f64());
        ((want * STEPS).ceil() / STEPS).min(1.0)
    }
}

/// What is known of all parts.
pub(crate) struct Shares {
    /// This gateway.
    node: String,
    /// What all say; `None` without a coordinator.
    pub(crate) said: Option<watch::Receiver<Arc<Snapshot>>>,
    known: BTreeMap<String, Share>,
}

impl Shares {
    pub(crate) fn new(node: &str, said: Option<watch::Receiver<Arc<Snapshot>>>) -> Self {
        Self { node: node.to_owned(), said, known: BTreeMap::new() }
    }

    /// Tells the limits of these routes which part is ours, among these gateways.
    pub(crate) fn apply(&mut self, routes: &Table, gateways: &[&str], ends_round: bool) {
        let said = self.said.as_mut().map(|said| said.borrow_and_update().clone());
        let said = said.unwrap_or_default();
        let wants: Vec<_> = gateways.iter().map(|gateway| wants_of(&said, gateway)).collect();
        let us = gateways.iter().position(|gateway| *gateway == self.node);
        let before = std::mem::take(&mut self.known);
        for (route, part) in routes.parts() {
            let now = ours(&wants, us, route);
            let mut share = before.get(route).copied().unwrap_or_default();
            share.hear(now);
            if ends_round {
                share.next_round(now);
            }
            part.set(share.usable());
            self.known.insert(route.to_owned(), share);
        }
    }
}

/// Who says nothing may be of a version that takes an equal part.
fn ours(wants: &[Option<Wants>], us: Option<usize>, route: &str) -> f64 {
    let equal = 1.0 / wants.len().max(1) as f64;
    let want = |wants: &Option<Wants>| wants.as_ref()?.get(route).copied();
    let wants: Vec<_> = wants.iter().map(|wants| want(wants).unwrap_or(equal)).collect();
    us.map_or(equal, |us| divide(&wants)[us])
}

fn wants_of(said: &Snapshot, gateway: &str) -> Option<Wants> {
    let kv = said.entries.get(key(gateway).as_bytes())?;
    serde_json::from_slice(&kv.value).ok()
}

fn key(gateway: &str) -> String {
    format!("{WANT_KEYS}{gateway}")
}

/// Says in every round what the clients of this gateway want, if it is something new.
pub(crate) async fn tell(
    gateway: Gateway,
    etcd: Etcd,
    health: Health,
    (node, said): (String, watch::Receiver<Arc<Snapshot>>),
) {
    loop {
        tokio::time::sleep(ROUND).await;
        let table = gateway.shared.table.load_full();
        let wants: Wants =
            table.parts().map(|(route, part)| (route.to_owned(), part.take_want(ROUND))).collect();
        let last = wants_of(&said.borrow(), &node);
        // A gateway with a duplicate name must not overwrite the demand of the registered one.
        if last.unwrap_or_default() != wants
            && !chassis::is_registration_rejected(&health)
            && let Err(error) = say(&etcd, &node, &wants).await
        {
            tracing::debug!(%error, "cannot publish the demand for shared rate limits");
        }
    }
}

/// It is there for as long as the gateway is registered.
async fn say(etcd: &Etcd, node: &str, wants: &Wants) -> Result<(), Error> {
    let registration = format!("{SERVICE_PREFIX}{}/{node}", Config::SERVICE);
    let Some(registration) = etcd.get(registration.as_bytes()).await? else { return Ok(()) };
    let text = serde_json::to_vec(wants).expect("demand figures serialize to JSON");
    etcd.put(&PutRequest::new(key(node), text).lease(registration.lease)).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wants_are_shares_of_the_limit() {
        let spec = r#"{"requests": 600, "per_seconds": 60}"#;
        let part = Part::new(&serde_json::from_str(spec).unwrap());
        for (asked, want) in [(0, 0.0), (1, 1.0 / 16.0), (20, 0.5), (1_000, 1.0)] {
            for _ in 0..asked {
                part.price();
            }
            assert_eq!(part.take_want(ROUND), want, "{asked}");
        }
    }

    #[test]
    fn who_says_nothing_has_an_equal_part() {
        let wants = |want: f64| Some(Wants::from([("shop".to_owned(), want)]));
        let of = |wants: &[Option<Wants>], us| ours(wants, us, "shop");
        assert_eq!(of(&[], None), 1.0);
        assert_eq!(of(&[None, None], Some(0)), 0.5);
        assert_eq!(of(&[None, wants(1.0)], Some(1)), 0.5);
        assert_eq!(of(&[wants(0.25), wants(1.0)], Some(1)), 0.75);
        assert_eq!(of(&[wants(0.25), wants(1.0)], None), 0.5, "not registered yet");
    }
}
