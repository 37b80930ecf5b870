//! Takes a base backup, and commits it as a new set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use archive::lag::Omissions;
use archive::{BaseRequest, Checkpoint, Frame, Start};
use tokio_util::sync::CancellationToken;

use super::chunk_writer::{ChunkWriter, is_worth_reusing};
use super::lineage::{Admission, Relation};
use super::metrics::Metrics;
use super::source::{Received, Response, ServiceError, Source, out_of_order};
use super::takeover::TakeoverGuard;
use crate::format::{Manifest, Point, Segment, Writer, layout};
use crate::lease::Lease;
use crate::repository::{Manifests, Repository};
use crate::storage::{Creation, is_full};
use crate::{clock, retention};

/// The download of a base is logged after each multiple of this size.
const PROGRESS_BYTES: usize = 256 << 20;

/// One attempt to take a base.
pub(super) struct BaseJob {
    pub(super) repository: Repository,
    pub(super) source: Arc<dyn Source>,
    pub(super) metrics: Metrics,
    pub(super) admission: Admission,
    pub(super) guard: TakeoverGuard,
    /// The value of `--changes-every`.
    pub(super) interval_ms: u64,
    pub(super) reason: String,
    pub(super) omissions: Omissions,
    /// The newest set that the archiver knew when it decided on this base.
    pub(super) newest_set: Option<u64>,
    pub(super) now_ms: u64,
    pub(super) stop: CancellationToken,
}

/// The reusable parts that the archive has, by name.
type StoredParts = BTreeMap<String, Segment>;

impl BaseJob {
    /// Returns once the archive has a newer set, which may be that of another archiver.
    #[tracing::instrument(name = "archive.base", skip_all)]
    pub(super) async fn run(self) -> Result<()> {
        let manifests = self.repository.manifests().await?;
        if manifests.newest_set != self.newest_set {
            return Ok(());
        }
        let set = self.next_set(&manifests).await?;
        let newest = manifests.readable.last().map(|manifest| &manifest.header);
        let mut stored_parts = self.stored_parts(newest).await?;
        let history = newest.map(|newest| newest.history.clone()).unwrap_or_default();
        let mut request = BaseRequest::new(history, stored_parts.keys().cloned().collect());
        request.accepts_lag = true;
        request.omissions = self.omissions.clone();
        let body = self.source.post(archive::BASE_ROUTE, archive::encode(&request)).await?;
        let mut response = Response::new(body);
        let (start, encoded_start) = response.start().await?;
        let relation = self.guard.admit(&start, &manifests, self.admission, self.now_ms).await?;
        if relation != Relation::Same {
            stored_parts.clear();
        }
        let reason = self.reason(relation);
        tracing::info!(set, cluster = start.history, reason, "taking a base backup");

        let upload = layout::random_id();
        let reused_uploads = stored_parts.values().map(|segment| segment.upload.as_str());
        let folders: BTreeSet<_> =
            reused_uploads.chain([upload.as_str()]).map(layout::upload_folder).collect();
        let lease = Lease::acquire(&self.repository, folders).await?;
        let transfer = async {
            let counter = self.metrics.base_bytes.clone();
            let mut writer =
                ChunkWriter::new(self.repository.clone(), start.history.clone(), upload, counter);
            writer.start_part(None).await?;
            writer.write(&encoded_start).await?;
            let checkpoint = copy_parts(response, &mut writer, &stored_parts).await?;
            let segments = writer.finish().await?;
            // The archive's cluster may have come back during the transfer.
            self.guard.admit(&start, &manifests, self.admission, self.now_ms).await?;
            let manifest = self.manifest(set, start, &checkpoint, reason, segments).await;
            // Retention has deleted the chunks if the lease expired while this process was paused.
            self.repository.check_base_exists(&manifest).await?;
            anyhow::Ok((manifest, checkpoint))
        };
        let outcome = self.stop.run_until_cancelled(Box::pin(transfer)).await;
        match outcome.context("the archiver is stopping").flatten() {
            Ok((manifest, checkpoint)) => self.commit(&manifest, checkpoint, lease).await,
            Err(error) => {
                self.abandon(lease).await;
                Err(error)
            }
        }
    }

    /// Returns the number of the new set. It also skips the changes of a deleted manifest.
    async fn next_set(&self, manifests: &Manifests) -> Result<u64> {
        let folders = self.repository.storage().folders(layout::CHANGES).await?;
        let numbers = folders.iter().filter_map(|name| layout::SET_FOLDER.parse(name));
        Ok(numbers.chain(manifests.newest_set).max().map_or(1, |newest| newest + 1))
    }

