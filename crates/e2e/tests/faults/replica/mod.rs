//! The replica service under faults. Clients write at every ack level and read at every consistency
//! level, and the checker compares their history with the nodes' final history.
//!
//! With several groups ([`slots`]), each has its own primary and history, and keys migrate between
//! them. With a coordinator ([`lease`]), failover is automatic.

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

use crate::checker::check_history;
use crate::cluster::{Cluster, Endpoint};
use crate::evidence::Evidence;
use crate::load::Intensity;
use crate::member::{Location, WAIT_TIMEOUT};
use crate::nemesis::Fault;
use crate::network::{Kind, MEMBERS, around};
use crate::record::{Record, Recorder};
use call::{position, send};
use load::{Load, status};
use record::{ClientHistory, Position};

/// Timeout of a manual promotion.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);

struct Run {
    /// Saves the members' logs, so it must be dropped before the cluster.
    evidence: Evidence,
    name: String,
    /// The number of groups, each with [`MEMBERS`] members.
    groups: usize,
    load: Load,
    rng: Rng,
    cluster: Cluster,
}

/// Returns settings for manual failover. The first member of each group is the initial candidate.
pub(crate) fn settings(locations: &[Location], number: usize) -> String {
    settings_with("failover = \"manual\"", locations, number)
}

