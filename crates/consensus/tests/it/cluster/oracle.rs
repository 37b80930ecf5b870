//! The oracle: checks Raft's safety properties after every step.
//!
//! It records the global history that nodes may forget: each term's leader, every vote and every
//! committed entry. To stay cheap, it checks only what a step changed.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use consensus::{
    AppendOutcome, Effect, Entry, HardState, Index, Message, NodeId, NodeSet, Persist, Raft,
    RoleName, SnapshotMeta, Term, VoteReply,
};
use sim::{Check, ensure};

use super::state_machine::content;
use super::{Store, is_quorum};

/// The identity of an entry. It must be the same in every log that has its index and term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct EntryIdentity {
    term: Term,
    content: u64,
    /// The term of the preceding entry.
    previous: Term,
}

/// A node's state at its previous check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ObservedNode {
    term: Term,
    commit: Index,
    is_leader: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Oracle {
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// For each index, starting at 1: every entry that was ever in a log.
    entries: Arc<Vec<Vec<EntryIdentity>>>,
    /// For each index, starting at 1: the term of the committed entry.
    committed: Vec<Term>,
    /// For each index, starting at 1: the term in which a leader committed it.
    committed_in: Vec<Term>,
    /// For each index, starting at 1: the state machine's hash after applying it.
    states: Vec<u64>,
    observed: BTreeMap<NodeId, ObservedNode>,
    /// The lowest index from which a new read may be served.
    read_floor: Index,
}

/// Hashes only the state that affects future checks. `observed` is derived from the nodes.
impl Hash for Oracle {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.leaders, &self.votes, &self.entries).hash(hasher);
        (&self.committed, &self.committed_in, &self.states, self.read_floor).hash(hasher);
    }
}

impl Oracle {
    /// Creates an oracle for which the bootstrap entry `first` is already committed.
    pub(crate) fn new(first: &Entry) -> Self {
        let mut oracle = Self::default();
        oracle.check_log_matching(first, Term(0)).expect("the first entry contradicts nothing");
        oracle.committed.push(first.term);
        oracle.committed_in.push(first.term);
        oracle
    }

    /// Returns the highest index that is known to be committed.
    pub(crate) fn committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Returns the number of terms that had a leader.
    pub(crate) fn terms(&self) -> usize {
        self.leaders.len()
    }

    /// Checks an effect before it is executed.
    pub(crate) fn check_effect(&mut self, store: &Store, raft: &Raft, effect: &Effect) -> Check {
        match effect {
            Effect::Persist(persist) => self.check_persist(store, raft, persist),
            Effect::Send { message, .. } => self.check_send(store, effect, message),
            Effect::Install { snapshot, .. } => self.check_snapshot(store, snapshot),
            Effect::Commit { through } => self.check_commit(store, *through),
            Effect::Poison { reason } => Err(format!("{} is poisoned: {reason}", store.id)),
            _ => Ok(()),
        }
    }

    fn check_persist(&mut self, store: &Store, raft: &Raft, persist: &Persist) -> Check {
        let id = store.id;
        if let Some(from) = persist.truncate_from {
            ensure!(store.commit < from, "{id} drops {from}, which it knows to be committed");
            self.check_truncation(store, from)?;
        }
        let Some(first) = persist.entries.first() else { return Ok(()) };
        let before = Index(first.index.0 - 1);
        let Some(mut previous) = raft.term_at(before) else {
            // Legal only when a snapshot has replaced the log in the same step.
            ensure!(before < raft.status().base, "{id} appends {} to nothing", first.index);
            return Ok(());
        };
        for entry in &persist.entries {
            self.check_log_matching(entry, previous)?;
            previous = entry.term;
        }
        Ok(())
    }

    /// No node may truncate a committed entry.
    fn check_truncation(&self, store: &Store, from: Index) -> Check {
        let last = store.disk.last().min(self.committed());
        for index in from.0..=last.0 {
            let committed = self.committed[index as usize - 1];
            let lost = store.disk.term(Index(index)) == Some(committed);
            ensure!(!lost, "{} drops {index}, which is committed", store.id);
        }
        Ok(())
    }

    /// Records a renewal. The node has lost its vote of `term`, and must not vote in it again.
    pub(crate) fn renewed(&mut self, id: NodeId, term: Term) {
        self.votes.insert((id, term), id);
    }

    /// Checks that a node votes once per term, across restarts (§5.1, §5.2). Called after each disk
    /// write, because only a durable vote counts.
    pub(crate) fn check_durable(&mut self, store: &Store) -> Check {
        let id = store.id;
        let HardState { term, voted_for, .. } = store.disk.hard_state;
        let Some(voted_for) = voted_for else {
            let earlier = self.votes.get(&(id, term));
            ensure!(earlier.is_none(), "{id} forgets its vote of term {term}");
            return Ok(());
        };
        let first = *self.votes.entry((id, term)).or_insert(voted_for);
        ensure!(first == voted_for, "{id} voted for {first} and {voted_for} in term {term}");
        Ok(())
    }

