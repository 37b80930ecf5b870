//! The soak run: one [`deployment`] of all four services lives through many [`faults`] and
//! [`recovery`] procedures while its [`clients`] keep working.
//!
//! After each fault, the run checks the history and the [`liveness`] of the service. It ends with a
//! period without faults, in which the use of [`resources`] must level off, and draws a [`picture`]
//! of its [`timeline`]. It reports recovery times and does not assert them. The stateful services
//! write [`archives`] throughout, from which the run restores them.

mod archives;
mod clients;
mod deployment;
mod faults;
mod http;
mod libraries;
mod liveness;
mod long_copy;
mod picture;
mod recovery;
mod redis_reads;
mod resources;
mod timeline;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use sim::{Rng, seeds};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::broker;
use crate::cluster::Cluster;
use crate::evidence::Evidence;
use crate::load::Intensity;
use crate::nemesis;
use crate::network::MEMBERS;
use crate::record::Recorder;
use archives::Archive;
use clients::{BULK_TOPIC, COMPACTED_TOPIC, Clients};
use deployment::{GATEWAY, Service};
use faults::{FAULTS, Fault};
use libraries::Libraries;
use liveness::{EXPIRING_QUEUE, TTL_SECONDS};
use picture::Picture;
use timeline::{FaultPeriod, Timeline};

/// The part of a run that has faults. Restarts hide leaks, so the rest has none.
const FAULT_SHARE: f64 = 0.85;

/// Field order is drop order: the clients stop and the logs are saved before the cluster stops.
struct Soak {
    tasks: JoinSet<()>,
    messages: broker::load::Load,
    libraries: Libraries,
    archives: BTreeMap<Service, Archive>,
    _evidence: Evidence,
    _picture: Picture,
    cluster: Cluster,
    clients: Arc<Clients>,
    timeline: Arc<Timeline>,
    directory: TempDir,
    rng: Rng,
}

#[derive(Clone, Copy)]
struct Step {
    service: Service,
    name: &'static str,
    fault: Fault,
}

impl Soak {
    async fn start(seed: u64, needs_disks: bool) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut libraries = Libraries::new();
        let (mut cluster, token) = deployment::prepare(directory.path(), &libraries).await;
        if needs_disks {
            cluster.give_disks_of("size=1g");
        }
        let recorder = Arc::new(Recorder::new(format!("soak-{seed}")));
        recorder.record().logs = cluster.members.iter().map(|member| member.log_file()).collect();
        let _evidence = Evidence(Arc::clone(&recorder));
        cluster.start().await;

        let endpoints = cluster.endpoints();
        let mut rng = Rng::new(seed);
        let brokers = &endpoints[Service::Broker.nodes()];
        broker::create_resources(&brokers[0]).await;
        for (path, settings) in [
            (COMPACTED_TOPIC, json!({ "compact_by_key": true })),
            (BULK_TOPIC, json!({ "retention": { "seconds": TTL_SECONDS } })),
            (EXPIRING_QUEUE, json!({ "message_ttl_seconds": TTL_SECONDS })),
        ] {
            broker::put(&brokers[0], path, settings).await;
        }
        let mut archives = archives::start(directory.path(), &endpoints, &token);
        for archive in archives.values_mut() {
            archive.await_present().await;
        }
        let messages = broker::load::Load::start(brokers, Intensity::Light, &mut rng);
        libraries.start(&cluster.network.locations(), &token).await;

