//! The primary's changes of the member list: an operator's requests, promotions and new addresses.

use chassis::config::is_local_only_url;
use replication::members::{ListedMember, MemberList};
use replication::{Index, Primary};

use crate::config::{Member, check_base_url};
use crate::data_dir::list as quote;
use crate::driver::Driver;
use crate::driver::core::Core;
use crate::membership::{MemberError, to_listed};

/// Maximum number of voters and learners after an addition. Every node surveys all of them.
const MEMBERS_MAX: usize = 32;
/// Maximum size of a new member's name and URLs together. Requests between members carry the list.
const MEMBER_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub(crate) enum MemberChange {
    /// Adds a learner.
    Add(Member),
    Remove(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeState {
    Logged,
    Committed,
}

impl Driver {
    pub(super) fn change_members(
        &mut self,
        change: &MemberChange,
    ) -> Result<ChangeState, MemberError> {
        if self.core.primary().is_none_or(|primary| primary.fenced_by().is_some()) {
            return Err(MemberError::NotPrimary);
        }
        let current = self.list_with_moves();
        let (name, next) = match change {
            MemberChange::Add(member) => {
                (&member.name, with_learner(&current, member, self.next_index())?)
            }
            MemberChange::Remove(name) if *name == self.node => {
                return Err(MemberError::IsPrimary(name.clone()));
            }
            MemberChange::Remove(name) => (name, current.find(name).map(|_| current.without(name))),
        };
        if let Some(next) = next {
            self.check_releases(&next, name)?;
            self.log_members(&next)?;
            tracing::info!(?change, version = next.version, "logged a change of the members");
            return Ok(ChangeState::Logged);
        }
        let committed = self.members.lists.committed();
        let is_committed = committed.find(name).is_some() == current.find(name).is_some();
        Ok(if is_committed { ChangeState::Committed } else { ChangeState::Logged })
    }

    /// Promotes a learner that has caught up, or logs the new addresses of members.
    pub(in crate::driver) fn maintain_members(&mut self) {
        let roster = self.membership.roster();
        let Some(primary) = self.core.primary().filter(|_| roster.is_logged()) else { return };
        let caught_up = primary.end_catch_up_round();
        let current = self.list_with_moves();
        if let Some(learner) = caught_up.iter().find(|id| self.members.eligible.contains(id))
            && let Some(next) = current.with_promoted(roster.name(*learner))
            && self.log_members(&next).is_ok()
        {
            tracing::info!(member = roster.name(*learner), "promoted a learner to a voter");
        } else if current != *self.members.lists.newest() {
            // The next round tries again.
            let _ = self.log_members(&current.into_next());
        }
    }

    /// Returns the newest list, with the addresses at which the members have been found.
    fn list_with_moves(&self) -> MemberList {
        let roster = self.membership.roster();
        let mut list = self.members.lists.newest().clone();
        for member in &mut list.members {
            if let Some(moved) = roster.addresses().moves.get(&member.name) {
                member.url.clone_from(&moved.url);
                member.peer_url.clone_from(&moved.peer_url);
                member.since = self.next_index();
            }
        }
        list
    }

    fn next_index(&self) -> Index {
        self.newest_position().index.next()
    }

    /// A release before 0.4.0 would go on counting quorums by its configured list. The first list also
    /// sets the marker that excludes followers with a release before 0.3.0.
    fn check_releases(&self, next: &MemberList, changed: &str) -> Result<(), MemberError> {
        if next.version > 1 {
            return Ok(());
        }
        let mut outdated = self.features.outdated_nodes();
        for (name, level) in self.features.member_levels() {
            if !level.supports_member_list() && !outdated.contains(&name) {
                outdated.push(name);
            }
        }
        outdated.retain(|name| name != changed);
        if outdated.is_empty() {
            return Ok(());
        }
        Err(MemberError::Conflict(format!(
            "cannot change the members: {} last ran a release before 0.4.0; upgrade or remove these \
             nodes first",
            quote(&outdated)
        )))
    }

    /// Neither a full tail nor a full disk prevents a change, which may be the remedy for them.
    fn log_members(&mut self, next: &MemberList) -> Result<(), MemberError> {
        let is_idle = self.may_log_maintenance() && !self.is_submitting_parts();
        let Core::Primary(primary) = &self.core else { return Err(MemberError::NotPrimary) };
        if !is_idle || !self.members.lists.may_change(primary) {
            return Err(MemberError::Busy);
        }
        self.check_majority(primary, next)?;
        let position = self.append_command(next.command()).map_err(|_| MemberError::Busy)?;
        self.as_primary.shrinking.push(position);
        Ok(())
    }

    /// A list that cannot be committed would stop all writes and all further changes.
    fn check_majority(&self, primary: &Primary, next: &MemberList) -> Result<(), MemberError> {
        let roster = self.membership.roster();
        let mut missing: Vec<_> = next.voters().map(|voter| &voter.name).collect();
        missing.retain(|name| **name != self.node);
        let voters = primary.replicas().map(|(id, progress)| (id, *progress));
        for (id, progress) in voters.chain(primary.learners()) {
            if progress.connected && progress.confirmed.is_some() {
                missing.retain(|name| *name != roster.name(id));
            }
        }
        if 2 * missing.len() >= next.voters().count() {
            return Err(MemberError::NoQuorum(quote(missing)));
        }
        Ok(())
    }
}

/// Returns the list that adds `member` at the index `since`, or `None` if `list` has it already.
fn with_learner(
    list: &MemberList,
    member: &Member,
    since: Index,
) -> Result<Option<MemberList>, MemberError> {
    let Member { name, url, peer_url } = member;
    if list.find(name).is_some_and(|same| same.url == *url && same.peer_url == *peer_url) {
        return Ok(None);
    }
    check_addresses(list, member).map_err(MemberError::Invalid)?;
    let clashes = |listed: &&ListedMember| {
        listed.name == *name || listed.peer_url.trim_end_matches('/').eq_ignore_ascii_case(peer_url)
    };
    if let Some(listed) = list.members.iter().find(clashes) {
        return Err(MemberError::Conflict(format!(
            "cannot add `{name}`: member `{}` exists, with the peer URL {}; remove it first, or \
             choose another name and address",
            listed.name, listed.peer_url
        )));
    }
    if list.members.len() >= MEMBERS_MAX {
        return Err(MemberError::Conflict(format!(
            "cannot add `{name}`: a group has at most {MEMBERS_MAX} members; remove one first"
        )));
    }
    Ok(Some(list.with(to_listed(member).into_learner(since))))
}

/// Rejects addresses with which `member` and the others could not reach each other.
fn check_addresses(list: &MemberList, member: &Member) -> Result<(), String> {
    let Member { name, url, peer_url } = member;
    if name.len() + url.len() + peer_url.len() > MEMBER_BYTES_MAX {
        return Err(format!("the name and the URLs of a member exceed {MEMBER_BYTES_MAX} bytes"));
    }
    for (field, value) in [("url", url), ("peer_url", peer_url)] {
        check_base_url(value).map_err(|cause| format!("{field} = \"{value}\" {cause}"))?;
    }
    let has_tls = |url: &str| url.to_ascii_lowercase().starts_with("https:");
    if list.voters().all(|voter| has_tls(&voter.peer_url) != has_tls(peer_url)) {
        return Err(format!(
            "the peer URL {peer_url} has another scheme than those of the members; use https:// if \
             the group has peer TLS, and http:// otherwise"
        ));
    }
    if list.voters().all(|voter| is_local_only_url(&voter.peer_url) != is_local_only_url(peer_url))
    {
        return Err(format!(
            "a node at {peer_url} and the members at {} cannot reach each other, because one side \
             has a loopback address; correct the URL, or `listen` and `peer_listen` of the members",
            quote(list.voters().map(|voter| &voter.peer_url))
        ));
    }
    Ok(())
}
