//! Two groups whose keys move from one to the other while they are read and written, and while nodes
//! of both are killed, paused and cut off.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sim::linearizability::Model as _;
use sim::linearizability::kv::Kv;
use sim::{Rng, seeds};
use tokio::time::{Instant, sleep, timeout};

use super::call::send;
use super::load::{LEVELS, Shared};
use super::{Run, bad_histories, members, name};
use crate::cluster::Door;
use crate::member::{PATIENCE, POLL};
use crate::nemesis::Fault;
use crate::network::{Kind, Link, links};

const GROUPS: usize = 2;
/// Between two moves, in milliseconds.
const MOVES_EVERY: std::ops::Range<u64> = 50..600;

/// Where the slot of a key is, and its number.
async fn slot(door: &Door, key: &str) -> Option<(String, u64)> {
    let answer = send(door.request(Method::GET, &format!("/v1/slots?key={key}"))).await.ok()?;
    let table: Value = serde_json::from_str(&answer.text).ok()?;
    Some((table["group"].as_str()?.to_owned(), table["slot"].as_u64()?))
}

/// A key that this group has just now.
pub(super) async fn key_of(door: &Door, group: &str, prefix: &str) -> String {
    let found = async {
        for number in 0_u64.. {
            let key = format!("{prefix}/{number}");
            match slot(door, &key).await {
                Some((owner, _)) if owner == group => return key,
                Some(_) => (),
                None => sleep(Duration::from_millis(50)).await,
            }
        }
        unreachable!("there are keys for every slot");
    };
    timeout(PATIENCE, found).await.expect("the group has slots")
}

impl Shared {
    /// Moves a key that is in use, with what else is in its slot, to the other group; again and again.
    async fn move_keys(self: Arc<Self>, mut rng: Rng) {
        while !self.is_over() {
            sleep(Duration::from_millis(rng.range(MOVES_EVERY))).await;
            let key = match rng.chance(1, 2) {
                true => format!("w/{}", rng.pick(&LEVELS).expect("there are some")),
                false => match self.recorder.record().kv.operations().last() {
                    Some(operation) => Kv.keys(&operation.op).swap_remove(0),
                    None => continue,
                },
            };
            let door = self.any_door(&mut rng);
            let Some((owner, slot)) = slot(door, &key).await else { continue };
            let to = if owner == name(0) { name(1) } else { name(0) };
            let ask = door.request(Method::POST, "/v1/slots/move");
            // Refused or not: the next table tells.
            let _ = send(ask.json(&json!({ "slots": slot.to_string(), "to": to }))).await;
        }
    }
}

impl Run {
    /// Keys move from now on.
    fn move_keys(&mut self) {
        let moving = Arc::clone(&self.load.shared).move_keys(self.rng.fork());
        self.load.also(moving);
    }

    /// Something that befalls one group, or what is between the two.
    async fn draw_among_groups(&mut self) -> (Fault, usize) {
        let group = self.rng.index(GROUPS);
        let primary = self.primary(group).await;
        let one = match self.rng.chance(1, 2) {
            true => primary,
            false => members(group).start + self.rng.index(members(group).len()),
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

    /// Every slot has one owner, whoever is asked, and nothing is on its way.
    pub(super) async fn settle_slots(&self) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let mut tables = Vec::new();
            for door in &self.cluster.doors() {
                let answer = send(door.request(Method::GET, "/v1/slots")).await;
                let table = answer.ok().and_then(|answer| serde_json::from_str(&answer.text).ok());
                tables.push(table.unwrap_or_else(Value::default));
            }
            if is_settled(&tables) {
                return;
            }
            assert!(Instant::now() < deadline, "the nodes do not agree on the slots: {tables:#?}");
            sleep(POLL).await;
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

async fn run(scenario: &str, seed: u64, faults: usize) -> super::Passed {
    let mut run = Run::start(scenario, seed, Kind::Cuttable, GROUPS).await;
    run.move_keys();
    for _ in 0..faults {
        let (fault, group) = run.draw_among_groups().await;
        run.strike(fault, group).await;
    }
    let passed = run.finish().await;
    assert!(passed.told.a_key_was_written_in_two_groups(), "no key has moved");
    passed
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_promised_holds_when_keys_move_between_groups() {
    for seed in seeds(1) {
        bad_histories::all_are_found(&run("slots", seed, 3).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute or two a seed: scripts/chaos slots"]
async fn many_faults_by_chance() {
    for seed in seeds(1) {
        run("slots-chaos", seed, 16).await;
    }
}