        let timeline = Arc::new(Timeline::new());
        let mut tasks = JoinSet::new();
        for (endpoint, member) in endpoints.iter().zip(&cluster.members) {
            tasks.spawn(resources::sample(timeline.clone(), endpoint.clone(), member.data_dir()));
        }
        let file = recorder.directory().join("timeline.svg");
        let _picture = Picture { timeline: timeline.clone(), file };
        let gates = Default::default();
        let clients = Arc::new(Clients { endpoints, recorder, timeline: timeline.clone(), gates });
        clients.start(&mut tasks, &mut rng);
        for address in libraries.addresses(Service::Replica, &cluster.network.locations()) {
            redis_reads::start(&mut tasks, &clients, &address, &token);
        }
        Self {
            tasks,
            messages,
            libraries,
            archives,
            _evidence,
            _picture,
            cluster,
            clients,
            timeline,
            directory,
            rng,
        }
    }

    async fn step(&mut self, Step { service, name, fault }: Step, is_mixed: bool) {
        for service in Service::ALL {
            self.await_redundancy(service).await;
        }
        let before = self.store_expiring(service, "before").await;
        let leader = self.leader(service).await;
        let any = service.nodes().start + self.rng.index(MEMBERS);
        let node = if is_mixed && self.rng.chance(1, 3) { any } else { leader };
        let other = self.rng.index(GATEWAY);
        let has_second_fault =
            self.rng.chance(1, 3) && is_mixed && !service.nodes().contains(&other);
        let second = has_second_fault.then(|| nemesis::Fault::Kill(vec![other]));

        let started = self.timeline.now();
        let role = if node == leader { "leader" } else { "follower" };
        println!("{started:.0} s: {name} of {} ({role})", self.cluster.members[node].name());
        self.mark_fault(name, node);
        if let Some(second) = &second {
            println!("  {} is down meanwhile", self.cluster.members[other].name());
            self.mark_fault("kill", other);
            second.inject(&mut self.cluster).await;
        }
        Box::pin(self.inject(fault, service, node)).await;
        if let Some(second) = &second {
            second.heal(&mut self.cluster).await;
        }
        let healed = self.timeline.now();
        self.await_redundancy(service).await;
        let recovered = self.timeline.now();
        for fault in &mut self.timeline.events().faults {
            fault.time.end = fault.time.end.min(recovered);
        }
        let after = self.store_expiring(service, "after").await;
        self.await_writes(service, service.nodes()).await;
        let outage = |nodes: &[usize]| self.timeline.longest_outage(service, nodes, started);
        println!(
            "  no writes for {:.1} s, through the gateway for {:.1} s; redundant {:.1} s after the fault ended",
            outage(&service.nodes().collect::<Vec<_>>()),
            outage(&[GATEWAY]),
            recovered - healed,
        );
        self.check_history(service).await;
        self.await_expiry(service, "before", before).await;
        self.await_expiry(service, "after", after).await;
    }

    fn mark_fault(&self, name: &str, node: usize) {
        let service = Service::ALL[node / MEMBERS];
        let label = format!("{name} {}", node + 1);
        let time = self.timeline.now()..f64::INFINITY;
        self.timeline.events().faults.push(FaultPeriod { service, label, time });
    }

    async fn check_history(&mut self, service: Service) {
        self.libraries.check_and_suspend(service).await;
        self.libraries.resume(service).await;
        self.await_redis_reads(service).await;
        if service != Service::Broker {
            return self.clients.check_store(service).await;
        }
        let brokers = &self.clients.endpoints[service.nodes()];
        self.messages.drain(&brokers[0]).await;
        let stored = broker::read_all(brokers).await;
        let checked = self.messages.record().lock().expect("mutex is not poisoned").check(&stored);
        checked.expect("the history of the broker is valid");
        self.messages.resume(&mut self.rng);
    }

    async fn finish(mut self, quiet_since: f64) {
        for service in Service::ALL {
            self.await_redundancy(service).await;
            self.await_writes(service, service.nodes()).await;
            self.check_history(service).await;
        }
        self.check_growth(0.0).await;
        self.check_growth(quiet_since).await;
        assert!(self.tasks.try_join_next().is_none(), "a client has stopped");
        let clients = Arc::clone(&self.clients);
        let mut suspensions = Vec::new();
        for gate in &clients.gates {
            suspensions.push(gate.write().await);
        }
        self.tasks.shutdown().await;
        self.libraries.stop();
        self.messages.drain(&self.clients.endpoints[Service::Broker.nodes().start]).await;
        for service in Service::ALL {
            Box::pin(self.check_archive(service)).await;
        }
        self.check_idle().await;
        for member in &self.cluster.members {
            assert!(!member.log().contains("panicked"), "{} has panicked", member.name());
        }
        let events = self.timeline.events();
        let writes = events.writes.iter().filter(|write| write.is_acknowledged).count();
        let messages = self.messages.record().lock().expect("mutex is not poisoned").acknowledged;
        println!("passed: {} faults, {writes} writes, {messages} messages", events.faults.len());
    }
}

/// Returns the steps that a comma-separated list of `SERVICE`, `FAULT` and `SERVICE:FAULT` selects.
fn select(only: Option<&str>) -> Vec<Step> {
    let steps_of = |service| FAULTS.map(|(name, fault)| Step { service, name, fault });
    let all = Service::ALL.map(steps_of).concat();
    let Some(only) = only else { return all };
    let matching = |pattern: &str| {
        let mut steps = all.clone();
        steps.retain(|step| {
            pattern.split(':').all(|part| [step.service.name(), step.name].contains(&part))
        });
        let names = FAULTS.map(|(name, _)| name).join(", ");
        assert!(!steps.is_empty(), "`{pattern}` selects no fault; the faults are {names}");
        steps
    };
    only.split(',').flat_map(matching).collect()
}

/// With 0 minutes, runs each selected fault once, in order, on the leader and with no second fault.
async fn soak(seed: u64, minutes: u32, only: Option<&str>) {
    let mut steps = select(only);
    let mut soak = Soak::start(seed, steps.iter().any(|step| step.fault == Fault::FullDisk)).await;
    steps.retain(|step| step.fault != Fault::FullDisk || soak.cluster.has_disks());
    let seconds = f64::from(minutes) * 60.0;
    for turn in (0..steps.len()).cycle().take(if minutes == 0 { steps.len() } else { usize::MAX }) {
        if minutes > 0 && soak.timeline.now() > FAULT_SHARE * seconds {
            break;
        }
        if minutes > 0 && turn == 0 {
            soak.rng.shuffle(&mut steps);
        }
        Box::pin(soak.step(steps[turn], minutes > 0)).await;
    }
    let quiet_since = soak.timeline.now();
    sleep(Duration::from_secs_f64((1.0 - FAULT_SHARE) * seconds)).await;
    Box::pin(soak.finish(quiet_since)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_outlive_restore_and_hung_disks() {
    for seed in seeds(1) {
        soak(seed, 0, Some("coordinator:restore,hung-disk")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the long form: scripts/chaos soak"]
async fn mixed_faults_keep_services_safe_and_live() {
    let variable = |name| std::env::var_os(name)?.into_string().ok();
    let minutes = variable("SOAK_MINUTES").map_or(0, |text| text.parse().expect("a number"));
    for seed in seeds(1) {
        soak(seed, minutes, variable("SOAK_ONLY").as_deref()).await;
    }
}
