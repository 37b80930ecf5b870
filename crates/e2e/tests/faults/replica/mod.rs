//! Replicas that choose their primary, under faults: clients write at every level, read with every
//! consistency, and what they were told is compared with the history that all nodes have in the end.
//!
//! With several groups ([`slots`]) each has its own primary and history, and keys move between them.
//! With a coordinator ([`lease`]) nobody has to ask for another primary.

mod bad_histories;
mod broken;
mod call;
mod lease;
mod load;
mod mistakes;
mod record;
mod registers;
mod slots;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use client::http::EventParser;
use reqwest::Method;
use serde_json::{Value, json};
use sim::watch::Event;
use sim::{Rng, seeds};
use testkit::eventually;
use tokio::time::{sleep, timeout};

use crate::checker::judge;
use crate::cluster::{Cluster, Door};
use crate::load::Intensity;
use crate::member::{PATIENCE, Place};
use crate::nemesis::Fault;
use crate::network::{Kind, MEMBERS, around};
use crate::record::{Evidence, Record, Recorder};
use call::{position, send};
use load::{Load, status};
use record::{At, Told};

/// How long an operator waits for another primary.
const PROMOTION: Duration = Duration::from_secs(5);

struct Run {
    /// Before the cluster, whose logs belong to it.
    evidence: Evidence,
    name: String,
    /// How many; each has as many members as a cluster has otherwise.
    groups: usize,
    load: Load,
    rng: Rng,
    cluster: Cluster,
}

/// The first of each group offers itself in the beginning; from then on the members decide, whenever
/// somebody asks them to.
pub(crate) fn settings(places: &[Place], number: usize) -> String {
    settings_with("failover = \"manual\"", places, number)
}

/// Of one of the replicas at `places`.
fn settings_with(failover: &str, places: &[Place], number: usize) -> String {
    let own = number / MEMBERS;
    let role = if number.is_multiple_of(MEMBERS) { "primary" } else { "replica" };
    let member = |(number, place): (usize, &Place)| {
        let Place { address, port, peer_url, .. } = place;
        let name = format!("replica-{}", number + 1);
        format!(
            "{{ name = \"{name}\", url = \"http://{address}:{port}\", peer_url = \"{peer_url}\" }}"
        )
    };
    let members: Vec<String> = places.iter().enumerate().map(member).collect();
    let groups: Vec<String> = members.chunks(MEMBERS).map(|members| members.join(", ")).collect();
    let mut text = format!(
        "[replication]\ngroup = \"{}\"\n{failover}\nrole = \"{role}\"\n\
         wait_timeout_ms = 900\nmembers = [{}]\n",
        name(own),
        groups[own],
    );
    if groups.len() > 1 {
        for (number, members) in groups.iter().enumerate() {
            let name = name(number);
            text += &format!("[[replication.groups]]\nname = \"{name}\"\nmembers = [{members}]\n");
        }
    }
    text
}

/// The name of a group. The first has the default name, as a node without a configuration file has.
fn name(group: usize) -> String {
    if group == 0 { "main".to_owned() } else { format!("group-{}", group + 1) }
}

/// The numbers of a group's members.
const fn members(group: usize) -> Range<usize> {
    group * MEMBERS..(group + 1) * MEMBERS
}

impl Run {
    async fn start(scenario: &str, seed: u64, kind: Kind, groups: usize) -> Self {
        let services = vec!["replica"; groups * MEMBERS];
        let mut cluster = Cluster::with_settings(kind, &services, settings).await;
        if scenario == "chaos" {
            cluster.give_disks();
            cluster.give_clocks();
        }
        Self::with(scenario, seed, cluster, groups).await
    }

    /// The same with a cluster that was prepared. What is in it besides replicas comes last.
    async fn with(scenario: &str, seed: u64, cluster: Cluster, groups: usize) -> Self {
        Self::with_load(scenario, seed, cluster, groups, Intensity::Full).await
    }

    /// Starts a prepared cluster and clients with the given request rate.
    async fn with_load(
        scenario: &str,
        seed: u64,
        mut cluster: Cluster,
        groups: usize,
        intensity: Intensity,
    ) -> Self {
        let name = format!("replica-{scenario}-{seed}");
        let recorder = Arc::new(Recorder::new(name.clone()));
        recorder.record().logs = cluster.members.iter().map(|member| member.log_file()).collect();
        let evidence = Evidence(Arc::clone(&recorder));
        cluster.start().await;
        let mut rng = Rng::new(seed);
        let mut doors = cluster.doors();
        doors.truncate(groups * MEMBERS);
        let load = Load::start(doors, recorder, intensity, &mut rng);
        let run = Self { evidence, name, groups, load, rng, cluster };
        run.load.progress(20).await;
        for group in 0..groups {
            run.filled(group).await;
        }
        run
    }

