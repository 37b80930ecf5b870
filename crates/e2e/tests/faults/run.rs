//! One test run against coordinators: the cluster, the workload and the final check.

use std::sync::Arc;

use reqwest::Method;
use sim::Rng;
use sim::watch::Event;
use testkit::eventually;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::checker::check_history;
use crate::cluster::{Cluster, Endpoint};
use crate::evidence::Evidence;
use crate::load::{Intensity, Load, leases, watchers};
use crate::member::WAIT_TIMEOUT;
use crate::network::Kind;
use crate::record::{Record, Recorder};

/// The key of the final write, which is under every watched prefix.
const END: &str = "r/end";

pub(crate) struct Run {
    /// Saves the members' logs, so it must be dropped before the cluster.
    evidence: Evidence,
    name: String,
    load: Option<Load>,
    pub(crate) rng: Rng,
    pub(crate) cluster: Cluster,
}

/// A history that has passed the checker.
pub(crate) struct Passed {
    pub(crate) record: Record,
}

impl Run {
    /// Starts a cluster and its clients.
    pub(crate) async fn start(scenario: &str, seed: u64) -> Self {
        Self::with(scenario, seed, Cluster::prepared(Kind::Cuttable).await).await
    }

    /// Starts a prepared cluster and its clients.
    pub(crate) async fn with(scenario: &str, seed: u64, cluster: Cluster) -> Self {
        Self::with_load(scenario, seed, cluster, Intensity::Full).await
    }

    /// Starts a prepared cluster and clients with the given request rate.
    pub(crate) async fn with_load(
        scenario: &str,
        seed: u64,
        mut cluster: Cluster,
        intensity: Intensity,
    ) -> Self {
        let name = format!("{scenario}-{seed}");
        let recorder = Arc::new(Recorder::new(name.clone()));
        recorder.record().logs = cluster.members.iter().map(|member| member.log_file()).collect();
        let evidence = Evidence(Arc::clone(&recorder));
        cluster.start().await;
        let mut rng = Rng::new(seed);
        let mut load = Load::start(cluster.endpoints(), recorder, intensity.pace(), &mut rng);
        load.start_watches();
        let run = Self { evidence, name, load: Some(load), rng, cluster };
        run.progress(25).await;
        run
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Waits for `more` further acknowledged writes.
    pub(crate) async fn progress(&self, more: u64) {
        self.load.as_ref().expect("the workload is running").progress(more).await;
    }

    /// Returns a copy of the clients' history so far.
    pub(crate) fn record(&self) -> Record {
        self.evidence.0.record().clone()
    }

    /// Heals all faults, waits for the cluster to recover, and checks the history.
    pub(crate) async fn finish(mut self) -> Passed {
        self.cluster.network.heal();
        self.cluster.ready().await;
        self.progress(25).await;
        let mut load = self.load.take().expect("the workload is running");
        load.await_grpc_coverage().await;
        load.stop().await;
        let endpoints = self.cluster.endpoints();
        let left = self.evidence.0.record().tenancies.clone();
        leases::all_gone(&endpoints[0], &left).await;
        let end = write(&endpoints[0], END, "end").await;
        load.start_late_watch();
        let watched = load.watched(end).await;
        // A watcher may have seen later revisions, from leases that expired after the final write.
        let events = watched.iter().flat_map(|watched| &watched.events);
        let last_seen = events.map(|event| event.revision).fold(end, u64::max);
        let mut histories = Vec::new();
        for endpoint in &endpoints {
            histories.push(history(endpoint, last_seen).await);
        }
        let mut record = {
            let mut record = self.evidence.0.record();
            record.watched = watched;
            record.histories = histories;
            record.clone()
        };
        for member in &self.cluster.members {
            let log = member.log();
            let panic = log.lines().find(|line| line.contains("panicked"));
            if let Some(panic) = panic {
                record.contradictions.push(format!("{}: {panic}", member.name()));
            }
        }
        let checked =
            check_history(&record).unwrap_or_else(|anomaly| panic!("{}: {anomaly}", self.name));
        let seconds = self.evidence.0.now() / 1_000_000;
        println!("{}: {checked:?} in {seconds} s", self.name);
        Passed { record }
    }
}

/// Writes `key` until a write is acknowledged, and returns its revision.
///
/// An earlier attempt may still be applied, even afterwards. Each attempt therefore appends its
/// number to `value`, which keeps the values of a run unique.
pub(crate) async fn write(endpoint: &Endpoint, key: &str, value: &str) -> u64 {
    let mut attempt = 0;
    eventually("a write is accepted", || {
        attempt += 1;
        let put = endpoint.request(Method::PUT, &format!("/v1/kv/{key}"));
        let put = put.body(format!("{value}-{attempt}"));
        async move {
            let response = put.send().await.ok()?.error_for_status().ok()?;
            response.json::<serde_json::Value>().await.ok()?["revision"].as_u64()
        }
    })
    .await
}

/// Reads every change up to the revision `through` from one member.
async fn history(endpoint: &Endpoint, through: u64) -> Vec<Event> {
    let (_goal, goal) = watch::channel(Some(through));
    let watch = watchers::follow("history".to_owned(), vec![endpoint.clone()], "", goal);
    let watched = timeout(WAIT_TIMEOUT, watch).await.expect("the member returns its history");
    watched.events.into_iter().filter(|event| event.revision <= through).collect()
}
