//! The faults of one node, and what the service must do while they last.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::Method;
use tokio::time::{sleep, timeout};

use super::Soak;
use super::clients::{COMPACTED_TOPIC, bulk_request};
use super::deployment::{Service, sync_delay_file};
use super::http::{fails_with, readiness, require, text, until};
use super::resources::metrics;
use crate::nemesis;
use crate::network::Link;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Pause,
    HungDisk,
    SlowDisk,
    FullDisk,
    /// The node cannot send to its peers, or cannot receive from them.
    OneWayCut,
    /// The links between the node and its peers have little bandwidth.
    SlowLink,
    /// A bit flips in the log of a running node.
    BitRot,
    /// A bit flips in the log of a node that has crashed.
    FlippedBit,
    ShortenedFile,
    /// The node returns far behind, and its copy outlasts several snapshots.
    LongCopy,
    RollingRestart,
    Restore,
    ForcedRecovery,
}

pub(super) const FAULTS: [(&str, Fault); 14] = [
    ("kill", Fault::Kill),
    ("pause", Fault::Pause),
    ("hung-disk", Fault::HungDisk),
    ("slow-disk", Fault::SlowDisk),
    ("full-disk", Fault::FullDisk),
    ("one-way-cut", Fault::OneWayCut),
    ("slow-link", Fault::SlowLink),
    ("bit-rot", Fault::BitRot),
    ("flipped-bit", Fault::FlippedBit),
    ("shortened-file", Fault::ShortenedFile),
    ("long-copy", Fault::LongCopy),
    ("rolling-restart", Fault::RollingRestart),
    ("restore", Fault::Restore),
    ("forced-recovery", Fault::ForcedRecovery),
];

pub(super) const SLOW_SYNC_MS: u32 = 300;
const SLOW_LINK_KBIT_PER_SECOND: u32 = 10_000;
/// The writes of a burst, which occupies a slow link for 10 s.
const BURST_WRITES: usize = 16;
const BURST_VALUE_BYTES: usize = 800_000;
/// The unit in which two copies of a segment are compared.
const BLOCK_BYTES: usize = 4096;

impl Soak {
    /// Injects a fault and removes it again. Does not wait for `node` to recover.
    pub(super) async fn inject(&mut self, fault: Fault, service: Service, node: usize) {
        match fault {
            Fault::Kill => self.survive(nemesis::Fault::Kill(vec![node]), service, node).await,
            Fault::Pause => self.survive(nemesis::Fault::Pause(node), service, node).await,
            Fault::OneWayCut => {
                let is_inbound = self.rng.chance(1, 2);
                let links = service.peers_of(node).map(|peer| {
                    if is_inbound {
                        Link { from: peer, to: node }
                    } else {
                        Link { from: node, to: peer }
                    }
                });
                let cut = || links.for_each(|link| self.cluster.network.cut(link));
                self.require_withdrawal(service, node, cut).await;
                self.await_progress_beside(service, node).await;
                self.cluster.network.heal();
            }
            Fault::HungDisk => {
                self.require_withdrawal(service, node, || self.delay_syncs(node, u32::MAX)).await;
                self.await_progress_beside(service, node).await;
                self.delay_syncs(node, 0);
            }
            Fault::SlowDisk => self.slow_disk(service, node).await,
            Fault::SlowLink => self.slow_link(service, node).await,
            Fault::FullDisk => self.fill_disk(service, node).await,
            Fault::BitRot => self.rot(node).await,
            Fault::FlippedBit | Fault::ShortenedFile => self.damage(fault, service, node).await,
            Fault::LongCopy => self.long_copy(service, node).await,
            Fault::RollingRestart => {
                for node in service.nodes() {
                    self.await_redundancy(service).await;
                    assert!(self.cluster.members[node].terminate().await.success());
                    self.await_progress_beside(service, node).await;
                    self.cluster.spawn(node);
                }
            }
            Fault::Restore | Fault::ForcedRecovery => self.recover(fault, service, node).await,
        }
    }

    async fn survive(&mut self, fault: nemesis::Fault, service: Service, node: usize) {
        fault.inject(&mut self.cluster).await;
        sleep(Duration::from_millis(self.rng.range(0..8000))).await;
        self.await_progress_beside(service, node).await;
        fault.heal(&mut self.cluster).await;
    }

    pub(super) fn delay_syncs(&self, node: usize, milliseconds: u32) {
        let file = sync_delay_file(&self.cluster.members[node]);
        fs::write(file, milliseconds.to_string()).expect("the delay file is written");
    }

    /// After `inject`, the other nodes must serve, and `node` must fail readiness and end its streams.
    async fn require_withdrawal(&self, service: Service, node: usize, inject: impl FnOnce()) {
        let endpoint = &self.clients.endpoints[node];
        let path = match service {
            Service::Replica => "/v1/changes?prefix=replica/".to_owned(),
            Service::Coordinator => "/v1/watch?prefix=coordinator/".to_owned(),
            Service::Broker => format!("{COMPACTED_TOPIC}/messages"),
        };
        let mut stream = until("a stream opens", async || {
            let request = endpoint.request(Method::GET, &path).timeout(Duration::from_secs(3600));
            let response = request.header("accept", "text/event-stream").send().await;
            response
                .and_then(|response| response.error_for_status())
                .map_err(|error| error.to_string())
        })
        .await;
        inject();
        self.await_writes(service, service.peers_of(node)).await;
        until("the faulty node is not ready", async || fails_with(endpoint, "/readyz", 503).await)
            .await;
        until("the faulty node ends its streams", async || {
            let end = async { while let Ok(Some(_)) = stream.chunk().await {} };
            require(timeout(Duration::from_secs(1), end).await.is_ok(), &path)
        })
        .await;
    }

