//! Which commands all members can apply.
//!
//! A machine that is given a command it does not know fails or passes over it, and is another from then
//! on than those that know it. So a command has the version in which it came to be, each member says up
//! to which version it applies them, as part of its [`MemberInfo`], and what one of them does not know
//! yet is refused where it is proposed: a cluster is upgraded member by member, and what is new works
//! when the last one is.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use consensus::{Membership, NodeId};

use crate::error::ProposeError;
use crate::membership::info::MemberInfo;

/// What the machines of a service understand.
#[derive(Clone, Copy)]
pub struct Commands {
    /// The newest version that they apply.
    pub newest: u32,
    /// The version that a command needs. 0: every release applies it.
    pub needed: fn(&[u8]) -> u32,
}

impl Default for Commands {
    /// There was never but one version.
    fn default() -> Self {
        Self { newest: 0, needed: |_| 0 }
    }
}

impl fmt::Debug for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Commands").field("newest", &self.newest).finish_non_exhaustive()
    }
}

/// What the members of this process's cluster understand.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    commands: Commands,
    /// Who understands least of the others, once somebody has looked.
    least: Mutex<Option<(u32, NodeId)>>,
}

impl Versions {
    pub(crate) fn new(commands: Commands) -> Self {
        Self { commands, least: Mutex::default() }
    }

    /// With what this node applies: as it tells the others about itself, from the beginning on.
    pub(crate) fn told_by(&self, own: MemberInfo) -> MemberInfo {
        MemberInfo { commands: self.commands.newest, ..own }
    }

    /// Looks at what the members say about themselves. Who was added and has not come yet holds nobody
    /// back.
    pub(crate) fn look(&self, me: NodeId, membership: &Membership) {
        let told = |node: &NodeId| {
            let (_, info) = membership.info.iter().find(|(of, _)| of == node)?;
            MemberInfo::decode(info)
        };
        let others = membership.members().into_iter().filter(|node| *node != me);
        let others = others.map(|node| (told(&node).unwrap_or_default(), node));
        let least =
            others.filter(|(info, _)| !info.is_awaited).map(|(info, node)| (info.commands, node));
        let least = least.min().unwrap_or((self.commands.newest, me));
        *self.least.lock().unwrap_or_else(PoisonError::into_inner) = Some(least);
    }

    /// Refuses what somebody does not understand.
    pub(crate) fn check(&self, command: &[u8]) -> Result<(), ProposeError> {
        let needed = (self.commands.needed)(command);
        if needed == 0 {
            return Ok(());
        }
        match *self.least.lock().unwrap_or_else(PoisonError::into_inner) {
            Some((least, member)) if least < needed => Err(ProposeError::Outdated { member }),
            Some(_) => Ok(()),
            // Just started: known in a moment, and tried again.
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
    fn what_one_member_does_not_know_is_refused_by_its_name() {
        let needed = |command: &[u8]| u32::from(command[0]);
        let versions = Versions::new(Commands { newest: 3, needed });
        assert_eq!(versions.check(&[0]), Ok(()));
        assert_eq!(versions.check(&[1]), Err(ProposeError::NotLeader { leader: None }));
        versions.look(ME, &membership(&[]));
        assert_eq!(versions.check(&[3]), Ok(()), "whoever is alone knows what it proposes");
        versions.look(ME, &membership(&[(2, 3, false), (3, 2, false), (4, 0, true)]));
        assert_eq!(versions.check(&[2]), Ok(()));
        let member = NodeId(3);
        assert_eq!(versions.check(&[3]), Err(ProposeError::Outdated { member }));
        versions.look(ME, &membership(&[(2, 3, false), (3, 3, false)]));
        assert_eq!(versions.check(&[3]), Ok(()));
    }
}
