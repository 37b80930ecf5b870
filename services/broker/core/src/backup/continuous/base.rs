//! Captures and streams a base backup.
//!
//! The groups are captured at different times. The base therefore ends with the changes up to a time
//! after the last capture, which is the first to which it can be restored.

use std::collections::{BTreeMap, BTreeSet};

use archive::lag::Omissions;
use archive::{BaseRequest, Checkpoint, Frame, Start};
use bytes::Bytes;
use chassis::operation_span::OperationSpan;
use chassis::problem::Problem;
use consensus::{GroupId, NodeId, Term};
use erased::boxed;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use messaging::catalog::{CATALOG, Catalog};
use runtime::Spawn as _;
use telemetry::trace::Span;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cursor::{Cursor, LogPosition};
use super::exact_state::{PartName, write_state};
use super::sources::SourceSelector;
use super::{ArchiveError, FORMAT_VERSION, Record, finish_span};
use crate::backup::download::{Aborted, QUEUED_CHUNKS, READ_TIMEOUT, STALL_TIMEOUT, body_stream};
use crate::backup::lease::Lease;
use crate::backup::plan::{CONCURRENCY, GROUP_TIMEOUT};
use crate::backup::sessions::RENEW_INTERVAL;
use crate::backup::source::{SourceReply, Step};
use crate::backup::{BackupError, Backups, SourceError};
use crate::retry::{Backoff, Failure, Limit, Retry};
use crate::storage::state_machine::CatalogMachine;

/// Delay after a batch that an unavailable group has held back.
const BACKOFF: Backoff = Backoff::constant_ms(100);

/// A base whose groups are captured.
struct Base {
    start: Start,
    lease: Lease,
    catalog: Catalog,
    /// The broker that has the capture of each group. Groups that were deleted meanwhile are absent.
    origins: BTreeMap<GroupId, NodeId>,
    /// The unavailable groups that the base lacks.
    omitted: Vec<GroupId>,
    cursor: Cursor,
    /// No capture has an entry with a later Unix time.
    captured_ms: u64,
}

struct CapturedGroup {
    node: NodeId,
    position: LogPosition,
}

