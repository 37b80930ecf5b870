//! Detects a watch that has silently stopped delivering events.
//!
//! An idle watch looks the same as one whose server is partitioned or frozen, or whose
//! connection drops packets. `hasleader` covers only the first case, and only on servers that
//! implement it. The watchdog therefore sends a linearizable read to the watch's endpoint every
//! [`PROBE_INTERVAL`]. If the store's revision has advanced, a second read checks whether the
//! watched range has changed, in which case the stream must deliver an event before the next probe.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use api::problem::Code;

use super::{Etcd, Header, RangeRequest, RangeResponse, WatchRequest};
use crate::{Error, Outcome};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Time in which an endpoint must respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Progress of a watch stream, written by its reader.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Revision of the newest event.
    pub(super) revision: AtomicI64,
    /// Number of body chunks. A large event can take longer than a probe interval to arrive.
    pub(super) chunks: AtomicU64,
}

/// State of the watched range at one revision.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Baseline {
    /// Cluster id and revision; zero if unknown.
    pub(super) header: Header,
    /// Number of keys. A change reveals deletions.
    pub(super) count: Option<i64>,
}

pub(super) struct Watchdog {
    pub(super) etcd: Etcd,
    pub(super) endpoint: usize,
    pub(super) request: WatchRequest,
    pub(super) baseline: Baseline,
    pub(super) progress: Arc<Progress>,
}

impl Watchdog {
    /// Runs until the watch is stale. Then it moves the client to the next endpoint and returns
    /// the reason.
    pub(super) async fn run(mut self) -> Error {
        // The range is known to have changed after this revision.
        let mut changed_after: Option<i64> = None;
        let reason = loop {
            let chunks = self.progress.chunks.load(Relaxed);
            tokio::time::sleep(PROBE_INTERVAL).await;
            let delivered = self.progress.revision.load(Relaxed);
            changed_after = changed_after.filter(|revision| delivered <= *revision);
            if changed_after.is_some() && self.progress.chunks.load(Relaxed) == chunks {
                break "the watched keys changed, but no event arrived".to_owned();
            }
            let revision = self.baseline.header.revision;
            match self.probe().await {
                Ok(true) => changed_after = Some(revision),
                Ok(false) => (),
                Err(reason) => break reason,
            }
        };
        self.etcd.failover().abandon(self.endpoint);
        let url = self.etcd.failover().url(self.endpoint);
        let detail = format!("the watch on {url} is stale: {reason}");
        Error::local(Code::Unavailable, Outcome::NotDone, detail)
    }

    /// Advances the baseline. Returns true if the watched range has changed since the last one.
    async fn probe(&mut self) -> Result<bool, String> {
        let Baseline { header: previous, count } = self.baseline;
        let header = self.read(&self.request.first_key().count_only()).await?.header;
        if previous.cluster_id != 0 {
            if header.cluster_id != previous.cluster_id || header.revision < previous.revision {
                return Err("the coordinator was restored or replaced".to_owned());
            }
        } else if header.revision < previous.revision {
            // The watch starts at a future revision.
            return Ok(false);
        }
        if header.revision == previous.revision && count.is_some() {
            return Ok(false);
        }
        let newer = self.request.range().keys_only().limit(1).modified_after(previous.revision);
        let range = self.read(&newer).await?;
        self.baseline = Baseline { header: range.header, count: Some(range.count) };
        let has_put = range.kvs.iter().any(|kv| kv.mod_revision > previous.revision);
        let has_delete = count.is_some_and(|count| range.count < count);
        Ok(previous.revision > 0 && (has_put || has_delete))
    }

    async fn read(&self, request: &RangeRequest) -> Result<RangeResponse, String> {
        let read = self.etcd.range_at(self.endpoint, request);
        match tokio::time::timeout(PROBE_TIMEOUT, read).await {
            Ok(result) => result.map_err(|error| format!("a linearizable read failed: {error}")),
            Err(_) => Err(format!("a linearizable read timed out after {PROBE_TIMEOUT:?}")),
        }
    }
}
