//! Tracks the member lists of the log, and passes the newest one to the core and to the roster.
//!
//! **Invariant:** both have a list before the driver handles its next input.

mod changes;

use chassis::problem::chain;
use replication::members::{MemberList, MemberLog};
use replication::{Hash, Index, MemberId};
use tokio::sync::oneshot;

use super::{Driver, Result, RoleChange};
use crate::membership::MemberError;
use crate::store::engine::{DecodedEntry, Engine};
use crate::store::member_list;
use crate::store::tail::Tail;

pub(crate) use changes::{ChangeState, MemberChange};

pub(crate) enum MemberInput {
    /// Logs a change unless the log has it. The sender repeats it until it is committed.
    Change { change: MemberChange, reply: oneshot::Sender<Result<ChangeState, MemberError>> },
    /// Another node has committed this list in this history.
    Learn { list: MemberList, history: Hash },
    /// The learners that could take part in a failover, according to the latest survey.
    Eligible(Vec<MemberId>),
}

pub(super) struct MemberState {
    pub(super) lists: MemberLog,
    /// The list of the manifest, or else the configured one.
    initial: MemberList,
    /// The history of a learned list, until this node has committed an entry of its own.
    learned_in: Option<Hash>,
    eligible: Vec<MemberId>,
}

impl MemberState {
    pub(super) fn load(initial: MemberList, engine: &dyn Engine, tail: &Tail) -> Self {
        let mut lists = MemberLog::new(initial.clone());
        match member_list::read(engine) {
            Ok(stored) => {
                lists.learn(stored.unwrap_or_default());
            }
            Err(error) => {
                tracing::warn!(
                    error = chain(&error),
                    "cannot read the member list; using that of the manifest"
                );
            }
        }
        for entry in tail.between(Index::ZERO, Index(u64::MAX), usize::MAX) {
            if let Some(list) = MemberList::logged_by(&entry.mutations) {
                lists.append(entry.head.index(), list);
            }
        }
        Self { lists, initial, learned_in: None, eligible: Vec::new() }
    }
}

impl Driver {
    pub(super) fn handle_member_input(&mut self, input: MemberInput) {
        match input {
            MemberInput::Change { change, reply } => {
                let _ = reply.send(self.change_members(&change));
            }
            MemberInput::Learn { list, history } => self.learn_members(list, history),
            MemberInput::Eligible(learners) => self.members.eligible = learners,
        }
    }

    /// Adopts the list that an appended entry has, if any.
    pub(super) fn record_members(&mut self, entry: &DecodedEntry) {
        if let Some(list) = MemberList::logged_by(&entry.mutations)
            && self.members.lists.append(entry.head.index(), list)
        {
            self.apply_members();
        }
    }

    pub(super) fn truncate_members(&mut self, last: Index) {
        if self.members.lists.truncate(last) {
            self.apply_members();
        }
    }

    /// Adopts the list of a snapshot that has replaced the log.
    pub(super) fn install_members(&mut self) -> Result<()> {
        self.members.lists.truncate(Index::ZERO);
        self.members.lists.learn(member_list::read(&*self.engine)?.unwrap_or_default());
        self.apply_members();
        Ok(())
    }

    /// Follows the commit index. A list from another history than the committed one is dropped.
    pub(super) fn commit_members(&mut self) {
        if self.members.learned_in.is_some()
            && let Some(history) = self.committed_history()
            && self.members.learned_in.take() != Some(history)
        {
            self.members =
                MemberState::load(self.members.initial.clone(), &*self.engine, &self.tail);
            self.apply_members();
        }
        if self.members.lists.commit(self.core.commit()) {
            self.apply_members();
        }
    }

    fn learn_members(&mut self, list: MemberList, history: Hash) {
        if self.committed_history().or(self.members.learned_in).is_some_and(|own| own != history) {
            return;
        }
        if self.core.is_primary() {
            // Only a successor can have committed it. If that has removed this node, nothing else tells it.
            let newest = self.members.lists.newest();
            if list.version >= newest.version && list != *newest {
                self.roles.changes.push(RoleChange::StepDown);
            }
        } else if self.members.lists.learn(list) {
            self.members.learned_in = Some(history);
            self.apply_members();
        }
    }

    fn committed_history(&self) -> Option<Hash> {
        let first = self.tail.head_at(Index(1)).map(|head| head.hash);
        self.engine.applied().history.or(first).filter(|_| self.core.commit() != Index::ZERO)
    }

    /// Must follow every change of the lists, and the start of an epoch.
    pub(super) fn apply_members(&mut self) {
        if self.members.lists.newest().version > 0 {
            self.element_marker.set_release_0_4();
        }
        self.membership.set_lists(&self.members.lists);
        let roster = self.membership.roster();
        self.features.set_members(roster.contacts().map(|member| member.name.clone()).collect());
        let mut voters = Vec::new();
        let mut learners = Vec::new();
        self.as_primary.replicas.clear();
        for member in roster.members().iter().filter(|member| member.name != self.node) {
            self.as_primary.replicas.insert(member.name.clone(), member.id);
            let ids = if member.is_learner { &mut learners } else { &mut voters };
            ids.push(member.id);
        }
        self.members.eligible.retain(|member| learners.contains(member));
        // With the entry that removes it, a member could be ahead of all others and yet not campaign.
        self.as_primary.streams.retain(|member, stream| {
            let is_listed = voters.contains(member) || learners.contains(member);
            if !is_listed {
                stream.end.cancel();
            }
            is_listed
        });
        if let Some(primary) = self.core.primary() {
            primary.set_members(&voters, &learners);
        }
    }
}
