//! Slot migration between two groups under load, while nodes of both are killed, paused and
//! partitioned.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sim::linearizability::Model as _;
use sim::linearizability::kv::Kv;
use sim::{Rng, seeds};
use testkit::eventually;
use tokio::time::{Instant, sleep, timeout};

use super::call::send;
use super::load::{LEVELS, Shared};
use super::{Run, bad_histories, members, name};
use crate::cluster::Endpoint;
use crate::member::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::nemesis::Fault;
use crate::network::{Kind, Link, links};

const GROUPS: usize = 2;
/// Delay between two migrations, in milliseconds.
const MOVE_INTERVAL_MS: std::ops::Range<u64> = 50..600;

/// Returns the owning group and the slot of a key.
async fn slot(endpoint: &Endpoint, key: &str) -> Option<(String, u64)> {
    let response =
        send(endpoint.request(Method::GET, &format!("/v1/slots?key={key}"))).await.ok()?;
    let table: Value = serde_json::from_str(&response.text).ok()?;
    Some((table["group"].as_str()?.to_owned(), table["slot"].as_u64()?))
}

/// Returns a key that `group` currently owns.
pub(super) async fn key_of(endpoint: &Endpoint, group: &str, prefix: &str) -> String {
    let found = async {
        for number in 0_u64.. {
            let key = format!("{prefix}/{number}");
            match slot(endpoint, &key).await {
                Some((owner, _)) if owner == group => return key,
                Some(_) => (),
                None => sleep(Duration::from_millis(50)).await,
            }
        }
        unreachable!("there are keys for every slot");
    };
    timeout(WAIT_TIMEOUT, found).await.expect("the group has slots")
}

impl Shared {
    /// Repeatedly migrates the slot of a key in use to the other group.
    async fn move_keys(self: Arc<Self>, mut rng: Rng) {
        while !self.is_over() {
            sleep(Duration::from_millis(rng.range(MOVE_INTERVAL_MS))).await;
            let key = if rng.chance(1, 2) {
                format!("w/{}", rng.pick(&LEVELS).expect("the list is not empty"))
            } else {
                match self.recorder.record().kv.operations().last() {
                    Some(operation) => Kv.keys(&operation.op).swap_remove(0),
                    None => continue,
                }
            };
            let endpoint = self.any_endpoint(&mut rng);
            let Some((owner, slot)) = slot(endpoint, &key).await else { continue };
            let to = if owner == name(0) { name(1) } else { name(0) };
            let request = endpoint.request(Method::POST, "/v1/slots/move");
            // Ignore the result: the next iteration reads the slot table again.
            let _ = send(request.json(&json!({ "slots": slot.to_string(), "to": to }))).await;
        }
    }
}

impl Run {
    /// Starts the client that migrates slots.
    fn move_keys(&mut self) {
        let moving = Arc::clone(&self.load.shared).move_keys(self.rng.fork());
        self.load.add_client(moving);
    }

    /// Draws a fault of one group, or a partition between the groups.
    async fn draw_among_groups(&mut self) -> (Fault, usize) {
        let group = self.rng.index(GROUPS);
        let primary = self.primary(group).await;
        let one = if self.rng.chance(1, 2) {
            primary
        } else {
            members(group).start + self.rng.index(members(group).len())
        };
        let all = || links(GROUPS * members(0).len());
        let touches = |link: &Link| link.from == one || link.to == one;
        let crosses =
            |link: &Link| members(0).contains(&link.from) != members(0).contains(&link.to);
        let fault = match self.rng.index(8) {
            0 | 1 => Fault::Kill(vec![one]),
            2 => Fault::Kill(vec![self.primary(0).await, self.primary(1).await]),
            3 => Fault::Kill(members(group).collect()),
            4 | 5 => Fault::Pause(one),
            6 => Fault::Cut(all().filter(touches).collect()),
            _ => Fault::Cut(all().filter(crosses).collect()),
        };
        (fault, group)
    }

    /// Waits until all nodes agree on one owner per slot and no migration is in progress.
    pub(super) async fn settle_slots(&self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let mut tables = Vec::new();
            for endpoint in &self.cluster.endpoints() {
                let response = send(endpoint.request(Method::GET, "/v1/slots")).await;
                let table =
                    response.ok().and_then(|response| serde_json::from_str(&response.text).ok());
                tables.push(table.unwrap_or_else(Value::default));
            }
            if is_settled(&tables) {
                return;
            }
            assert!(Instant::now() < deadline, "the nodes do not agree on the slots: {tables:#?}");
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_settled(tables: &[Value]) -> bool {
    let groups = tables[0]["groups"].as_array().into_iter().flatten();
    let counted: u64 = groups.filter_map(|group| group["count"].as_u64()).sum();
    let moves = |table: &Value| table["moves"].as_array().map(Vec::len);
    counted == 1024
        && tables.iter().all(|table| table["groups"] == tables[0]["groups"])
        && tables.iter().all(|table| moves(table) == Some(0))
}

async fn run(scenario: &str, seed: u64, faults: usize) {
    let mut run = Run::start(scenario, seed, Kind::Cuttable, GROUPS).await;
    run.move_keys();
    for _ in 0..faults {
        let (fault, group) = run.draw_among_groups().await;
        run.inject(fault, group).await;
    }
    eventually("a key has moved", || async { run.load.shared.client_history().has_migrated_key() })
        .await;
    bad_histories::await_coverage(&run).await;
    run.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guarantees_hold_across_slot_migrations() {
    for seed in seeds(1) {
        run("slots", seed, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute or two a seed: scripts/chaos slots"]
async fn many_faults_by_chance() {
    for seed in seeds(1) {
        run("slots-chaos", seed, 16).await;
    }
}