impl Backups {
    /// Captures the whole cluster, and starts to encode its frames in a background task.
    #[boxed]
    pub async fn archive_base(
        &self,
        request: BaseRequest,
    ) -> Result<BoxStream<'static, Result<Bytes, Aborted>>, Problem> {
        let permit = self.sessions.admit_download()?;
        let draining = self.node.draining.clone();
        let span = OperationSpan::child(|| Span::internal("capture base"));
        let capture = draining.run_until_cancelled(Box::pin(self.capture_base(request)));
        let base = span.instrument(capture).await.unwrap_or(Err(BackupError::Draining.into()));
        let base = finish_span(span, base)?;
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS);
        self.node.tasks.spawn_for_request("write_base_backup", async move {
            let _permit = permit;
            let written = draining.run_until_cancelled(Box::pin(base.write(Output(sender)))).await;
            match written.unwrap_or(Err(BackupError::Draining.into())) {
                Ok(()) => tracing::info!("base backup completed"),
                Err(error) => tracing::warn!(%error, "base backup aborted"),
            }
        });
        Ok(body_stream(chunks).boxed())
    }

    async fn capture_base(&self, request: BaseRequest) -> Result<Base, ArchiveError> {
        let start = self.start_frame().await?;
        let mut stored_parts: BTreeMap<GroupId, Vec<PartName>> = BTreeMap::new();
        if request.history == start.history {
            for part in request.stored_parts.iter().filter_map(|name| PartName::parse(name)) {
                stored_parts.entry(part.group).or_default().push(part);
            }
        }
        // Every log is pinned before the first capture, so that it continues after that.
        let mut cursor = Cursor { accepts_lag: request.accepts_lag, ..Cursor::new() };
        let surveys = self.survey(&self.node.local_catalog().await?, &cursor).await;
        cursor.head.time_ms = self.wall_ms();
        cursor.newest_ms = cursor.head.time_ms;

        self.node.catalog.barrier().await?;
        let read_catalog = |machine: &mut CatalogMachine, index| (machine.state.clone(), index);
        let (catalog, index) = self.node.catalog.at_applied(read_catalog).await?;
        let term = self.node.groups.wal().term(CATALOG, index).unwrap_or(Term(0));
        cursor.groups.insert(CATALOG, LogPosition::new(index, term));
        cursor.next_group = catalog.next_group();

        let lease = Lease::new(self);
        let optional = optional_groups(&request.omissions, &catalog);
        let selector = SourceSelector::new(self.node.id(), &catalog, &surveys);
        let mut ids: Vec<GroupId> = catalog.groups().keys().copied().collect();
        let mut omitted: Vec<GroupId> = ids
            .extract_if(.., |id| {
                optional.contains(&*id) && selector.lacks_quorum(&catalog.groups()[&*id])
            })
            .collect();
        let mut origins = BTreeMap::new();
        let captures = stream::iter(ids).map(|id| {
            let stored_parts = stored_parts.remove(&id).unwrap_or_default();
            let capture = capture_group(&lease, &catalog, id, stored_parts);
            async move { (id, capture.await) }
        });
        let mut captures = captures.buffer_unordered(CONCURRENCY);
        while let Some((id, captured)) = captures.next().await {
            match captured {
                Ok(Some(CapturedGroup { node, position })) => {
                    origins.insert(id, node);
                    cursor.groups.insert(id, position);
                }
                Ok(None) => {}
                Err(_) if optional.contains(&id) => omitted.push(id),
                Err(error) => return Err(error),
            }
        }
        drop(captures);
        if omitted.is_empty()
            && let Err(error) = self.await_commit_markers().await
            && request.omissions == Omissions::None
        {
            return Err(error);
        }
        // Every group starts at the time of the pin.
        cursor.advance_time(&BTreeSet::new());
        let captured_ms = self.wall_ms().max(cursor.head.time_ms + 1);
        Ok(Base { start, lease, catalog, origins, omitted, cursor, captured_ms })
    }

    /// Waits until the captured commits of Kafka transactions have their markers. A restore knows only the
    /// participants of later ones.
    async fn await_commit_markers(&self) -> Result<(), ArchiveError> {
        let hold = Box::pin(self.transactions.hold_commits()).await;
        hold.map(drop).map_err(|error| ArchiveError::Group {
            group: "the Kafka transactions".to_owned(),
            cause: SourceError::Unavailable(error.to_string()),
        })
    }
}

/// Returns the groups that the base may lack.
fn optional_groups(omissions: &Omissions, catalog: &Catalog) -> BTreeSet<GroupId> {
    match omissions {
        Omissions::Any => catalog.groups().keys().copied().collect(),
        Omissions::AsAt(cursor) => {
            let groups = Cursor::decode(cursor).into_iter().flat_map(|cursor| cursor.groups);
            groups.filter(|(_, position)| position.is_omitted()).map(|(id, _)| id).collect()
        }
        _ => BTreeSet::new(),
    }
}

/// Returns `None` if the group has been deleted since the catalog was read.
async fn capture_group(
    lease: &Lease,
    catalog: &Catalog,
    id: GroupId,
    stored_parts: Vec<PartName>,
) -> Result<Option<CapturedGroup>, ArchiveError> {
    let placement = &catalog.groups()[&id];
    let replicas = lease.backups().replicas(placement);
    let opened = tokio::select! {
        opened = lease.call(&replicas, id, Step::OpenExact(stored_parts), GROUP_TIMEOUT) => opened,
        () = lease.backups().deleted(catalog, id) => return Ok(None),
    };
    let failed = |cause| ArchiveError::Group { group: placement.kind.to_string(), cause };
    let (node, SourceReply::OpenedExact { term, index }) = opened.map_err(failed)? else {
        return Err(failed(SourceError::Lost));
    };
    Ok(Some(CapturedGroup { node, position: LogPosition::new(index, term) }))
}

