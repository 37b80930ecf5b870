//! Streams a planned backup to the client.

use std::time::Duration;

use api::broker::BackupSummary;
use bytes::Bytes;
use consensus::{GroupId, NodeId};
use erased::boxed;
use futures_util::{Stream, stream};
use messaging::catalog::{CATALOG, Kind};
use messaging::export::Export;
use runtime::Spawn as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use super::format::{self, Record};
use super::plan::{Freshness, Origin, Plan};
use super::source::{SourceReply, Step};
use super::{BackupError, Backups, SourceError};
use crate::storage::capture::Capturable as _;
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

/// Chunks that wait for the client.
pub(super) const QUEUED_CHUNKS: usize = 2;
/// A download that makes no progress for this long is aborted, because it holds disk space.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for which the source of a group may be unreachable. It is shorter than a session's lifetime.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(45);

/// A backup whose content is fixed.
pub struct Download {
    pub summary: BackupSummary,
    /// `None` marks the regular end.
    chunks: mpsc::Receiver<Option<Bytes>>,
}

/// The error that aborts the response body, so that no client mistakes it for a complete backup.
#[derive(Debug, thiserror::Error)]
#[error("the backup was aborted")]
pub struct Aborted;

impl Download {
    pub fn into_stream(self) -> impl Stream<Item = Result<Bytes, Aborted>> + Send {
        body_stream(self.chunks)
    }
}

/// Streams the chunks up to `None`, and fails if the sender is dropped before that.
pub(super) fn body_stream(
    chunks: mpsc::Receiver<Option<Bytes>>,
) -> impl Stream<Item = Result<Bytes, Aborted>> + Send {
    stream::try_unfold(chunks, |mut chunks| async {
        let chunk = chunks.recv().await.ok_or(Aborted)?;
        Ok(chunk.map(|chunk| (chunk, chunks)))
    })
}

impl Backups {
    /// Captures the whole cluster, and starts to encode it in a background task.
    #[boxed]
    pub async fn back_up(&self, freshness: Freshness) -> Result<Download, BackupError> {
        let permit = self.sessions.admit_download()?;
        let plan =
            self.node.draining.run_until_cancelled(Box::pin(Plan::new(self, freshness))).await;
        let plan = plan.ok_or(BackupError::Draining)??;
        let summary = summary(&plan);
        let header = format::header(&summary);
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS);
        let draining = self.node.draining.clone();
        self.node.tasks.spawn_for_request("write_backup", async move {
            let _permit = permit;
            let writer = Writer { plan: &plan, sender, hash: Sha256::new() };
            let written = draining.run_until_cancelled(writer.write(header)).await;
            match written.unwrap_or(Err(BackupError::Draining)) {
                Ok(()) => tracing::info!(stale = plan.is_stale, "backup completed"),
                Err(error) => tracing::warn!(%error, "backup aborted"),
            }
        });
        Ok(Download { summary, chunks })
    }
}

fn summary(plan: &Plan) -> BackupSummary {
    let groups = plan.catalog.groups().iter();
    let missing = groups.filter(|(id, _)| plan.origins[id] == Origin::Missing);
    let now_ms = plan.lease.backups().node.now_ms();
    let skew = plan.lease.backups().node.skew();
    BackupSummary {
        taken_ms: skew.to_wall(now_ms),
        clock_skew_ms: skew.ms(),
        topics: crate::directory::user_topic_count(&plan.catalog),
        queues: plan.catalog.queues().len(),
        stale: plan.is_stale,
        missing: missing.map(|(_, placement)| placement.kind.to_string()).collect(),
    }
}

struct Writer<'a> {
    plan: &'a Plan,
    sender: mpsc::Sender<Option<Bytes>>,
    hash: Sha256,
}

impl Writer<'_> {
    async fn write(mut self, header: Vec<u8>) -> Result<(), BackupError> {
        let plan = self.plan;
        self.append(header.into()).await?;
        self.append_state(CATALOG, plan.catalog.export()).await?;
        let ids: Vec<GroupId> = plan.catalog.groups().keys().copied().collect();
        for id in ids {
            let kind = &plan.catalog.groups()[&id].kind;
            match plan.origins[&id] {
                Origin::Capture { node, .. } | Origin::Log(node) => {
                    self.append_group(node, id, kind).await?;
                }
                Origin::Missing | Origin::Deleted => self.append_state(id, empty(kind)).await?,
            }
        }
        let mut end = Vec::new();
        Record::End.write(&mut end).expect("writing to a Vec cannot fail");
        self.append(end.into()).await?;
        self.send(Some(Bytes::copy_from_slice(&self.hash.clone().finalize()))).await?;
        self.send(None).await
    }

    async fn append_group(
        &mut self,
        node: NodeId,
        id: GroupId,
        kind: &Kind,
    ) -> Result<(), BackupError> {
        let failed = |cause| BackupError::Group { group: kind.to_string(), cause };
        for number in 0.. {
            let reply = self.plan.lease.call(&[node], id, Step::Read(number), READ_TIMEOUT).await;
            let (_node, reply) = reply.map_err(failed)?;
            match reply {
                SourceReply::Chunk(chunk) if chunk.is_empty() => break,
                SourceReply::Chunk(chunk) => self.append(chunk).await?,
                _ => return Err(failed(SourceError::Lost)),
            }
        }
        Ok(())
    }

    /// Appends a group that has no log entries.
    async fn append_state(&mut self, id: GroupId, export: Export) -> Result<(), BackupError> {
        let mut records = Vec::new();
        format::write_group(&mut records, id, export, self.plan.lease.backups().node.groups.wal())
            .expect("writing a state without entries to a Vec cannot fail");
        self.append(records.into()).await
    }

    async fn append(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        self.hash.update(&bytes);
        self.send(Some(bytes)).await
    }

    async fn send(&self, chunk: Option<Bytes>) -> Result<(), BackupError> {
        self.sender.send_timeout(chunk, STALL_TIMEOUT).await.map_err(|_| BackupError::ClientGone)
    }
}

fn empty(kind: &Kind) -> Export {
    match kind {
        Kind::Partition { .. } => PartitionMachine::default().into_export(),
        Kind::Queue { .. } => QueueMachine::default().into_export(),
        Kind::Streams { .. } => StreamsMachine::default().into_export(),
    }
}
