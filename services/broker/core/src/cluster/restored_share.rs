//! The first start of a broker that has restored its share of a cluster.
//!
//! **Invariant:** the result depends only on the seed and the node IDs. The bootstrap has compared both,
//! so all members compute the same.

use std::collections::BTreeMap;

use bytes::Bytes;
use chassis::clock_file::Skew;
use consensus::{GroupId, Index, Membership, Term};
use messaging::catalog::Catalog;
use messaging::ids::Millis;
use messaging::skip::SkipIds;
use messaging::suspension::{Suspension, SuspensionChange};
use raft_node::{MemberInfo, ShareCompletion};
use serde::{Deserialize, Serialize};

/// Starts an encoded seed. The digit is the format version.
const MAGIC: &[u8] = b"QTSHARE1";

/// The description of a restored cluster that each member stages. Members with different seeds do not
/// form a cluster.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareSeed {
    pub token: String,
    /// The Unix time of the snapshot or base, which is also the term of the imported entries.
    pub backup_ms: Millis,
    pub skew_ms: i64,
    /// The last restored entry of every group, including those of other members.
    pub last_indexes: Vec<(GroupId, Index)>,
    /// The snapshot of the catalog, with provisional node IDs.
    pub catalog: Vec<u8>,
}

impl ShareSeed {
    pub fn encode(&self) -> Bytes {
        postcard::to_extend(self, MAGIC.to_vec()).expect("encoding into a Vec cannot fail").into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(MAGIC)?).ok()
    }
}

/// Returns the commands that each group applies first, if it is restored at the Unix time `now`.
pub fn first_commands(suspension: Suspension, skew: Skew, now: Millis) -> Vec<Bytes> {
    let stamp = skew.to_service(now);
    let mut commands = vec![SkipIds::payload(stamp, now)];
    if suspension.retention {
        commands.push(SuspensionChange::of_retention(true).payload(stamp));
    }
    commands
}

/// See [`raft_node::CompleteShares`].
pub(super) fn complete(seed: &[u8], members: &Membership) -> Option<ShareCompletion> {
    let seed = ShareSeed::decode(seed)?;
    let skew = Skew::from_ms(seed.skew_ms);
    let now = restore_time(members)?.max(seed.backup_ms + 1);
    let mut nodes = BTreeMap::new();
    for (node, info) in &members.info {
        nodes.insert(MemberInfo::decode(info)?.name, *node);
    }
    let mut staged = Catalog::default();
    staged.restore(&seed.catalog).ok()?;
    let catalog = staged.with_members(&nodes, skew.to_service(now), now - seed.backup_ms)?;
    let commands = first_commands(catalog.suspension(), skew, now);
    // Ack ids name the term of their delivery. No earlier cluster has reached this one.
    let mut completion = ShareCompletion::new(catalog.snapshot()().into(), Term(now), commands);
    for (id, last) in seed.last_indexes {
        let voters = catalog.groups().get(&id)?.nodes().collect();
        completion.add_group(id, last, Membership { voters, ..Membership::default() });
    }
    Some(completion)
}

/// Returns the median of the times at which the members were restored, which one wrong clock cannot move
/// far.
fn restore_time(members: &Membership) -> Option<Millis> {
    let mut times: Vec<Millis> =
        members.voters.iter().map(|node| raft_node::time_of_id(*node)).collect();
    times.sort_unstable();
    times.get(times.len().saturating_sub(1) / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_has_stable_encoding() {
        const FIXTURE: &[u8] = include_bytes!("../../tests/fixtures/share-seed-1");
        let seed = ShareSeed {
            token: "t".to_owned(),
            backup_ms: 7,
            skew_ms: -1,
            last_indexes: vec![(GroupId(2), Index(3))],
            catalog: vec![4],
        };
        assert_eq!(seed.encode(), FIXTURE);
        assert_eq!(ShareSeed::decode(FIXTURE), Some(seed));
    }
}
