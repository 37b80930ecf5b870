//! Brokers under faults. Producers and consumers record their results, and every acknowledged
//! message must be delivered in the end.

pub(crate) mod load;
mod mistakes;
mod record;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sim::{Rng, seeds};
use testkit::{Signal, eventually};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Endpoint};
use crate::evidence::Evidence;
use crate::load::Intensity;
use crate::member::WAIT_TIMEOUT;
use crate::network::{Kind, MEMBERS, around, between};
use crate::record::Recorder;
use load::Load;
use record::Partition;

pub(crate) const QUEUE: &str = "/v1/queues/work";
pub(crate) const TOPIC: &str = "/v1/topics/log";
const PARTITIONS: u32 = 2;

/// A temporary fault of a broker.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// SIGKILL and restart.
    Kill,
    /// SIGKILL and restart of all brokers.
    KillAll,
    /// SIGSTOP, for longer than an election takes.
    Pause,
    /// Partition from both other brokers.
    Isolate,
    /// Partition from one other broker.
    CutLink,
    /// SIGTERM and restart.
    Restart,
    /// SIGKILL, bit flips in the WAL, and restart. The broker is rebuilt from its peers.
    Corrupt,
}

/// Generous, because a replica is re-created on the same broker only one minute after the corrupt
/// one was removed.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(300);

/// The faults that heal quickly.
const SHORT_FAULTS: [Fault; 6] =
    [Fault::Kill, Fault::KillAll, Fault::Pause, Fault::Isolate, Fault::CutLink, Fault::Restart];

struct Run {
    /// Saves the logs of a failed run, so it must be dropped before the cluster.
    _evidence: Evidence,
    name: String,
    /// Dropped before the cluster, so that no client outlives the test network.
    load: Load,
    cluster: Cluster,
    rng: Rng,
    /// For each fault, the time from its start to the next acknowledged message.
    gaps: Vec<Duration>,
}

impl Run {
    async fn start(scenario: &str, seed: u64, intensity: Intensity) -> Self {
        let name = format!("broker-{scenario}-{seed}");
        let mut cluster = Cluster::of("broker", Kind::Cuttable, "settle_seconds = 0\n").await;
        let recorder = Arc::new(Recorder::new(name.clone()));
        recorder.record().logs = cluster.members.iter().map(|member| member.log_file()).collect();
        let evidence = Evidence(recorder);
        cluster.start().await;
        let endpoints = cluster.endpoints();
        create_resources(&endpoints[0]).await;
        let mut rng = Rng::new(seed);
        let load = Load::start(&endpoints, intensity, &mut rng);
        let run = Self { _evidence: evidence, name, cluster, load, rng, gaps: Vec::new() };
        run.load.progress(20).await;
        run
    }

    /// Waits for the leader of the queue and returns its index.
    async fn leader(&self) -> usize {
        let endpoints = self.cluster.endpoints();
        let leader = AtomicUsize::new(MEMBERS);
        eventually("the queue has a leader", || async {
            let endpoint = &endpoints[self.load.turn() % endpoints.len()];
            let view = get(endpoint, "/v1/cluster/groups").await;
            let groups = view["groups"].as_array().cloned().unwrap_or_default();
            let group = groups.into_iter().find(|group| group["queue"] == "work");
            let name = group.map(|group| group["leader"].clone()).unwrap_or_default();
            let found = self.cluster.members.iter().position(|member| name == member.name());
            leader.store(found.unwrap_or(MEMBERS), Ordering::Relaxed);
            found.is_some()
        })
        .await;
        leader.load(Ordering::Relaxed)
    }