    /// Log Matching (§5.3): index and term identify an entry and all entries before it.
    fn check_log_matching(&mut self, entry: &Entry, previous: Term) -> Check {
        let at = entry.index.0 as usize - 1;
        let identity = EntryIdentity { term: entry.term, content: content(entry), previous };
        let recorded = self.entries.get(at).map_or(&[][..], |recorded| recorded);
        match recorded.iter().find(|recorded| recorded.term == entry.term) {
            None => {
                let entries = Arc::make_mut(&mut self.entries);
                entries.resize(entries.len().max(at + 1), Vec::new());
                entries[at].push(identity);
                entries[at].sort_unstable_by_key(|recorded| recorded.term);
            }
            Some(recorded) => ensure!(
                *recorded == identity,
                "two entries at index {} of term {}: {recorded:?}, {identity:?}",
                entry.index,
                entry.term
            ),
        }
        Ok(())
    }

    /// No message may depend on state that is not durable yet.
    fn check_send(&self, store: &Store, effect: &Effect, message: &Message) -> Check {
        let Effect::Send { to, .. } = effect else { return Ok(()) };
        let id = store.id;
        let durable = store.disk.hard_state;
        let is_vote_durable = |term: Term, to: NodeId| {
            term < durable.term || term == durable.term && durable.voted_for == Some(to)
        };
        match message {
            Message::Vote(vote) if !vote.pre => {
                ensure!(
                    is_vote_durable(vote.term, id),
                    "{id} campaigns in {} too early",
                    vote.term
                );
            }
            Message::VoteReply(VoteReply { term, pre: false, granted: true }) => {
                ensure!(
                    is_vote_durable(*term, *to),
                    "{id} votes for {to} in {term} before it is durable"
                );
            }
            Message::AppendReply(reply) => {
                let AppendOutcome::Matched(matched) = reply.outcome else { return Ok(()) };
                let last = store.disk.last();
                ensure!(matched <= last, "{id} confirms {matched}; durable are {last}");
            }
            Message::Append(append) => {
                let leader = self.leaders.get(&append.term);
                ensure!(leader == Some(&id), "{id} appends in {}, which it never led", append.term);
            }
            _ => {}
        }
        Ok(())
    }

    /// An installed snapshot must be committed, and newer than the node's commit index.
    fn check_snapshot(&self, store: &Store, snapshot: &SnapshotMeta) -> Check {
        let SnapshotMeta { index, term, .. } = snapshot;
        let committed = self.committed.get(index.0 as usize - 1);
        ensure!(committed == Some(term), "{} installs {index}, not committed", store.id);
        ensure!(store.commit < *index, "{} installs {index}, older than its commit", store.id);
        Ok(())
    }

    /// A node may apply only entries that are committed and locally durable.
    fn check_commit(&self, store: &Store, through: Index) -> Check {
        let id = store.id;
        ensure!(through <= self.committed(), "{id} commits {through}, which no leader committed");
        let last = store.disk.last();
        ensure!(through <= last, "{id} commits {through}; durable are {last}");
        let term = self.committed[through.0 as usize - 1];
        ensure!(store.disk.has(through, term), "{id} commits another entry at {through}");
        Ok(())
    }

    /// Resets the observation of a node, when the explorer has reached this history by another
    /// path.
    pub(crate) fn observe(&mut self, id: NodeId, raft: &Raft) {
        let HardState { term, commit, .. } = raft.hard_state();
        let is_leader = raft.role() == RoleName::Leader;
        self.observed.insert(id, ObservedNode { term, commit, is_leader });
    }

