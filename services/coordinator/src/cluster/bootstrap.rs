//! Gives every new or restored cluster its own sequence of lease IDs.
//!
//! The store derives lease IDs from a counter, so two clusters that start from the same state would
//! issue the same IDs, and a client of the first could release a lock in the second. The members
//! must agree on a new counter before the first command. They derive it from their node IDs, which
//! are random for each data directory, and store it in the group's initial snapshot. Every release
//! reads that snapshot, which would not be true of a new command.
//!
//! **Invariant:** all initial members compute the same snapshot. If one of them runs a release that
//! cannot, none of them changes the initial state.

use bytes::Bytes;
use consensus::Membership;
use raft_node::{Groups, ImportError, InitialMembership, MemberInfo};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::state_machine::GROUP;
use crate::store::Store;

/// A member takes part in this if it announces at least this version. No command has it.
const SALT_VERSION: u32 = 3;

/// Writes the initial snapshot if `initial` bootstraps a new cluster.
pub(crate) async fn initialize(
    groups: &Groups,
    initial: &InitialMembership,
) -> Result<(), ImportError> {
    let InitialMembership::Met(members) = initial else { return Ok(()) };
    let Some(salt) = salt(members) else { return Ok(()) };
    let mut store = Store::default();
    store.leases.renew_ids(salt);
    groups.initialize(GROUP, members.clone(), store.encode().into()).await
}

/// Gives the snapshot of a restored cluster IDs and revisions that no other restore of the same
/// backup has.
pub(crate) fn renew_restored(snapshot: Bytes, members: &Membership) -> Bytes {
    let Some(salt) = salt(members) else { return snapshot };
    // Starting the group reports a snapshot that cannot be decoded.
    let Ok(mut store) = Store::decode(&snapshot) else { return snapshot };
    drop(snapshot);
    store.renew_ids(xxh3_64_with_seed(&store.cluster_id().to_le_bytes(), salt).max(1));
    let restored_ms = members.voters.iter().map(|node| raft_node::time_of_id(*node)).max();
    store.extend_revision_gap(restored_ms.unwrap_or(0));
    store.encode().into()
}

/// Returns a random number on which all initial members agree, or `None` if one of them would not
/// compute it.
fn salt(members: &Membership) -> Option<u64> {
    let mut infos = members.info.iter().map(|(_, info)| MemberInfo::decode(info));
    let is_supported = infos.all(|info| info.is_some_and(|info| info.commands >= SALT_VERSION));
    let ids: Vec<u8> = members.voters.iter().flat_map(|node| node.0.to_le_bytes()).collect();
    // A single member has no other member to agree with.
    (is_supported || members.voters.len() == 1).then(|| xxh3_64(&ids))
}

#[cfg(test)]
mod tests {
    use consensus::NodeId;

    use super::*;
    use crate::store::{Command, LeaseId, Reply, Stamp};

    /// The cluster ID and the first lease ID of a cluster of members with these IDs and versions.
    fn restored_ids(members: [(u64, u32); 2]) -> (u64, LeaseId) {
        let info = |commands| MemberInfo { commands, ..MemberInfo::default() }.encode();
        let members = Membership::of(members.map(|(id, version)| (NodeId(id), info(version))));
        let snapshot = renew_restored(Store::default().encode().into(), &members);
        let mut store = Store::decode(&snapshot).unwrap();
        let grant = Command::Grant { id: LeaseId::NONE, ttl_seconds: 1 };
        let reply = store.apply(Stamp { now_ms: 0, quota_bytes: u64::MAX }, grant);
        let Reply::Grant(Ok(lease)) = reply else { panic!("{reply:?}") };
        (store.cluster_id(), lease.id)
    }

    #[test]
    fn same_backup_with_other_members_gets_other_ids() {
        let (cluster_id, lease_id) = restored_ids([(1, 3), (2, 3)]);
        let (other_cluster_id, other_lease_id) = restored_ids([(1, 3), (4, 3)]);
        assert_ne!(cluster_id, other_cluster_id);
        assert_ne!(lease_id, other_lease_id);
        assert_eq!(restored_ids([(2, 3), (1, 3)]), (cluster_id, lease_id));
    }

    #[test]
    fn member_of_older_release_keeps_initial_state_unchanged() {
        assert_eq!(restored_ids([(1, 3), (2, 2)]), (0, LeaseId(3_978_078_226_723_292)));
    }
}