    async fn inject(&mut self, fault: Fault) {
        let leader = self.leader().await;
        let one = if self.rng.chance(2, 3) { leader } else { self.rng.index(MEMBERS) };
        let duration = Duration::from_millis(self.rng.range(800..2_500));
        println!("{}: {fault:?} of {one} for {duration:?}; {leader} leads", self.name);
        let since = self.load.now();
        match fault {
            Fault::Kill => self.cluster.members[one].kill().await,
            Fault::Corrupt => {
                self.cluster.members[one].kill().await;
                self.flip_bits(one);
            }
            Fault::KillAll => {
                for member in &mut self.cluster.members[..MEMBERS] {
                    member.kill().await;
                }
            }
            Fault::Pause => self.cluster.members[one].signal(Signal::STOP),
            Fault::Isolate => {
                around(one).into_iter().for_each(|link| self.cluster.network.cut(link));
            }
            Fault::CutLink => {
                let links = between(one, (one + 1) % MEMBERS);
                links.into_iter().for_each(|link| self.cluster.network.cut(link));
            }
            Fault::Restart => drop(self.cluster.members[one].terminate().await),
        }
        sleep(duration).await;
        match fault {
            Fault::Kill | Fault::Restart | Fault::Corrupt => self.cluster.spawn(one),
            Fault::KillAll => (0..MEMBERS).for_each(|number| self.cluster.spawn(number)),
            Fault::Pause => self.cluster.members[one].signal(Signal::CONT),
            Fault::Isolate | Fault::CutLink => self.cluster.network.heal(),
        }
        self.gaps.push(self.load.first_acknowledged(since).await);
        self.cluster.ready().await;
        if matches!(fault, Fault::Corrupt) {
            self.rebuilt(one).await;
        }
        self.load.progress(20).await;
    }

    /// Flips bits well before the end of each segment, where they cannot be mistaken for a torn
    /// write.
    fn flip_bits(&mut self, one: usize) {
        for segment in e2e::segments(&self.cluster.members[one].data_dir()) {
            for _ in 0..self.rng.range(4..12) {
                let rng = &mut self.rng;
                let at = e2e::flip(&segment, |written| written / 8 + rng.index(written / 2));
                println!("{}: byte {at} of {}", self.name, segment.display());
            }
        }
    }

    /// Waits until every group is fully replicated, with a replica on broker `one`. The broker is
    /// ready, so it knows that its corrupt replicas have been removed.
    async fn rebuilt(&self, one: usize) {
        let name = self.cluster.members[one].name();
        let endpoints = self.cluster.endpoints();
        let is_complete = |group: &Value| {
            let replicas = group["replicas"].as_array().cloned().unwrap_or_default();
            replicas.len() == MEMBERS
                && replicas.contains(&json!(name))
                && group["moving"].is_null()
        };
        let rebuilt = async {
            loop {
                let view = get(&endpoints[one], "/v1/cluster/groups").await;
                let groups = view["groups"].as_array().cloned().unwrap_or_default();
                if !groups.is_empty() && groups.iter().all(is_complete) {
                    return;
                }
                sleep(Duration::from_millis(500)).await;
            }
        };
        assert!(timeout(REBUILD_TIMEOUT, rebuilt).await.is_ok(), "{name} is not rebuilt");
    }

    /// Heals all faults, and checks that every acknowledged message and no rejected one is
    /// delivered.
    async fn finish(mut self) {
        self.cluster.network.heal();
        self.cluster.ready().await;
        let endpoints = self.cluster.endpoints();
        self.load.drain(&endpoints[0]).await;
        let record = self.load.record();
        let stored = read_all(&endpoints).await;
        for partition in &stored {
            assert!(
                partition.keys().copied().eq(0..partition.len() as u64),
                "an offset is missing"
            );
        }
        for member in &self.cluster.members {
            let log = member.log();
            let panic = log.lines().find(|channel| channel.contains("panicked"));
            assert!(panic.is_none(), "{}: {panic:?}", member.name());
        }
        let record = record.lock().expect("mutex is not poisoned");
        let checked =
            record.check(&stored).unwrap_or_else(|anomaly| panic!("{}: {anomaly}", self.name));
        println!("{}: Checked {checked:?}; nothing acknowledged for {:?}", self.name, self.gaps);
    }
}