/// Returns the settings of replica `number`, with the given failover settings.
fn settings_with(failover: &str, locations: &[Location], number: usize) -> String {
    let own = number / MEMBERS;
    let role = if number.is_multiple_of(MEMBERS) { "primary" } else { "replica" };
    let member = |(number, location): (usize, &Location)| {
        let Location { address, port, peer_url, .. } = location;
        let name = format!("replica-{}", number + 1);
        format!(
            "{{ name = \"{name}\", url = \"http://{address}:{port}\", peer_url = \"{peer_url}\" }}"
        )
    };
    let members: Vec<String> = locations.iter().enumerate().map(member).collect();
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

    /// Starts a prepared cluster. Any member that is not a replica must come last.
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
        let mut endpoints = cluster.endpoints();
        endpoints.truncate(groups * MEMBERS);
        let load = Load::start(endpoints, recorder, intensity, &mut rng);
        let run = Self { evidence, name, groups, load, rng, cluster };
        run.load.progress(20).await;
        for group in 0..groups {
            run.await_caught_up(group).await;
        }
        run
    }

    /// Waits until every member has caught up. Until then, a new member cannot vote.
    async fn await_caught_up(&self, group: usize) {
        let endpoints = &self.cluster.endpoints()[members(group)];
        let ends = async || {
            let mut ends = Vec::new();
            for endpoint in endpoints {
                let status = status(endpoint).await.unwrap_or_default();
                ends.push(status["last"].as_str().and_then(position));
            }
            ends
        };
        let newest = ends().await.into_iter().max();
        let is_caught_up = || async { newest <= ends().await.into_iter().min() };
        eventually("every member has caught up", is_caught_up).await;
    }

    const fn has_coordinator(&self) -> bool {
        self.cluster.members.len() > self.groups * MEMBERS
    }

    /// Waits for a primary of `group`, and returns the one with the newest epoch.
    async fn primary(&self, group: usize) -> usize {
        let endpoints = &self.cluster.endpoints()[members(group)];
        let primary = AtomicUsize::new(0);
        eventually("the group has a primary", || async {
            let mut newest = None;
            for endpoint in endpoints {
                let Some(status) = status(endpoint).await else { continue };
                if status["role"] == "primary" {
                    newest = newest.max(Some((status["epoch"].as_u64(), endpoint.number)));
                }
            }
            let Some((_, number)) = newest else { return false };
            primary.store(number, Ordering::Relaxed);
            true
        })
        .await;
        primary.load(Ordering::Relaxed)
    }

    /// Draws a fault other than a member replacement, which this service does not have.
    async fn draw(&mut self) -> Fault {
        let primary = self.primary(0).await;
        loop {
            let fault = Fault::draw(&mut self.rng, &self.cluster, primary);
            if !matches!(fault, Fault::Replace(_) | Fault::ReplaceDead(_)) {
                return fault;
            }
        }
    }

    /// Injects a fault, possibly promotes a random member of `group` meanwhile, and heals the
    /// fault.
    async fn inject(&mut self, fault: Fault, group: usize) {
        let duration = Duration::from_millis(self.rng.range(500..2500));
        // Without a coordinator there is no automatic failover, so promote more often.
        let odds = if self.has_coordinator() { 1 } else { 3 };
        let next = self.rng.chance(odds, 4);
        let next = next.then(|| members(group).start + self.rng.index(MEMBERS));
        println!("{}: {fault:?} for {duration:?}, promoting {next:?}", self.name);
        match fault {
            Fault::Transfer(to) => {
                self.promote(to).await;
            }
            _ => fault.inject(&mut self.cluster).await,
        }
        sleep(duration / 2).await;
        if let Some(next) = next {
            self.promote(next).await;
        }
        sleep(duration / 2).await;
        fault.heal(&mut self.cluster).await;
        self.cluster.ready().await;
        self.load.progress(20).await;
    }

    /// Requests a promotion. Returns `false` if it fails, as it may during a fault.
    async fn promote(&self, number: usize) -> bool {
        let endpoint = &self.cluster.endpoints()[number];
        // A promotion waits a while for an unresponsive primary.
        let request =
            endpoint.request(Method::POST, "/v1/replication/promote").timeout(PROMOTION_TIMEOUT);
        let request = request.header("x-deadline-ms", PROMOTION_TIMEOUT.as_millis().to_string());
        let response = send(request).await;
        let result = response.map(|response| (response.status, response.text));
        println!("{}: promotion of {}: {result:?}", self.name, self.cluster.members[number].name());
        matches!(result, Ok((200, _)))
    }

    /// Heals all faults, and checks that all nodes are equal and that the history is valid.
    async fn finish(mut self) {
        let collected = self.end().await;
        let checked = check_histories(&collected.record, &collected.client_history);
        if checked.is_err() {
            let directory = self.evidence.0.directory();
            std::fs::create_dir_all(&directory).expect("a directory for the evidence");
            collected.client_history.write(&directory).expect("the evidence is written");
        }
        let checked = checked.unwrap_or_else(|anomaly| panic!("{}: {anomaly}", self.name));
        println!("{}: Checked {checked:?}", self.name);
    }

    /// Heals all faults and collects the final history of every node.
    async fn end(&mut self) -> Histories {
        self.cluster.network.heal();
        self.cluster.ready().await;
        self.load.progress(20).await;
        self.load.stop().await;
        if self.groups > 1 {
            self.settle_slots().await;
        }
        let mut histories = vec![Some(Vec::new()); MEMBERS];
        for group in 0..self.groups {
            let endpoints = &self.cluster.endpoints()[members(group)];
            let end = end(endpoints, group).await;
            let mut states = Vec::new();
            for (endpoint, merged) in endpoints.iter().zip(&mut histories) {
                states.push(digest(endpoint, end).await);
                let history = timeout(WAIT_TIMEOUT, history(endpoint, end)).await;
                let history = history.expect("the node returns its history");
                *merged =
                    merged.take().zip(history).map(|(merged, history)| [merged, history].concat());
                let group_tag = end.epoch & !u64::from(u32::MAX);
                let with_tag = |at: Position| Position { epoch: at.epoch | group_tag, ..at };
                let positions = discarded(endpoint).await.into_iter().map(with_tag);
                self.load.shared.client_history().discarded.extend(positions);
            }
            if states.windows(2).any(|pair| pair[0] != pair[1]) {
                let differ = format!("the nodes of {} differ at {end:?}: {states:?}", name(group));
                self.evidence.0.record().contradictions.push(differ);
            }
        }
        self.evidence.0.record().histories = histories.into_iter().flatten().collect();
        let mut record = self.evidence.0.record().clone();
        record.is_split = self.groups > 1;
        for member in &self.cluster.members {
            let log = member.log();
            let panic = log.lines().find(|line| line.contains("panicked"));
            let panic = panic.map(|panic| format!("{}: {panic}", member.name()));
            record.contradictions.extend(panic);
        }
        let client_history = self.load.shared.client_history().clone();
        Histories { record, client_history }
    }
}

