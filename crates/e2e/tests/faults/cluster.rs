//! A cluster of member processes with its network, disks and clocks.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use e2e::Disk;
use mutex::{Mutex, MutexGuard};
use reqwest::Method;
use serde_json::{Value, json};
use testkit::eventually;
use tokio::time::{sleep, timeout};

use crate::load::endpoint::CLIENT_TIMEOUT;
pub(crate) use crate::load::endpoint::Endpoint;
use crate::member::{Launch, Location, Member, POLL_INTERVAL, WAIT_TIMEOUT};
use crate::membership::Replacement;
use crate::network::{Kind, MEMBERS, Network};

/// Raft timing. Short, so that a run has many leaders, but not so short that a busy machine causes
/// constant elections.
const HEARTBEAT_MS: u64 = 60;
const ELECTION_MS: u64 = 600;

/// Low, so that members restart from snapshots and receive them from peers.
const SNAPSHOT_ENTRIES: u64 = 300;
/// Enough for the first WAL segments and their reserve.
const DISK: &str = "size=256m";
/// More 1 MiB commands than fit on that disk.
const COMMANDS_MAX: usize = 400;
/// Timeout of one such command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Field order is drop order: disks are unmounted before their directories are removed, and members
/// stop before their network is removed.
pub(crate) struct Cluster {
    disks: Vec<Disk>,
    pub(crate) members: Vec<Member>,
    pub(crate) network: Network,
    pub(crate) replacement: Option<Replacement>,
    /// The skew of each wall clock in seconds. Empty if clocks cannot be skewed.
    clocks: Vec<i64>,
}

impl Cluster {
    /// Prepares three coordinators without starting them.
    pub(crate) async fn prepared(kind: Kind) -> Self {
        let settings = format!("snapshot_entries = {SNAPSHOT_ENTRIES}\n");
        Self::of("coordinator", kind, &settings).await
    }

    /// Prepares three members of `service`, with additional `[cluster]` settings.
    pub(crate) async fn of(service: &'static str, kind: Kind, settings: &str) -> Self {
        let name = |number| format!("{service}-{}", number + 1);
        let all = |locations: &[Location], _| {
            let peers: String = (0..MEMBERS)
                .map(|number| format!("{} = {:?}\n", name(number), locations[number].peer_url))
                .collect();
            format!(
                "[cluster]\nheartbeat_ms = {HEARTBEAT_MS}\nelection_ms = {ELECTION_MS}\n\
                 {settings}\
                 [cluster.initial_peers]\n{peers}"
            )
        };
        Self::with_settings(kind, &[service; MEMBERS], all).await
    }

