//! The steps of a proposal, as timed events of a span at the compact level of detail.
//!
//! The entries of a batch are appended, synced and committed together. The driver therefore takes each
//! time once per batch, in [`BatchTimes`], and each proposer writes the events into its own span.
//!
//! | Event | From | Until |
//! | --- | --- | --- |
//! | `raft.queue` | the proposal | its batch is appended or forwarded |
//! | `raft.forward` | the forward | the leader has replied with the entry's position |
//! | `fsync` | the append | the entry is durable on the leader |
//! | `replicate` | the append | a follower has acknowledged the entry |
//! | `raft.commit` | the append, or the leader's reply | the entry is committed, or applied on a follower |
//! | `raft.apply` | the commit | the proposer has the result |

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use consensus::{GroupId, Index, NodeId, Term};
use mutex::Mutex;
use telemetry::trace::{Timeline, Value};

/// The times of one batch on the leader.
#[derive(Debug)]
pub(crate) struct BatchTimes {
    pub(crate) group: GroupId,
    pub(crate) term: Term,
    pub(crate) appended: Instant,
    leader: NodeId,
    progress: Mutex<Progress>,
}

#[derive(Debug)]
struct Progress {
    /// In the order of their names.
    members: Vec<MemberProgress>,
    committed: Option<Instant>,
}

#[derive(Debug)]
struct MemberProgress {
    node: NodeId,
    name: String,
    durable: Option<Instant>,
}

impl BatchTimes {
    /// Starts the times of a batch that `leader` has appended now. `members` have their names.
    pub(crate) fn new(
        group: GroupId,
        term: Term,
        leader: NodeId,
        members: impl Iterator<Item = (NodeId, String)>,
    ) -> Self {
        let mut members: Vec<_> =
            members.map(|(node, name)| MemberProgress { node, name, durable: None }).collect();
        members.sort_unstable_by(|first, second| first.name.cmp(&second.name));
        let progress = Mutex::new(Progress { members, committed: None });
        Self { group, term, appended: now(), leader, progress }
    }

    pub(crate) fn note_durable(&self, node: NodeId) {
        let mut progress = self.progress.lock();
        if let Some(member) = progress.members.iter_mut().find(|member| member.node == node) {
            member.durable.get_or_insert_with(now);
        }
    }

    pub(crate) fn note_committed(&self) {
        self.progress.lock().committed = Some(now());
    }

    /// The members that have not acknowledged the batch, separated by commas.
    pub(crate) fn unacknowledged(&self) -> String {
        self.progress.lock().names(|member| member.durable.is_none())
    }

    /// Writes the steps of the entry at `index` until `ended`. Returns the time of its commit, if known.
    pub(crate) fn write_steps(
        &self,
        timeline: &Timeline,
        index: Index,
        outcome: EntryOutcome,
        ended: Instant,
    ) -> Option<Instant> {
        let progress = self.progress.lock();
        for member in &progress.members {
            let Some(durable) = member.durable else { continue };
            if member.node == self.leader {
                timeline.step("fsync", self.appended..durable, &[]);
            } else {
                let follower = [("quartet.follower", Value::from(&member.name))];
                timeline.step("replicate", self.appended..durable, &follower);
            }
        }
        let commit = self.appended..progress.committed.unwrap_or(ended);
        let position = [
            ("quartet.group", self.group.0.into()),
            ("quartet.term", self.term.0.into()),
            ("quartet.index", index.0.into()),
        ];
        timeline.step("raft.commit", commit, &position);
        let is_committed = outcome == EntryOutcome::Committed || progress.committed.is_some();
        if progress.members.len() > 1 {
            progress.list_members(timeline, is_committed);
        }
        progress.committed
    }
}

impl Progress {
    fn names(&self, is_listed: impl Fn(&MemberProgress) -> bool) -> String {
        let listed = self.members.iter().filter(|member| is_listed(member));
        listed.map(|member| member.name.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Sets the attributes that the `append` span has at the full level.
    fn list_members(&self, timeline: &Timeline, is_committed: bool) {
        let acknowledged = self.names(|member| member.durable.is_some());
        timeline.annotate("quartet.replication.acknowledged", acknowledged);
        let others = self.names(|member| member.durable.is_none());
        if others.is_empty() {
            return;
        }
        if is_committed {
            timeline.annotate("quartet.replication.pending", others);
        } else {
            timeline.annotate("quartet.replication.missing", others);
        }
    }
}

/// The fate of one entry, which can commit before the rest of its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryOutcome {
    Committed,
    Unknown,
}

/// The driver's handling of a proposal.
#[derive(Debug)]
pub(crate) enum Dispatch {
    Appended { batch: Arc<BatchTimes>, index: Index },
    Forwarded { sent: Instant, leader: String, reply: OnceLock<LeaderReply> },
}

/// The position that the leader has given a forwarded proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderReply {
    received: Instant,
    group: GroupId,
    index: Index,
}

impl Dispatch {
    pub(crate) fn note_leader_reply(&self, group: GroupId, index: Index) {
        if let Self::Forwarded { reply, .. } = self {
            reply.get_or_init(|| LeaderReply { received: now(), group, index });
        }
    }
}

/// Lets the proposer see the dispatch also if it is cancelled before the result arrives.
pub(crate) type DispatchSlot = Arc<OnceLock<Dispatch>>;

/// The proposer's side. Dropping it writes the steps that the proposal has reached.
#[derive(Debug)]
pub(crate) struct ProposalSteps {
    timeline: Timeline,
    proposed: Instant,
    pub(crate) dispatch: DispatchSlot,
    pub(crate) outcome: EntryOutcome,
}

impl ProposalSteps {
    /// Returns `None` unless the current span is recorded at the compact level.
    pub(crate) fn start(proposed: Instant) -> Option<Box<Self>> {
        let timeline = Timeline::current()?;
        let dispatch = DispatchSlot::default();
        Some(Box::new(Self { timeline, proposed, dispatch, outcome: EntryOutcome::Unknown }))
    }
}

impl Drop for ProposalSteps {
    fn drop(&mut self) {
        let timeline = &self.timeline;
        let ended = now();
        match self.dispatch.get() {
            None => timeline.step("raft.queue", self.proposed..ended, &[]),
            Some(Dispatch::Appended { batch, index }) => {
                timeline.step("raft.queue", self.proposed..batch.appended, &[]);
                if let Some(committed) = batch.write_steps(timeline, *index, self.outcome, ended) {
                    timeline.step("raft.apply", committed..ended, &[]);
                }
            }
            Some(Dispatch::Forwarded { sent, leader, reply }) => {
                timeline.step("raft.queue", self.proposed..*sent, &[]);
                let replied = reply.get().map_or(ended, |reply| reply.received);
                timeline.step("raft.forward", *sent..replied, &[("quartet.leader", leader.into())]);
                if let Some(LeaderReply { group, index, .. }) = reply.get() {
                    let position =
                        [("quartet.group", group.0.into()), ("quartet.index", index.0.into())];
                    timeline.step("raft.commit", replied..ended, &position);
                }
            }
        }
    }
}

pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