    /// Checks a node after a step, before its effects are executed.
    pub(crate) fn check_node<'a>(
        &mut self,
        store: &Store,
        raft: &Raft,
        others: impl Iterator<Item = &'a Store> + Clone,
    ) -> Check {
        let id = store.id;
        let HardState { term, commit, .. } = raft.hard_state();
        let is_leader = raft.role() == RoleName::Leader;
        let before =
            self.observed.insert(id, ObservedNode { term, commit, is_leader }).unwrap_or_default();
        ensure!(before.term <= term, "{id} went back from term {} to {term}", before.term);
        ensure!(before.commit <= commit, "{id} went back from {} to {commit}", before.commit);
        if is_leader && (!before.is_leader || before.term < term) {
            self.check_new_leader(id, raft, term)?;
        }
        if self.committed() < commit {
            // A removed leader steps down in the step that commits its removal.
            let is_allowed = is_leader || before.is_leader;
            ensure!(is_allowed, "{id} knows that {commit} is committed before any leader");
            self.check_new_commit(raft, store, commit, others)?;
        } else if before.commit < commit {
            let expected = self.committed[commit.0 as usize - 1];
            let actual = raft.term_at(commit);
            ensure!(actual == Some(expected), "{id} commits {commit} of {actual:?}, {expected}");
        }
        ensure!(
            store.disk.base <= store.machine.applied,
            "{id} has compacted {} and applied {}",
            store.disk.base,
            store.machine.applied
        );
        Ok(())
    }

    /// Election Safety (§5.2) and Leader Completeness (§5.4): a leader has every entry committed in
    /// an earlier term. A delayed vote may still elect a leader of an older term, which cannot
    /// commit anything.
    fn check_new_leader(&mut self, id: NodeId, raft: &Raft, term: Term) -> Check {
        let first = *self.leaders.entry(term).or_insert(id);
        ensure!(first == id, "{first} and {id} both led term {term}");
        let earlier = self.committed_in.iter().rposition(|by| *by <= term);
        let last = Index(earlier.map_or(0, |at| at as u64 + 1));
        if last == Index::ZERO {
            return Ok(());
        }
        let has = raft.term_at(last);
        let expected = self.committed[last.0 as usize - 1];
        ensure!(
            has == Some(expected) || last < raft.status().base,
            "{id} leads term {term} with {has:?} at {last}, where {expected} is committed"
        );
        Ok(())
    }

    /// The commit rule (§5.3, §5.4.2): the entry is durable on a quorum and has the leader's term.
    fn check_new_commit<'a>(
        &mut self,
        raft: &Raft,
        store: &Store,
        commit: Index,
        others: impl Iterator<Item = &'a Store> + Clone,
    ) -> Check {
        for index in self.committed().next().0..=commit.0 {
            let Some(term) = raft.term_at(Index(index)) else {
                return Err(format!("{} commits {index}, which it does not have", store.id));
            };
            self.committed.push(term);
            self.committed_in.push(raft.hard_state().term);
        }
        let id = store.id;
        let term = raft.hard_state().term;
        let last = *self.committed.last().expect("an entry was just committed");
        ensure!(last == term, "{id} commits {commit} of term {last} in term {term}");
        let holders: NodeSet =
            others.filter(|other| other.disk.had(commit, last)).map(|other| other.id).collect();
        let membership = &store.membership;
        ensure!(
            is_quorum(membership, &holders),
            "{id} commits {commit}, durable only on {holders:?}"
        );
        Ok(())
    }

    /// State Machine Safety (§5.4.3): all nodes apply the same entries.
    pub(crate) fn check_applied(&mut self, store: &Store) -> Check {
        let index = store.machine.applied.0 as usize;
        let hash = store.machine.hash;
        if self.states.len() < index {
            // A zero marks an index that no node has applied yet.
            self.states.resize(index, 0);
        }
        let first = &mut self.states[index - 1];
        if *first == 0 {
            *first = hash;
        }
        ensure!(*first == hash, "{} applied something else at {index}", store.id);
        Ok(())
    }

    /// Records that a client saw `index` applied, so all later reads must reflect it.
    pub(crate) fn acknowledge(&mut self, index: Index) {
        self.read_floor = self.read_floor.max(index);
    }

    /// Returns the lowest index from which a read that starts now may be served.
    pub(crate) fn read_floor(&self) -> Index {
        self.read_floor
    }

    /// Checks a read that started at `floor` and is served at `index`.
    pub(crate) fn check_read(&mut self, id: NodeId, floor: Index, index: Index) -> Check {
        ensure!(floor <= index, "{id} serves a read from {index}; it has to see {floor}");
        ensure!(index <= self.committed(), "{id} serves a read from {index}, not committed");
        self.acknowledge(index);
        Ok(())
    }

    /// Checks a node that has restarted from its disk.
    pub(crate) fn check_start(&mut self, store: &Store, raft: &Raft) -> Check {
        let id = store.id;
        let HardState { term, commit, .. } = raft.hard_state();
        ensure!(commit <= store.disk.last(), "{id} starts with {commit} beyond its log");
        ensure!(commit <= self.committed(), "{id} starts with {commit}, not committed");
        ensure!(store.disk.hard_state.term <= term, "{id} starts in an old term");
        self.observed.insert(id, ObservedNode { term, commit, is_leader: false });
        Ok(())
    }

    /// The membership in effect must be the newest one in the log (§6). Skipped while writes are
    /// pending.
    pub(crate) fn check_membership(&self, store: &Store) -> Check {
        if !store.disk.pending.is_empty() {
            return Ok(());
        }
        let newest = store.disk.memberships().pop();
        let newest = newest.map(|(_, membership)| membership).unwrap_or_default();
        ensure!(
            newest == store.membership,
            "{} follows {:?}, not {newest:?}",
            store.id,
            store.membership
        );
        Ok(())
    }
}