    /// Prepares one member per entry of `services`. `settings` builds a member's configuration from
    /// all addresses and its index.
    pub(crate) async fn with_settings(
        kind: Kind,
        services: &[&'static str],
        settings: impl Fn(&[Location], usize) -> String,
    ) -> Self {
        wait_for_other_fault_tests();
        let network = Network::new(kind, services.len()).await;
        let locations = network.locations();
        let settings: Vec<String> =
            (0..services.len()).map(|number| settings(&locations, number)).collect();
        let member = |(number, location): (usize, Location)| {
            let service = services[number];
            let name = format!("{service}-{}", number + 1);
            Member::new(service, name, location, settings[number].clone())
        };
        let members = locations.into_iter().enumerate().map(member).collect();
        Self { members, network, replacement: None, disks: Vec::new(), clocks: Vec::new() }
    }

    /// Gives each member its own small disk, before the start. Reports a skip and returns
    /// `false` if that is not possible.
    pub(crate) fn give_disks(&mut self) -> bool {
        self.give_disks_of(DISK)
    }

    pub(crate) fn give_disks_of(&mut self, size: &str) -> bool {
        let mount = |member: &Member| Disk::mount(&member.data_dir(), size);
        self.disks = self.members.iter().map_while(mount).collect();
        self.has_disks()
    }

    pub(crate) fn has_disks(&self) -> bool {
        self.disks.len() == self.members.len()
    }

    pub(crate) fn disk(&self, number: usize) -> &Disk {
        &self.disks[number]
    }

    /// Gives each member its own wall clock, before the start. Reports a skip and returns
    /// `false` if that is not possible.
    pub(crate) fn give_clocks(&mut self) -> bool {
        let Some(library) = faketime() else {
            testkit::skip("clocks cannot be moved without libfaketime (apt: faketime)");
            return false;
        };
        self.clocks = vec![0; self.members.len()];
        for (number, member) in self.members.iter_mut().enumerate() {
            let text = |text: &str| text.to_owned();
            member.set_environment(vec![
                ("LD_PRELOAD", library.display().to_string()),
                ("FAKETIME_TIMESTAMP_FILE", member.clock_file().display().to_string()),
                ("FAKETIME_NO_CACHE", text("1")),
                // A clock correction moves only the wall clock.
                ("FAKETIME_DONT_FAKE_MONOTONIC", text("1")),
                ("DONT_FAKE_MONOTONIC", text("1")),
            ]);
            set_clock(&member.clock_file(), self.clocks[number]);
        }
        true
    }

    pub(crate) fn has_clocks(&self) -> bool {
        !self.clocks.is_empty()
    }

    /// Adds `seconds` to the skew of a member's wall clock.
    pub(crate) fn move_clock(&mut self, number: usize, seconds: i64) {
        self.clocks[number] += seconds;
        set_clock(&self.members[number].clock_file(), self.clocks[number]);
    }

    /// Proposes large no-op transactions until the member reports a full disk.
    pub(crate) async fn fill_log(&self, number: usize) {
        let no_op = json!({
            "if": [{ "key": "there is none", "exists": true }],
            "then": [{ "put": { "key": "large", "value": "x".repeat(1 << 20) } }],
        });
        let member = &self.members[number];
        let endpoints = self.endpoints();
        let mut endpoints = endpoints.iter().cycle();
        for _ in 0..COMMANDS_MAX {
            // Only accepted commands count, since any number may be rejected during an election.
            let is_full = eventually("the disk is full or a command is accepted", || {
                let endpoint = endpoints.next().expect("there are members");
                let command = endpoint.request(Method::POST, "/v1/txn").json(&no_op);
                async move {
                    let ready = member.client().get(member.url("/readyz?verbose")).send().await;
                    if ready.ok()?.text().await.ok()?.contains("the disk is full") {
                        return Some(true);
                    }
                    let response = command.timeout(COMMAND_TIMEOUT).send().await.ok()?;
                    response.status().is_success().then_some(false)
                }
            });
            if is_full.await {
                return;
            }
        }
        panic!("the disk of {} is never full", self.members[number].name());
    }

    /// Starts every member and waits until all are ready.
    pub(crate) async fn start(&mut self) {
        for number in 0..self.members.len() {
            self.spawn(number);
        }
        self.ready().await;
    }

    /// Starts one process and does not wait.
    pub(crate) fn spawn(&mut self, number: usize) {
        self.spawn_with(number, &self.members[number].launch());
    }

    /// Starts one process with another configuration and does not wait.
    pub(crate) fn spawn_with(&mut self, number: usize, launch: &Launch) {
        self.members[number].spawn_with(launch);
        self.network.register_process(number, self.members[number].pid());
    }

    pub(crate) async fn ready(&mut self) {
        for member in &mut self.members {
            member.ready().await;
        }
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        let endpoint = |(number, member): (usize, &Member)| Endpoint {
            number,
            url: member.url(""),
            client: member.client().clone(),
            grpc: member.grpc().clone(),
            timeout: CLIENT_TIMEOUT,
            start_count: member.start_count(),
        };
        self.members.iter().enumerate().map(endpoint).collect()
    }

    /// Waits for a leader and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        self.leader_among(&[0, 1, 2]).await
    }

    /// Waits until one of the members `via` reports a leader other than `old`.
    pub(crate) async fn successor_among(&self, via: &[usize], old: usize) -> usize {
        let succeeded = async {
            loop {
                let leader = self.leader_among(via).await;
                if leader != old {
                    return leader;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(WAIT_TIMEOUT, succeeded).await.expect("a new leader is elected")
    }

    /// Waits until one of the members `via` reports a leader. They must be able to reach a quorum.
    pub(crate) async fn leader_among(&self, via: &[usize]) -> usize {
        let name = |name: Value| self.members.iter().position(|member| name == member.name());
        let poll = async {
            loop {
                for number in via {
                    let member = &self.members[*number];
                    let get = member.client().get(member.url("/v1/cluster"));
                    let Ok(response) = get.timeout(Duration::from_secs(1)).send().await else {
                        continue;
                    };
                    let cluster: Value = response.json().await.unwrap_or_default();
                    if let Some(leader) = name(cluster["leader"].clone()) {
                        return leader;
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(WAIT_TIMEOUT, poll).await.expect("a leader is elected")
    }
}

/// Runs one fault test at a time under `cargo test`, as `.config/nextest.toml` does under nextest.
/// The test's thread holds the lock until it exits.
fn wait_for_other_fault_tests() {
    static RUNNING: Mutex<()> = Mutex::new(());
    thread_local! {
        static GUARD: MutexGuard<'static, ()> =
            RUNNING.lock();
    }
    GUARD.with(|_| ());
}

fn faketime() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").ok()?.flatten();
    let library = |folder: fs::DirEntry| folder.path().join("faketime/libfaketimeMT.so.1");
    folders.map(library).find(|library| library.exists())
}

/// Replaces the clock file atomically, because libfaketime reads it on every clock access.
fn set_clock(file: &std::path::Path, off_by_seconds: i64) {
    let new = file.with_extension("new");
    fs::write(&new, format!("{off_by_seconds:+}\n")).expect("the clock's file");
    fs::rename(new, file).expect("the clock's file");
}
