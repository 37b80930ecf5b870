//! Replaces damaged WAL segments.
//!
//! Unreadable entries are fetched from another member: within one history, a position identifies an
//! entry. If no member supplies them, the log is compacted past them once the engine has them on
//! disk. Readers of that part of the log then need a snapshot, but no write is lost.

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chassis::jobs::Job;
use chassis::problem::chain;
use consensus::Term;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use replication::Index;
use storage::{Entry, Fault, RepairSession, Wal};
use tokio::sync::mpsc;

use crate::blocking;
use crate::driver::Input;
use crate::log::GROUP;
use crate::peer::rpc::{MemberOp, MemberReply, Members};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Payload bytes per reply. A larger entry is sent alone.
const REPLY_BYTES: usize = 512 * 1024;

/// The job `log_repair`.
pub(crate) struct SegmentRepair {
    pub(crate) wal: Wal,
    /// Keeps the log writable after a read has found damage.
    pub(crate) session: RepairSession,
    pub(crate) members: Members,
    pub(crate) inbox: mpsc::Sender<Input>,
}

impl SegmentRepair {
    pub(crate) async fn run(self, job: Job) {
        let mut changes = self.session.changes();
        loop {
            match job.run(self.repair_all()).await {
                Ok(()) if changes.changed().await.is_err() => return,
                Ok(()) => (),
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn repair_all(&self) -> io::Result<()> {
        let mut result = Ok(());
        for fault in self.wal.damaged_segments() {
            result = result.and(self.repair(&fault).await);
        }
        result
    }

    async fn repair(&self, fault: &Fault) -> io::Result<()> {
        let wal = self.wal.clone();
        let segment = fault.clone();
        let mut unreadable =
            blocking::run("check_segment", move || wal.unreadable(&segment)).await?;
        let mut copies = Vec::new();
        // Newest first, because a compaction also removes the older ranges.
        for range in unreadable.remove(&GROUP).unwrap_or_default().into_iter().rev() {
            let (mut next, through) = range.into_inner();
            while next <= through {
                let entries = self.fetch(next, through).await;
                let Some(last) = entries.last() else {
                    let _ = self.inbox.send(Input::UnreadableLog { through }).await;
                    return Err(io::Error::other(format!("no member has entry {next} ({fault})")));
                };
                next = last.index.next();
                copies.extend(entries.into_iter().map(|entry| (GROUP, entry)));
            }
        }
        if self.wal.replace_segment(fault, copies).await {
            Ok(())
        } else {
            Err(io::Error::other(format!("cannot replace the WAL segment ({fault})")))
        }
    }

    /// Returns consecutive entries that start at `from`, from the first member that has any.
    async fn fetch(&self, from: Index, through: Index) -> Vec<Entry> {
        let operation = MemberOp::Entries { from: from.0, through: through.0 };
        let call = |member| self.members.call_while_responsive(member, operation);
        let mut replies: FuturesUnordered<_> = self.members.all().map(call).collect();
        while let Some(reply) = replies.next().await {
            let Ok(MemberReply::Entries(entries)) = reply else { continue };
            let decode = |((epoch, payload), index): ((u64, String), u64)| {
                let term =
                    self.wal.term(GROUP, Index(index)).filter(|term| *term == Term(epoch))?;
                let payload = Bytes::from(STANDARD.decode(payload).ok()?);
                Some(Entry::command(term, Index(index), payload))
            };
            let entries: Vec<_> =
                entries.into_iter().zip(from.0..=through.0).map_while(decode).collect();
            if !entries.is_empty() {
                return entries;
            }
        }
        Vec::new()
    }
}

/// Serves [`MemberOp::Entries`].
pub(crate) async fn serve(wal: Wal, range: RangeInclusive<Index>) -> MemberReply {
    let from = *range.start();
    match blocking::run("read_repair_range", move || {
        wal.try_read_ranges(GROUP, &[range], REPLY_BYTES)
    })
    .await
    {
        Ok(entries) if entries.first().is_some_and(|first| first.index == from) => {
            let encode = |entry: &Entry| (entry.term.0, STANDARD.encode(&entry.payload));
            MemberReply::Entries(entries.iter().map(encode).collect())
        }
        Ok(_) => MemberReply::Entries(Vec::new()),
        Err(error) => MemberReply::Failed { detail: chain(&error) },
    }
}
