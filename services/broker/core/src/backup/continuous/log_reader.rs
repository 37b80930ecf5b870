//! Reads the entries after an archive's cursor from the replicas of one broker.

use std::time::Duration;

use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use futures_util::{StreamExt as _, stream};
use raft_node::{Groups, QueryError};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cursor::LogPosition;
use crate::backup::SourceError;
use crate::backup::format::command_of;
use crate::node::Node;
use crate::retry::{Backoff, Failure, Limit, Retry};
use crate::route::{OpKind, PeerRequest};

/// Time for which one request waits for the leaders of its groups.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent barriers.
const CONCURRENCY: usize = 256;
const BACKOFF: Backoff = Backoff::constant_ms(50);

/// The request for the entries of some groups, in order, until they have `max_bytes`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadLogs {
    pub(super) reads: Vec<LogRead>,
    pub(super) max_bytes: usize,
}

impl PeerRequest for ReadLogs {
    const KIND: OpKind = OpKind::ReadLogs;
    const IDEMPOTENT: bool = true;
    /// One result for each read, up to the one that has reached the limit.
    type Reply = Vec<Result<LogTail, ReadFailure>>;
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct LogRead {
    pub(super) group: GroupId,
    pub(super) after: LogPosition,
    /// The highest index to return.
    pub(super) limit: Index,
    pub(super) completeness: Completeness,
}

/// The condition under which a replica has applied every acknowledged entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Completeness {
    AfterBarrier,
    /// It has already, because it is the most advanced replica of a deleted group.
    Final,
    /// It may never, because it is not a member or has no quorum.
    Partial,
}

/// The entries after a position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LogTail {
    pub(super) payloads: Vec<Bytes>,
    pub(super) last_term: Term,
    /// It includes every entry that was acknowledged before the request.
    pub(super) is_complete: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReadFailure {
    /// The log does not have the archived entry, because a forced recovery has dropped that.
    Diverged,
    Source(SourceError),
}

impl ReadLogs {
    pub(crate) async fn execute(self, node: &Node) -> Vec<Result<LogTail, ReadFailure>> {
        let deadline = Instant::now() + BARRIER_TIMEOUT;
        let groups = node.groups.clone();
        let barriers = stream::iter(self.reads).map(|read| {
            let groups = groups.clone();
            async move { catch_up(&groups, &read, deadline).await.map(|()| read) }
        });
        let reads: Vec<_> = barriers.buffered(CONCURRENCY).collect().await;
        let mut budget = self.max_bytes;
        let read_all = move || {
            let mut results = Vec::new();
            for read in reads {
                if budget == 0 {
                    break;
                }
                let read = read.map_err(|error| ReadFailure::Source(error.into()));
                results.push(read.and_then(|read| read_tail(&groups, &read, &mut budget)));
            }
            results
        };
        // The runtime may be shutting down. The next batch then asks for these groups again.
        runtime::spawn_blocking("read_log_tails", read_all).await.unwrap_or_default()
    }
}

async fn catch_up(groups: &Groups, read: &LogRead, deadline: Instant) -> Result<(), QueryError> {
    if read.completeness != Completeness::AfterBarrier {
        return Ok(());
    }
    let classify =
        |error: &QueryError| Failure::transient_if(matches!(error, QueryError::NotLeader { .. }));
    let barrier =
        Retry::new(BACKOFF, Limit::Never).run(|| groups.try_barrier(read.group), classify);
    let outcome = tokio::time::timeout_at(deadline, barrier).await;
    outcome.unwrap_or(Err(QueryError::NotLeader { leader: None }))
}

/// Reads one group, and subtracts the size of its payloads from `budget`. Blocks on the disk.
fn read_tail(groups: &Groups, read: &LogRead, budget: &mut usize) -> Result<LogTail, ReadFailure> {
    let LogRead { group, after, limit, completeness } = *read;
    let no_replica = || ReadFailure::Source(SourceError::no_replica());
    let applied = groups.applied_index(group).ok_or_else(no_replica)?;
    let term = groups.wal().term(group, after.index);
    if applied < after.index || term.is_some_and(|term| !after.has_term(term)) {
        return Err(ReadFailure::Diverged);
    }
    let end = applied.min(limit);
    let mut tail = LogTail { payloads: Vec::new(), last_term: after.term, is_complete: false };
    let mut last = after.index;
    while last < end && *budget > 0 {
        let entries = groups.read_applied(group, last, *budget);
        let entries =
            entries.map_err(|error| ReadFailure::Source(SourceError::unreadable(error)))?;
        if entries.is_empty() {
            // The next survey finds the gap, and selects another replica.
            return if tail.payloads.is_empty() { Err(no_replica()) } else { Ok(tail) };
        }
        for entry in entries.into_iter().take_while(|entry| entry.index <= end) {
            last = entry.index;
            tail.last_term = entry.term;
            let payload = command_of(entry);
            *budget = budget.saturating_sub(payload.len());
            tail.payloads.push(payload);
        }
    }
    tail.is_complete = last >= end && completeness != Completeness::Partial;
    Ok(tail)
}
