//! Message reduction: finds messages that can no longer have an effect, or that are equivalent to
//! simpler ones.
//!
//! A message may arrive at any later time, so its classification must hold in every future state.
//! It relies on monotonic facts only: the recipient's durable term (its in-memory term if no
//! crashes remain), a leader's progress for each follower, and the remaining budget.

use consensus::{
    Append, AppendOutcome, AppendReply, Entry, Index, Message, NodeId, RoleName, Term, Vote,
    VoteReply,
};

use super::state::{Budget, InFlight, Node};

/// The kinds of events that the budget still allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Remaining {
    campaigns: bool,
    crashes: bool,
}

impl Remaining {
    pub(super) fn of(budget: &Budget) -> Self {
        Self { campaigns: budget.timeouts > 0, crashes: budget.crashes > 0 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Relevance {
    Relevant,
    /// Delivering the message has no effect.
    Irrelevant,
    /// This simpler message has the same effect, now and later.
    EquivalentTo(Message),
}

impl InFlight {
    pub(super) fn relevance(&self, receiver: &Node, left: Remaining) -> Relevance {
        let Node { raft, store, .. } = receiver;
        let hard_state = if left.crashes { store.disk.hard_state } else { raft.hard_state() };
        let term = hard_state.term;
        let role = raft.role();
        let is_candidate = role == RoleName::Candidate;
        let dead_if = |is_dead| if is_dead { Relevance::Irrelevant } else { Relevance::Relevant };
        match self.message.as_ref() {
            // A node campaigns at most once per term.
            Message::VoteReply(VoteReply { pre: false, term: of, .. }) => {
                dead_if(*of < term || *of == term && !is_candidate)
            }
            // A pre-vote requests the term after the candidate's own.
            Message::VoteReply(reply) if reply.granted => {
                dead_if(reply.term <= term || !left.campaigns && !is_candidate)
            }
            Message::VoteReply(reply) => {
                dead_if(!left.campaigns && !is_candidate && reply.term <= term)
            }
            // Only a node that campaigned in a term can lead it.
            Message::AppendReply(AppendReply { term: of, .. }) if *of <= term => {
                if *of == term && (is_candidate || role == RoleName::Leader) {
                    self.reply_relevance(receiver)
                } else {
                    Relevance::Irrelevant
                }
            }
            Message::ConfirmReply(confirm) => {
                let may_lead = is_candidate || role == RoleName::Leader;
                dead_if(confirm.term < term || confirm.term == term && !may_lead)
            }
            Message::TimeoutNow(_) | Message::StepDown(_) => dead_if(self.message.term() < term),
            message if message.term() < term => stale_relevance(message),
            Message::Append(append) if !left.crashes => append_relevance(append, receiver),
            _ => Relevance::Relevant,
        }
    }

    /// Classifies an append reply to a current or possible leader of its term. A follower's
    /// progress only grows while the leader lasts, and afterwards the reply is irrelevant.
    fn reply_relevance(&self, receiver: &Node) -> Relevance {
        let Message::AppendReply(reply) = self.message.as_ref() else { return Relevance::Relevant };
        let from = NodeId(self.from as u64 + 1);
        let Some((matched, commit)) = receiver.raft.known_of(from) else {
            return Relevance::Relevant;
        };
        let is_redundant = match reply.outcome {
            // The reply reports a snapshot installation, which delays the leader's next offer.
            AppendOutcome::Matched(Index::ZERO) if reply.commit > Index::ZERO => false,
            // The entries are already committed, but the reply still marks the follower as active.
            AppendOutcome::Matched(index) => index <= matched && index <= commit,
            // No probe or in-flight append lies below the match index.
            AppendOutcome::Rejected { prev_index, .. } => prev_index < matched,
        };
        if commit < reply.commit || !is_redundant {
            return Relevance::Relevant;
        }
        let outcome = match reply.outcome {
            AppendOutcome::Matched(_) => AppendOutcome::Matched(Index::ZERO),
            AppendOutcome::Rejected { .. } => AppendOutcome::Rejected {
                prev_index: Index::ZERO,
                hint_index: Index::ZERO,
                hint_term: Term(0),
            },
        };
        let commit = Index::ZERO;
        Relevance::EquivalentTo(Message::AppendReply(AppendReply {
            term: reply.term,
            outcome,
            commit,
        }))
    }
}

/// Classifies a request from an older term, whose rejection depends on few of its fields.
fn stale_relevance(message: &Message) -> Relevance {
    let append = |prev_index| {
        let term = Term(0);
        let prev_term = Term(0);
        let commit = Index::ZERO;
        Relevance::EquivalentTo(Message::Append(Append {
            term,
            prev_index,
            prev_term,
            commit,
            entries: vec![],
        }))
    };
    match message {
        Message::Append(stale) => append(stale.prev_index),
        Message::Snapshot(stale) => append(stale.snapshot.index),
        Message::Vote(Vote { pre, .. }) => {
            let term = Term(0);
            let last_index = Index::ZERO;
            let last_term = Term(0);
            let pre = *pre;
            let transfer = false;
            Relevance::EquivalentTo(Message::Vote(Vote {
                term,
                last_index,
                last_term,
                pre,
                transfer,
            }))
        }
        _ => Relevance::Relevant,
    }
}

/// Classifies an append whose entries are all committed and durable at the recipient. Only three
/// things matter: it announces a leader, it requires an immediate reply if it has no entries, and
/// its `prev_index` appears in the rejection once it is stale.
fn append_relevance(append: &Append, receiver: &Node) -> Relevance {
    let status = receiver.raft.status();
    let last = Index(append.prev_index.0 + append.entries.len() as u64);
    let is_known = last.max(append.commit) <= status.commit.min(status.durable);
    let is_equal =
        |entry: &Entry| receiver.raft.term_at(entry.index).is_none_or(|term| term == entry.term);
    if !is_known || status.term < append.term || !append.entries.iter().all(is_equal) {
        return Relevance::Relevant;
    }
    let mut simplified = Append { commit: Index::ZERO, ..append.clone() };
    simplified.entries.truncate(1);
    Relevance::EquivalentTo(Message::Append(simplified))
}