    /// A slow node stays ready for longer than the detection of a hung disk takes.
    async fn slow_disk(&mut self, service: Service, node: usize) {
        self.delay_syncs(node, SLOW_SYNC_MS);
        for _ in 0..24 {
            // These writes fill a memtable, whose flush blocks the engine's reads for several syncs.
            let write = async {
                if service == Service::Replica {
                    let request = bulk_request(service, &self.clients.endpoints[node]);
                    let _ = text(request.body(vec![0; 1 << 20])).await;
                }
            };
            tokio::join!(sleep(Duration::from_millis(500)), write);
            readiness(&self.clients.endpoints[node]).await.expect("a slow node stays ready");
        }
        self.await_writes(service, service.nodes()).await;
        self.await_progress_beside(service, node).await;
        self.delay_syncs(node, 0);
    }

    /// The usual load takes half of the link, so the node catches up after a burst only if its peers
    /// send few bytes twice.
    async fn slow_link(&mut self, service: Service, node: usize) {
        let peers: Vec<usize> = service.peers_of(node).collect();
        self.cluster.network.throttle(node, &peers, SLOW_LINK_KBIT_PER_SECOND);
        let endpoint = &self.clients.endpoints[peers[0]];
        let body = self.rng.bytes(BURST_VALUE_BYTES);
        for _ in 0..BURST_WRITES {
            let write = async || text(bulk_request(service, endpoint).body(body.clone())).await;
            until("a write of the burst succeeds", write).await;
        }
        self.await_progress_beside(service, node).await;
        self.await_redundancy(service).await;
        self.await_writes(service, service.nodes()).await;
        self.cluster.network.unthrottle(node);
    }

    async fn fill_disk(&mut self, service: Service, node: usize) {
        let endpoint = &self.clients.endpoints[node];
        let body = self.rng.bytes(1 << 20);
        // Segments are preallocated, so a node notices a full disk only after many more writes.
        until("a node with a full disk is not ready", async || {
            for _ in 0..8 {
                self.cluster.disk(node).fill();
                if text(bulk_request(service, endpoint).body(body.clone())).await.is_err() {
                    break;
                }
            }
            fails_with(endpoint, "/readyz", 503).await
        })
        .await;
        self.await_progress_beside(service, node).await;
        self.cluster.disk(node).clear();
    }

    /// Returns the segment that `node` appends to, and an offset below which it holds log data.
    ///
    /// A recycled segment has stale bytes after its last batch, where a flipped bit is no damage.
    /// The last block that changes between two reads therefore marks the end of the log data.
    async fn active_segment(&self, node: usize) -> (PathBuf, usize) {
        let data_dir = self.cluster.members[node].data_dir();
        until("the node appends to a segment", async || {
            let modified = |segment: &PathBuf| {
                fs::metadata(segment).and_then(|metadata| metadata.modified()).ok()
            };
            let segment = e2e::segments(&data_dir).into_iter().max_by_key(modified);
            let segment = segment.ok_or("the node has no segment")?;
            let read = || fs::read(&segment).map_err(|error| error.to_string());
            let before = read()?;
            sleep(Duration::from_millis(500)).await;
            let after = read()?;
            let mut blocks = before.chunks(BLOCK_BYTES).zip(after.chunks(BLOCK_BYTES));
            let changed = blocks.rposition(|(old, new)| old != new).filter(|block| *block > 0);
            Ok((segment, changed.ok_or("the segment is unchanged")? * BLOCK_BYTES))
        })
        .await
    }

    /// Flips a bit in the log data, which reaches at least to `end`, and returns its offset.
    fn flip_bit(&mut self, segment: &Path, end: usize) -> usize {
        let offset = e2e::flip(segment, |written| self.rng.index(end.min(written)));
        println!("  byte {offset} of {}", segment.display());
        offset
    }

    async fn rot(&mut self, node: usize) {
        let endpoint = self.clients.endpoints[node].clone();
        let found = async || metrics(&endpoint, ["storage_damage_found_total"]).await;
        let before = until("the node reports its scrub", found).await;
        let (mut segment, mut end) = self.active_segment(node).await;
        self.flip_bit(&segment, end);
        until("the scrub finds the damage", async || {
            let is_trimmed = !segment.exists();
            let is_found = found().await? > before;
            if is_trimmed && !is_found {
                (segment, end) = self.active_segment(node).await;
                self.flip_bit(&segment, end);
            }
            require(is_found, segment.display())
        })
        .await;
        until("the damaged segment is replaced", async || require(!segment.exists(), "it exists"))
            .await;
    }

    /// Damages the log of `node` while a peer lags, so that one intact copy of the latest writes
    /// remains. The node with that copy starts last.
    async fn damage(&mut self, fault: Fault, service: Service, node: usize) {
        let peers: Vec<usize> = service.peers_of(node).collect();
        let lagging = peers[0];
        let intact = peers[1];
        let has_lagging_peer = fault == Fault::ShortenedFile;
        if has_lagging_peer {
            self.cluster.members[lagging].kill().await;
            self.await_writes(service, service.peers_of(lagging)).await;
        }
        let (segment, end) = self.active_segment(node).await;
        if has_lagging_peer {
            self.cluster.members[intact].kill().await;
        }
        self.cluster.members[node].kill().await;
        let offset = self.flip_bit(&segment, end);
        if has_lagging_peer {
            let file = File::options().write(true).open(segment);
            file.and_then(|file| file.set_len(offset as u64)).expect("the segment is shortened");
            self.cluster.spawn(lagging);
        }
        self.cluster.spawn(node);
        if has_lagging_peer {
            // Long enough for the two nodes to elect a leader, which they must not do.
            sleep(Duration::from_secs(5)).await;
            self.cluster.spawn(intact);
        }
    }
}