impl Base {
    async fn write(self, output: Output) -> Result<(), ArchiveError> {
        tokio::select! {
            written = self.write_groups(&output) => written?,
            never = self.renew_pins() => match never {},
        }
        let checkpoint = self.write_changes(&output).await?;
        output.send_frame(&Frame::Checkpoint(checkpoint)).await?;
        output.send_frame(&Frame::End).await?;
        output.send(None).await
    }

    async fn renew_pins(&self) -> std::convert::Infallible {
        loop {
            self.lease.backups().survey(&self.catalog, &self.cursor).await;
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    }

    async fn write_groups(&self, output: &Output) -> Result<(), ArchiveError> {
        output.send_frame(&Frame::Start(self.start.clone())).await?;
        output.send_frame(&Frame::Part { name: "header".to_owned(), is_reusable: false }).await?;
        let header = Record::Base { version: FORMAT_VERSION, time_ms: self.captured_ms };
        output.send(Some(header.frame())).await?;

        let mut frames = Vec::new();
        let snapshot = self.catalog.snapshot()();
        let encode = Box::new(move |file: &mut dyn std::io::Write| file.write_all(&snapshot));
        write_state(&mut frames, CATALOG, self.cursor.groups[&CATALOG].index, encode)
            .expect("writing to a Vec cannot fail");
        output.send(Some(frames.into())).await?;
        for (id, node) in &self.origins {
            self.write_group(output, *id, *node).await?;
        }
        Ok(())
    }

    async fn write_group(
        &self,
        output: &Output,
        id: GroupId,
        node: NodeId,
    ) -> Result<(), ArchiveError> {
        let group = || self.catalog.groups()[&id].kind.to_string();
        let failed = |cause| ArchiveError::Group { group: group(), cause };
        for number in 0.. {
            let reply = self.lease.call(&[node], id, Step::Read(number), READ_TIMEOUT).await;
            let (_node, reply) = reply.map_err(failed)?;
            match reply {
                SourceReply::Chunk(chunk) if chunk.is_empty() => break,
                SourceReply::Chunk(chunk) => output.send(Some(chunk)).await?,
                _ => return Err(failed(SourceError::Lost)),
            }
        }
        Ok(())
    }

    /// Returns the checkpoint at the end of the base.
    async fn write_changes(&self, output: &Output) -> Result<Checkpoint, ArchiveError> {
        output.send_frame(&Frame::Part { name: "changes".to_owned(), is_reusable: false }).await?;
        let mut cursor = self.cursor.clone();
        let mut catalog = self.catalog.clone();
        let new_retry = || Retry::new(BACKOFF, Limit::Deadline(Instant::now() + READ_TIMEOUT));
        let mut retry = new_retry();
        while cursor.head.time_ms < self.captured_ms {
            let batch = self.lease.backups().next_batch(cursor).await?;
            cursor = batch.cursor;
            catalog = batch.catalog;
            for frame in batch.data {
                output.send(Some(frame)).await?;
            }
            match batch.unavailable {
                Some(error) => tokio::time::sleep(retry.next(error, Failure::Transient)?).await,
                None => retry = new_retry(),
            }
        }
        let omitted = LogPosition { through_ms: cursor.head.time_ms, ..LogPosition::OMITTED };
        cursor.groups.extend(self.omitted.iter().map(|id| (*id, omitted)));
        Ok(cursor.checkpoint(&catalog))
    }
}

/// The body of the response. `None` marks its regular end.
struct Output(mpsc::Sender<Option<Bytes>>);

impl Output {
    async fn send_frame(&self, frame: &Frame) -> Result<(), ArchiveError> {
        self.send(Some(archive::encode(frame))).await
    }

    async fn send(&self, chunk: Option<Bytes>) -> Result<(), ArchiveError> {
        let sent = self.0.send_timeout(chunk, STALL_TIMEOUT).await;
        sent.map_err(|_| BackupError::ClientGone.into())
    }
}