/// The input of the checkers.
struct Histories {
    record: Record,
    client_history: ClientHistory,
}

/// Runs both checkers. Returns a description of the first anomaly.
fn check_histories(
    record: &Record,
    client_history: &ClientHistory,
) -> Result<impl std::fmt::Debug + use<>, String> {
    let checked = check_history(record)?;
    Ok((
        checked,
        client_history.check(record.histories.first().map(Vec::as_slice).unwrap_or_default())?,
    ))
}

/// Makes a final write with `ack=all` in `group`, which commits everything before it.
async fn end(endpoints: &[Endpoint], group: usize) -> Position {
    let endpoint = &endpoints[0];
    let written = async {
        let key = slots::key_of(endpoint, &name(group), "end").await;
        loop {
            let put = endpoint.request(Method::PUT, &format!("/v1/kv/{key}?ack=all")).body("end");
            if let Ok(response) = send(put).await
                && let (200, Some(at)) = (response.status, response.version)
            {
                return at;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_TIMEOUT, written).await.expect("the final write is accepted")
}

/// Returns the digests of the node's state and history at a position.
async fn digest(endpoint: &Endpoint, Position { epoch, index }: Position) -> Value {
    let digest = async {
        loop {
            let get = endpoint.request(Method::GET, &format!("/v1/digest?at={epoch}:{index}"));
            if let Ok(response) = send(get).await
                && response.status == 200
            {
                let digest: Value = serde_json::from_str(&response.text).unwrap_or_default();
                return json!([digest["digest"], digest["history"]]);
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_TIMEOUT, digest).await.expect("the node reaches the final position")
}

/// Reads every change up to `end` from one node. Returns `None` if its log is compacted.
async fn history(endpoint: &Endpoint, end: Position) -> Option<Vec<Event>> {
    let get = endpoint.request(Method::GET, "/v1/changes?from=0:0").timeout(WAIT_TIMEOUT);
    let mut response = get.send().await.expect("the node responds");
    if response.status() == 410 {
        println!("{} has compacted its history", endpoint.number);
        return None;
    }
    assert_eq!(response.status(), 200, "changes from the beginning");
    let mut events = Vec::new();
    let mut parser = EventParser::default();
    loop {
        let chunk =
            response.chunk().await.expect("the stream is readable").expect("the stream stays open");
        parser.push(&chunk);
        while let Some(event) = parser.take().expect("the stream is valid SSE") {
            let entry: Value = serde_json::from_str(&event.data).expect("an event is JSON");
            let at =
                entry["position"].as_str().and_then(position).expect("an event has a position");
            for change in entry["changes"].as_array().into_iter().flatten() {
                let text = |name: &str| change[name].as_str().map(str::to_owned);
                let key = text("key").expect("a change has a key").replace("%2F", "/");
                events.push(Event { revision: at.index, key, value: text("value") });
            }
            if at.index >= end.index {
                return Some(events);
            }
        }
    }
}

/// Returns the positions of the writes that a node discarded as a former primary.
async fn discarded(endpoint: &Endpoint) -> Vec<Position> {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let get = endpoint.request(Method::GET, &format!("/v1/replication/discarded{after}"));
        let Ok(response) = send(get.timeout(WAIT_TIMEOUT)).await else {
            panic!("the node does not respond")
        };
        let page: Value = serde_json::from_str(&response.text).expect("JSON");
        let items = page["items"].as_array().cloned().unwrap_or_default();
        all.extend(items.iter().filter_map(|item| position(item["position"].as_str()?)));
        match page["next"].as_str() {
            Some(next) => after = format!("?after={next}"),
            None => return all,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn guarantees_hold_across_failovers() {
    for seed in seeds(1) {
        let mut run = Run::start("primaries", seed, Kind::Cuttable, 1).await;
        for fault in [|one| Fault::Kill(vec![one]), Fault::Pause, |one| Fault::Cut(around(one))] {
            let primary = run.primary(0).await;
            run.inject(fault(primary), 0).await;
        }
        bad_histories::await_coverage(&run).await;
        run.finish().await;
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
            run.inject(fault, 0).await;
        }
        run.finish().await;
    }
}
