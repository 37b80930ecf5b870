//! Samples the memory, descriptors and disk use of each node, and checks that they level off.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use tokio::time::sleep;

use super::Soak;
use super::deployment::{GATEWAY, Service};
use super::http::{require, text, until};
use super::timeline::Timeline;
use crate::cluster::Endpoint;

pub(super) struct Resource {
    pub(super) name: &'static str,
    /// The use to which a healthy node returns. The live data of a run is a few MiB.
    limit: u64,
    /// The growth that caches and preallocated segments explain.
    tolerance: u64,
}

pub(super) const RESOURCES: [Resource; 3] = [
    Resource { name: "memory in MiB", limit: 400, tolerance: 64 },
    Resource { name: "open files", limit: 200, tolerance: 16 },
    Resource { name: "disk use in MiB", limit: 450, tolerance: 140 },
];
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(5);
/// An idle coordinator still logs the lease renewals of the other services.
const MAX_IDLE_ENTRIES_PER_SECOND: f64 = 20.0;

pub(super) struct Sample {
    pub(super) time: f64,
    pub(super) node: usize,
    /// In the order of [`RESOURCES`].
    pub(super) values: [u64; 3],
}

pub(super) async fn sample(timeline: Arc<Timeline>, endpoint: Endpoint, data_dir: PathBuf) {
    loop {
        if let Ok(values) = measure(&endpoint, &data_dir).await {
            let sample = Sample { time: timeline.now(), node: endpoint.number, values };
            timeline.events().samples.push(sample);
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

async fn measure(endpoint: &Endpoint, data_dir: &Path) -> Result<[u64; 3], String> {
    let [memory, files] =
        metrics(endpoint, ["process_resident_memory_bytes", "process_open_fds"]).await?;
    Ok([memory >> 20, files, disk_bytes(data_dir) >> 20])
}

/// Returns the first sample of each metric.
pub(super) async fn metrics<const N: usize>(
    endpoint: &Endpoint,
    names: [&str; N],
) -> Result<[u64; N], String> {
    let page = text(endpoint.request(Method::GET, "/metrics")).await?;
    let mut values = [0; N];
    for (name, value) in names.into_iter().zip(&mut values) {
        let line = page.lines().find(|line| line.starts_with(name));
        let found = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        *value = found.ok_or(format!("{} does not report {name}", endpoint.url))? as u64;
    }
    Ok(values)
}

/// Leaves out the file with which `e2e::Disk` fills a disk.
fn disk_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let entries = entries.filter(|entry| entry.file_name() != "filler");
    let own = fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    own + entries.map(|entry| disk_bytes(&entry.path())).sum::<u64>()
}

/// Returns how far the lowest value of the last third exceeds the highest of the first third. This
/// ignores the sawtooth of snapshots and compactions.
fn growth(values: &[u64]) -> u64 {
    let third = values.len() / 3;
    let first = values[..third].iter().max();
    let last = values.iter().rev().take(third).min();
    first.zip(last).map_or(0, |(first, last)| last.saturating_sub(*first))
}

impl Soak {
    pub(super) async fn check_growth(&self, since: f64) {
        for (endpoint, member) in self.clients.endpoints.iter().zip(&self.cluster.members) {
            for (index, Resource { name, limit, tolerance }) in RESOURCES.iter().enumerate() {
                let name = format!("{name} of {}", member.name());
                until(&format!("the {name} returns to {limit}"), async || {
                    let value = measure(endpoint, &member.data_dir()).await?[index];
                    require(value <= *limit, value)
                })
                .await;
                let events = self.timeline.events();
                let samples = events.samples.iter().filter(|sample| sample.time >= since);
                let samples = samples.filter(|sample| sample.node == endpoint.number);
                let values: Vec<u64> = samples.map(|sample| sample.values[index]).collect();
                assert!(growth(&values) <= *tolerance, "the {name} keeps growing: {values:?}");
            }
        }
    }

    /// Without clients, the nodes append almost no log entries and print nothing.
    pub(super) async fn check_idle(&self) {
        let positions = async || {
            let mut positions = Vec::new();
            for (node, member) in self.cluster.members[..GATEWAY].iter().enumerate() {
                let is_replica = Service::Replica.nodes().contains(&node);
                let name = if is_replica { "replica_index" } else { "storage_entries_total" };
                let [entries] = metrics(&self.clients.endpoints[node], [name]).await?;
                positions.push((member.name(), entries, member.log()));
            }
            Ok::<_, String>(positions)
        };
        until("the logs of an idle cluster stop growing", async || {
            let started = self.timeline.now();
            let before = positions().await?;
            sleep(IDLE_PERIOD).await;
            for ((name, entries, output), before) in positions().await?.into_iter().zip(before) {
                let (_, earlier_entries, earlier_output) = before;
                let rate = (entries - earlier_entries) as f64 / (self.timeline.now() - started);
                require(rate <= MAX_IDLE_ENTRIES_PER_SECOND, format!("{name}: {rate} entries/s"))?;
                require(
                    output == earlier_output,
                    format!("{name}: {}", &output[earlier_output.len()..]),
                )?;
            }
            Ok(())
        })
        .await;
    }
}

#[test]
fn growth_detects_leak_under_sawtooth() {
    let sawtooth = |leak: u64| (0..90).map(|time| time % 10 + leak * time).collect::<Vec<_>>();
    assert_eq!(growth(&sawtooth(0)), 0);
    assert_eq!(growth(&sawtooth(1)), 22);
}