    /// Waits until every member has what there is now. Before that a new one has no say in who leads.
    async fn filled(&self, group: usize) {
        let doors = &self.cluster.doors()[members(group)];
        let ends = async || {
            let mut ends = Vec::new();
            for door in doors {
                let status = status(door).await.unwrap_or_default();
                ends.push(status["last"].as_str().and_then(position));
            }
            ends
        };
        let newest = ends().await.into_iter().max();
        let have_it = || async { newest <= ends().await.into_iter().min() };
        eventually("every member has everything", have_it).await;
    }

    const fn has_coordinator(&self) -> bool {
        self.groups * MEMBERS < self.cluster.members.len()
    }

    /// Who leads a group, in the newest epoch.
    async fn primary(&self, group: usize) -> usize {
        let doors = &self.cluster.doors()[members(group)];
        let primary = AtomicUsize::new(0);
        eventually("somebody is the primary", || async {
            let mut newest = None;
            for door in doors {
                let Some(status) = status(door).await else { continue };
                if status["role"] == "primary" {
                    newest = newest.max(Some((status["epoch"].as_u64(), door.number)));
                }
            }
            newest.inspect(|(_, number)| primary.store(*number, Ordering::Relaxed)).is_some()
        })
        .await;
        primary.load(Ordering::Relaxed)
    }

    /// One of those that this cluster can have. Members are not replaced here, and who is asked to
    /// lead is asked as an operator does it.
    async fn draw(&mut self) -> Fault {
        let primary = self.primary(0).await;
        loop {
            let fault = Fault::draw(&mut self.rng, &self.cluster, primary);
            if !matches!(fault, Fault::Replace(_) | Fault::ReplaceDead(_)) {
                return fault;
            }
        }
    }

    /// Lets something befall the nodes, and mostly has another one lead this group meanwhile.
    async fn strike(&mut self, fault: Fault, group: usize) {
        let lasts = Duration::from_millis(self.rng.range(500..2500));
        // Without a coordinator nobody else sees to it.
        let often = if self.has_coordinator() { 1 } else { 3 };
        let next = self.rng.chance(often, 4);
        let next = next.then(|| members(group).start + self.rng.index(MEMBERS));
        println!("{}: {fault:?} for {lasts:?}, {next:?} is asked to lead", self.name);
        match fault {
            Fault::Transfer(to) => {
                self.promote(to).await;
            }
            _ => fault.strike(&mut self.cluster).await,
        }
        sleep(lasts / 2).await;
        if let Some(next) = next {
            self.promote(next).await;
        }
        sleep(lasts / 2).await;
        fault.pass(&mut self.cluster).await;
        self.cluster.ready().await;
        self.load.progress(20).await;
    }

    /// Whether it leads then, which depends on who can be reached.
    async fn promote(&self, number: usize) -> bool {
        let door = &self.cluster.doors()[number];
        // A primary that does not answer is waited for a while.
        let ask = door.request(Method::POST, "/v1/replication/promote").timeout(PROMOTION);
        let ask = ask.header("x-deadline-ms", PROMOTION.as_millis().to_string());
        let answer = send(ask).await;
        let said = answer.map(|answer| (answer.status, answer.text));
        println!("{}: {} is to lead: {said:?}", self.name, self.cluster.members[number].name());
        matches!(said, Ok((200, _)))
    }

    /// With every fault gone all nodes are equal, and what the clients were told is true.
    async fn finish(mut self) -> Passed {
        let passed = self.end().await;
        let checked = judge_all(&passed.record, &passed.told);
        if checked.is_err() {
            let directory = self.evidence.0.directory();
            std::fs::create_dir_all(&directory).expect("a directory for the evidence");
            passed.told.write(&directory).expect("the evidence is written");
        }
        let checked = checked.unwrap_or_else(|lie| panic!("{}: {lie}", self.name));
        println!("{}: Checked {checked:?}", self.name);
        passed
    }

    /// Heals everything, and takes down what all nodes have then.
    async fn end(&mut self) -> Passed {
        self.cluster.network.heal();
        self.cluster.ready().await;
        self.load.progress(20).await;
        self.load.stop().await;
        if self.groups > 1 {
            self.settle_slots().await;
        }
        let mut told = vec![Some(Vec::new()); MEMBERS];
        for group in 0..self.groups {
            let doors = &self.cluster.doors()[members(group)];
            let end = end(doors, group).await;
            let mut states = Vec::new();
            for (door, told) in doors.iter().zip(&mut told) {
                states.push(digest(door, end).await);
                let history = timeout(PATIENCE, history(door, end)).await;
                let history = history.expect("a node tells all that happened");
                *told = told.take().zip(history).map(|(told, history)| [told, history].concat());
                let mark = end.0 & !u64::from(u32::MAX);
                let kept = discarded(door).await.into_iter().map(|at| (at.0 | mark, at.1));
                self.load.shared.told().discarded.extend(kept);
            }
            if states.windows(2).any(|pair| pair[0] != pair[1]) {
                let differ = format!("the nodes of {} differ at {end:?}: {states:?}", name(group));
                self.evidence.0.record().contradictions.push(differ);
            }
        }
        self.evidence.0.record().told = told.into_iter().flatten().collect();
        let mut record = self.evidence.0.record().clone();
        record.is_split = self.groups > 1;
        for member in &self.cluster.members {
            let log = member.log();
            let panic = log.lines().find(|line| line.contains("panicked"));
            let panic = panic.map(|panic| format!("{}: {panic}", member.name()));
            record.contradictions.extend(panic);
        }
        let told = self.load.shared.told().clone();
        Passed { record, told }
    }
}

