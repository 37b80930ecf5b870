//! Command version gating for rolling upgrades.
//!
//! A state machine that fails on or skips an unknown command diverges from the others. Each command
//! therefore has a version, and each member announces the newest version that it supports in its
//! [`MemberInfo`]. A command that any member does not support is rejected when it is proposed, so a
//! new feature becomes available once the last member is upgraded.

use std::fmt;
use std::sync::OnceLock;

use consensus::{GroupId, Membership, NodeId};
use mutex::Mutex;

use crate::error::ProposeError;
use crate::membership::{MemberInfo, info_of};

/// The command versions of a service's state machines.
#[derive(Clone, Copy)]
pub struct Commands {
    /// The newest version that this release can apply.
    pub newest: u32,
    /// Returns the version that a command requires. Every release can apply version 0.
    pub needed: fn(&[u8]) -> u32,
}

impl Default for Commands {
    /// For a service with a single command version.
    fn default() -> Self {
        Self { newest: 0, needed: |_| 0 }
    }
}

impl fmt::Debug for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Commands").field("newest", &self.newest).finish_non_exhaustive()
    }
}

/// Tracks the command version that the whole cluster supports.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    commands: Commands,
    /// The group that every node is a member of.
    group: OnceLock<GroupId>,
    /// The other member with the lowest version. `None` before the first update.
    lowest: Mutex<Option<MemberVersion>>,
}

/// The newest command version that a member supports. Values sort by version first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MemberVersion {
    version: u32,
    member: NodeId,
}

impl Versions {
    pub(crate) fn new(commands: Commands) -> Self {
        Self { commands, group: OnceLock::new(), lowest: Mutex::default() }
    }

    /// Adds this node's command version to `own`.
    pub(crate) fn with_version(&self, own: MemberInfo) -> MemberInfo {
        MemberInfo { commands: self.commands.newest, ..own }
    }

    /// Selects the group whose membership changes [`update`](Self::update) the lowest version.
    pub(crate) fn follow(&self, group: GroupId) {
        self.group.get_or_init(|| group);
    }

    /// Sets the lowest version, unless a membership change has set it already. The caller must read
    /// `membership` after [`follow`](Self::follow), so that no change is missed.
    pub(crate) fn initialize(&self, me: NodeId, membership: &Membership) {
        self.lowest.lock().get_or_insert_with(|| self.lowest_in(me, membership));
    }

    /// Recomputes the lowest version after a membership change of `group`.
    pub(crate) fn update(&self, me: NodeId, group: GroupId, membership: &Membership) {
        if self.group.get() == Some(&group) {
            *self.lowest.lock() = Some(self.lowest_in(me, membership));
        }
    }

    /// Members that have not joined yet are ignored.
    fn lowest_in(&self, me: NodeId, membership: &Membership) -> MemberVersion {
        let others = membership.members().into_iter().filter(|node| *node != me);
        let versions = others.filter_map(|member| {
            let info = info_of(membership, member);
            (!info.is_awaited).then_some(MemberVersion { version: info.commands, member })
        });
        let own = MemberVersion { version: self.commands.newest, member: me };
        versions.min().unwrap_or(own)
    }

    /// Returns true if every member that has joined has announced at least this release's version.
    pub(crate) fn is_upgraded(&self, membership: &Membership) -> bool {
        let mut infos = membership.members().into_iter().map(|node| info_of(membership, node));
        infos.all(|info| info.is_awaited || info.commands >= self.commands.newest)
    }

    /// Rejects a command that some member cannot apply.
    pub(crate) fn check(&self, command: &[u8]) -> Result<(), ProposeError> {
        self.require((self.commands.needed)(command))
    }

    /// Fails unless every member supports the command version `needed`.
    pub(crate) fn require(&self, needed: u32) -> Result<(), ProposeError> {
        if needed == 0 {
            return Ok(());
        }
        match *self.lowest.lock() {
            Some(MemberVersion { version, member }) if version < needed => {
                Err(ProposeError::Outdated { member })
            }
            Some(_) => Ok(()),
            // The node has just started. This error makes the caller retry.
            None => Err(ProposeError::NotLeader { leader: None }),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::Change;

    use super::*;

    const ME: NodeId = NodeId(1);
    const GROUP: GroupId = GroupId(1);

    fn membership(others: &[(u64, u32, bool)]) -> Membership {
        let mut membership = Membership::of([(ME, Bytes::new())]);
        for &(node, commands, is_awaited) in others {
            let info = MemberInfo { commands, is_awaited, ..MemberInfo::default() }.encode();
            let add = Change::AddLearner { node: NodeId(node), info };
            membership = membership.change(&[add]).unwrap();
        }
        membership
    }

    #[test]
    fn cluster_is_upgraded_only_when_all_joined_members_are() {
        let versions = Versions::new(Commands { newest: 3, needed: |_| 0 });
        let is_upgraded = |members: &[(u32, bool)]| {
            let members = members.iter().zip(1..).map(|(&(commands, is_awaited), node)| {
                let info = MemberInfo { commands, is_awaited, ..MemberInfo::default() };
                (NodeId(node), info.encode())
            });
            versions.is_upgraded(&Membership::of(members))
        };
        assert!(is_upgraded(&[(3, false), (4, false), (0, true)]));
        assert!(!is_upgraded(&[(3, false), (3, false), (2, false)]));
    }

    #[test]
    fn unsupported_command_is_rejected_and_names_oldest_member() {
        let needed = |command: &[u8]| u32::from(command[0]);
        let versions = Versions::new(Commands { newest: 3, needed });
        assert_eq!(versions.check(&[0]), Ok(()));
        assert_eq!(versions.check(&[1]), Err(ProposeError::NotLeader { leader: None }));
        versions.follow(GROUP);
        versions.initialize(ME, &membership(&[]));
        assert_eq!(versions.check(&[3]), Ok(()), "a sole member supports its own version");
        versions.update(ME, GROUP, &membership(&[(2, 3, false), (3, 2, false), (4, 0, true)]));
        assert_eq!(versions.check(&[2]), Ok(()));
        let member = NodeId(3);
        assert_eq!(versions.check(&[3]), Err(ProposeError::Outdated { member }));
        versions.update(ME, GROUP, &membership(&[(2, 3, false), (3, 3, false)]));
        assert_eq!(versions.check(&[3]), Ok(()));
    }

    #[test]
    fn stale_membership_and_other_groups_are_ignored() {
        let versions = Versions::new(Commands { newest: 3, needed: |_| 3 });
        versions.follow(GROUP);
        versions.update(ME, GROUP, &membership(&[(2, 3, false)]));
        let outdated = membership(&[(2, 0, false)]);
        versions.initialize(ME, &outdated);
        versions.update(ME, GroupId(2), &outdated);
        assert_eq!(versions.check(&[]), Ok(()));
    }
}