/// Creates the queue, the topic and the subscription of the workload.
pub(crate) async fn create_resources(endpoint: &Endpoint) {
    eventually("all brokers know each other", || async {
        let view = get(endpoint, "/v1/cluster").await;
        view["brokers"].as_array().is_some_and(|brokers| brokers.len() == MEMBERS)
    })
    .await;
    put(endpoint, QUEUE, json!({ "ack_deadline_seconds": 2 })).await;
    put(endpoint, TOPIC, json!({ "partitions": PARTITIONS })).await;
    let all = format!("{TOPIC}/subscriptions/all");
    put(endpoint, &all, json!({ "ack_deadline_seconds": 2, "start": "earliest" })).await;
}

async fn get(endpoint: &Endpoint, path: &str) -> Value {
    let get =
        endpoint.client.get(format!("{}{path}", endpoint.url)).timeout(Duration::from_secs(2));
    let Ok(response) = get.send().await else { return Value::Null };
    response.json().await.unwrap_or_default()
}

pub(crate) async fn put(endpoint: &Endpoint, path: &str, body: Value) {
    eventually("the resource is created", || async {
        let put = endpoint.request(Method::PUT, path).json(&body);
        put.send().await.is_ok_and(|response| response.status().is_success())
    })
    .await;
}

/// Reads all partitions of the topic.
pub(crate) async fn read_all(endpoints: &[Endpoint]) -> Vec<Partition> {
    let mut stored = Vec::new();
    for partition in 0..PARTITIONS {
        stored.push(read(&endpoints[partition as usize % MEMBERS], partition).await);
    }
    stored
}

async fn read(endpoint: &Endpoint, partition: u32) -> Partition {
    let mut stored = Partition::new();
    loop {
        let from = stored.keys().next_back().map_or(0, |last| last + 1);
        let path = format!("{TOPIC}/messages?partition={partition}&from={from}&limit=500");
        let messages = eventually("the partition is readable", || async {
            // On a busy machine, a full page takes longer than the timeout of other requests.
            let request = endpoint.request(Method::GET, &path).timeout(WAIT_TIMEOUT / 2);
            let page = async { request.send().await?.json::<Value>().await };
            let page = page.await.map_err(|error| format!("{error:?}"))?;
            page["messages"].as_array().cloned().ok_or_else(|| page.to_string())
        })
        .await;
        if messages.is_empty() {
            return stored;
        }
        for message in messages {
            let offset = message["offset"].as_u64().expect("a message has an offset");
            assert!(stored.keys().next_back() < Some(&offset), "offset {offset} is out of order");
            stored.insert(offset, message["data"].as_str().unwrap_or_default().to_owned());
        }
    }
}

async fn scenario(name: &str, faults: &[Fault]) {
    for seed in seeds(1) {
        let mut run = Run::start(name, seed, Intensity::Full).await;
        for fault in faults {
            run.inject(*fault).await;
        }
        run.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_brokers_lose_no_acknowledged_message() {
    scenario("kill", &[Fault::Kill, Fault::Kill, Fault::KillAll]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_brokers_lose_no_acknowledged_message() {
    scenario("pause", &[Fault::Pause, Fault::Pause]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_brokers_lose_no_acknowledged_message() {
    scenario("cut", &[Fault::Isolate, Fault::CutLink, Fault::Isolate]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_loses_no_acknowledged_message() {
    scenario("rolling", &[Fault::Restart, Fault::Restart, Fault::Restart]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes two minutes; scripts/chaos broker does it as well, and `rebuild` in `e2e` without load"]
async fn corrupt_broker_loses_no_acknowledged_message() {
    scenario("damage", &[Fault::Corrupt, Fault::Kill]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute or three a seed: scripts/chaos broker"]
async fn many_faults_by_chance() {
    for seed in seeds(1) {
        let mut run = Run::start("chaos", seed, Intensity::Full).await;
        for _ in 0..12 {
            let fault = *run.rng.pick(&SHORT_FAULTS).expect("the list is not empty");
            run.inject(fault).await;
        }
        // Corruption comes last, because the rebuild takes longer than all other faults together.
        if run.rng.chance(1, 2) {
            run.inject(Fault::Corrupt).await;
            run.inject(Fault::Kill).await;
        }
        run.finish().await;
    }
}