    /// Returns the reusable parts of the newest base whose chunks still exist.
    async fn stored_parts(&self, newest: Option<&Manifest>) -> Result<StoredParts> {
        let mut parts = StoredParts::new();
        let Some(manifest) = newest else { return Ok(parts) };
        let chunks = self.repository.stored_chunks(manifest.uploads()).await?;
        for (position, segment) in manifest.segments.iter().enumerate() {
            if let Some(name) = &segment.reusable_part
                && is_worth_reusing(position, segment)
                && chunks.check(segment).is_ok()
            {
                parts.insert(name.clone(), segment.clone());
            }
        }
        Ok(parts)
    }

    fn reason(&self, relation: Relation) -> String {
        match relation {
            Relation::First => "the archive was empty".to_owned(),
            Relation::Same => self.reason.clone(),
            Relation::Restored => "a restored cluster continued the archive".to_owned(),
            Relation::Unrelated => "another cluster continued the archive".to_owned(),
        }
    }

    async fn manifest(
        &self,
        set: u64,
        start: Start,
        checkpoint: &Checkpoint,
        reason: String,
        segments: Vec<Segment>,
    ) -> Manifest {
        let origin = self.source.origin(&start).await;
        let writer =
            Some(Writer { origin, interval_ms: self.interval_ms, written_ms: self.now_ms });
        let Start { service, history, ancestors, .. } = start;
        let point = Point {
            time_ms: checkpoint.time_ms,
            position: checkpoint.position.clone(),
            lag: checkpoint.lag.clone(),
        };
        let created_ms = self.now_ms;
        Manifest { set, service, history, ancestors, point, created_ms, reason, segments, writer }
    }

    async fn commit(
        &self,
        manifest: &Manifest,
        checkpoint: Checkpoint,
        lease: Lease,
    ) -> Result<()> {
        let file = manifest.encode(checkpoint);
        let path = layout::manifest(manifest.set);
        match self.repository.storage().create(&path, file.content).await {
            Ok(Creation::Created) => lease.release().await,
            // The manifest may still appear, so the lease stays until it expires.
            Err(error) if !is_full(&error) => return Err(error),
            outcome => {
                self.abandon(lease).await;
                return outcome.map(drop);
            }
        }
        self.metrics.bases.inc();
        let time = clock::format_time(manifest.point.time_ms);
        tracing::info!(
            set = manifest.set,
            time,
            bytes = manifest.stored_bytes(),
            "stored a base backup"
        );
        Ok(())
    }

    /// Deletes the chunks that no manifest names, so that repeated failures do not fill the storage.
    async fn abandon(&self, lease: Lease) {
        lease.release().await;
        if let Err(error) = retention::remove_orphans(&self.repository, clock::now_ms()).await {
            tracing::warn!(error = format!("{error:#}"), "cannot delete an incomplete base backup");
        }
    }
}

/// Stores the frames after `Start`, and returns the base's checkpoint.
async fn copy_parts(
    mut response: Response,
    writer: &mut ChunkWriter,
    stored_parts: &StoredParts,
) -> Result<Checkpoint> {
    let mut is_in_part = false;
    let mut received_bytes = 0;
    loop {
        let Received { frame, encoded } = response.next().await?;
        match frame {
            Frame::Part { name, is_reusable } => {
                is_in_part = true;
                writer.start_part(is_reusable.then_some(name)).await?;
                writer.write(&encoded).await?;
            }
            Frame::Data(data) if is_in_part => {
                drop(data);
                writer.write(&encoded).await?;
            }
            Frame::Reused { name } => {
                is_in_part = false;
                let unknown =
                    || ServiceError::Failed(format!("the archive lacks the part {name:?}"));
                writer.add_segment(stored_parts.get(&name).ok_or_else(unknown)?.clone()).await?;
            }
            Frame::Checkpoint(checkpoint) => {
                writer.start_part(None).await?;
                writer.write(&encoded).await?;
                writer.write(&response.end().await?).await?;
                return Ok(checkpoint);
            }
            _ => return Err(out_of_order().into()),
        }
        let logged_steps = received_bytes / PROGRESS_BYTES;
        received_bytes += encoded.len();
        if received_bytes / PROGRESS_BYTES > logged_steps {
            tracing::info!(received_mib = received_bytes >> 20, "a base backup is in progress");
        }
    }
}