/// All that is judged.
struct Passed {
    record: Record,
    told: Told,
}

/// The first thing that cannot be true, in words.
fn judge_all(record: &Record, told: &Told) -> Result<impl std::fmt::Debug + use<>, String> {
    let checked = judge(record)?;
    Ok((checked, told.judge(record.told.first().map(Vec::as_slice).unwrap_or_default())?))
}

/// Writes once more in this group, for all of it. Everything before it is committed then.
async fn end(doors: &[Door], group: usize) -> At {
    let door = &doors[0];
    let written = async {
        let key = slots::key_of(door, &name(group), "end").await;
        loop {
            let put = door.request(Method::PUT, &format!("/v1/kv/{key}?ack=all")).body("end");
            if let Ok(answer) = send(put).await
                && let (200, Some(at)) = (answer.status, answer.version)
            {
                return at;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, written).await.expect("a last write is taken")
}

/// What the state was there, and the history before it.
async fn digest(door: &Door, (epoch, index): At) -> Value {
    let digest = async {
        loop {
            let get = door.request(Method::GET, &format!("/v1/digest?at={epoch}:{index}"));
            if let Ok(answer) = send(get).await
                && answer.status == 200
            {
                let digest: Value = serde_json::from_str(&answer.text).unwrap_or_default();
                return json!([digest["digest"], digest["history"]]);
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, digest).await.expect("every node comes to the same index")
}

/// Every change up to `end`, as one node tells it; none if its log begins later.
async fn history(door: &Door, (_, end): At) -> Option<Vec<Event>> {
    let get = door.request(Method::GET, "/v1/changes?from=0:0").timeout(PATIENCE);
    let mut answer = get.send().await.expect("the node answers");
    if answer.status() == 410 {
        println!("{} has no whole history any more", door.number);
        return None;
    }
    assert_eq!(answer.status(), 200, "changes from the beginning");
    let mut events = Vec::new();
    let mut parser = EventParser::default();
    loop {
        let piece = answer.chunk().await.expect("the stream goes on").expect("it does not end");
        parser.push(&piece);
        while let Some(event) = parser.take().expect("the stream is valid SSE") {
            let entry: Value = serde_json::from_str(&event.data).expect("an event is JSON");
            let at = entry["position"].as_str().and_then(position).expect("it has a position");
            for change in entry["changes"].as_array().into_iter().flatten() {
                let text = |name: &str| change[name].as_str().map(str::to_owned);
                let key = text("key").expect("it has a key").replace("%2F", "/");
                events.push(Event { revision: at.1, key, value: text("value") });
            }
            if end <= at.1 {
                return Some(events);
            }
        }
    }
}

/// Where the writes stood that a node has kept of its own time as the primary.
async fn discarded(door: &Door) -> Vec<At> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let get = door.request(Method::GET, &format!("/v1/replication/discarded{after}"));
        let Ok(answer) = send(get.timeout(PATIENCE)).await else {
            panic!("a node does not answer")
        };
        let page: Value = serde_json::from_str(&answer.text).expect("JSON");
        let items = page["items"].as_array().cloned().unwrap_or_default();
        all.extend(items.iter().filter_map(|item| position(item["position"].as_str()?)));
        match page["next"].as_str() {
            Some(next) => after = format!("?after={next}"),
            None => return all,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_promised_holds_when_primaries_change() {
    for seed in seeds(1) {
        let mut run = Run::start("primaries", seed, Kind::Cuttable, 1).await;
        for fault in [|one| Fault::Kill(vec![one]), Fault::Pause, |one| Fault::Cut(around(one))] {
            let primary = run.primary(0).await;
            run.strike(fault(primary), 0).await;
        }
        bad_histories::all_are_found(&run.finish().await);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute or two a seed: scripts/chaos replica"]
async fn many_faults_by_chance() {
    for seed in seeds(1) {
        let kind = if seed.is_multiple_of(2) { Kind::Cuttable } else { Kind::Slowable };
        let mut run = Run::start("chaos", seed, kind, 1).await;
        for _ in 0..16 {
            let fault = run.draw().await;
            run.strike(fault, 0).await;
        }
        run.finish().await;
    }
}
