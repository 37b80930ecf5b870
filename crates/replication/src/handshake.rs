//! The replication handshake: decides whether a replica streams the log, truncates first, or needs
//! a snapshot.
//!
//! The replica reports the end of its log. If the primary has the same hash at that index,
//! streaming continues from there. Otherwise a binary search, with one round trip per step, finds
//! the last common index. If either log no longer has that index, the primary sends a snapshot.

use serde::{Deserialize, Serialize};

use crate::mutants::{self, Mutant};
use crate::{Epoch, Hash, Head, Index};

/// A replica's first message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The replica's group name.
    pub group: String,
    /// The replica's member name.
    pub member: String,
    /// The highest epoch that it has promised to follow.
    pub epoch: Epoch,
    /// Hash of its first entry, which identifies the history. `None` if the log is empty.
    pub birth: Option<Hash>,
    /// The end of its log.
    pub head: Head,
    /// The oldest index whose hash it still knows.
    pub base: Index,
    /// Its commit index.
    pub commit: Index,
}

/// The primary's side of the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// The primary's group name.
    pub group: String,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// Hash of its first entry.
    pub birth: Option<Hash>,
    /// The end of its log.
    pub head: Head,
    /// The oldest index whose hash it still knows. All later entries are in the log.
    pub base: Index,
}

/// The way in which a replica catches up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plan {
    /// Stream the log from the replica's head.
    Log,
    /// Truncate after this last common index, then stream.
    TruncateTo(Index),
    /// Install the primary's snapshot, then stream.
    Snapshot,
}

/// The reason why a primary rejects a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The replica should try another member.
    #[error("this node is not the primary")]
    NotPrimary,
    /// Misconfiguration: the group names differ.
    #[error("the node belongs to replication group `{group}`")]
    OtherGroup {
        /// The primary's group name.
        group: String,
    },
    /// Misconfiguration: the replica is not a member.
    #[error("`{member}` is not in the primary's replication.members")]
    UnknownMember {
        /// The replica's name.
        member: String,
    },
    /// The replica's data comes from another history.
    #[error("the replica's data comes from a different history under the same group name")]
    ForeignHistory,
    /// The replica has seen a newer epoch, which fences this primary.
    #[error("the replica is in epoch {epoch}, which is newer than the primary's")]
    StalePrimary {
        /// The replica's epoch.
        epoch: Epoch,
    },
}

/// A handshake in progress, on the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    theirs: Head,
    head: Head,
    /// The oldest index whose hash both sides still know.
    floor: Index,
    /// The index whose hashes were requested last.
    compare: Index,
    /// The highest index at which the logs are known to match.
    last_match: Option<Index>,
    /// The lowest index at which the logs are known to differ.
    first_mismatch: Option<Index>,
}

/// The next step of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Get both sides' hashes at this index and pass them to [`Join::compared`].
    Compare(Index),
    /// The handshake is complete.
    Done(Plan),
}

impl Join {
    /// Starts a handshake. Rejects a replica from another group or history, or with a newer epoch.
    pub fn start(hello: &Hello, local: &Local) -> Result<(Self, Step), Refusal> {
        if hello.group != local.group {
            return Err(Refusal::OtherGroup { group: local.group.clone() });
        }
        if local.epoch < hello.epoch {
            return Err(Refusal::StalePrimary { epoch: hello.epoch });
        }
        // A history without committed entries may be discarded entirely.
        let has_commits = hello.commit != Index::ZERO;
        if has_commits && hello.birth.is_some() && hello.birth != local.birth {
            return Err(Refusal::ForeignHistory);
        }
        let compare = hello.head.index().min(local.head.index());
        let floor = hello.base.max(local.base);
        let join = Self {
            theirs: hello.head,
            head: local.head,
            floor,
            compare,
            last_match: None,
            first_mismatch: None,
        };
        let step =
            if compare < floor { Step::Done(Plan::Snapshot) } else { Step::Compare(compare) };
        Ok((join, step))
    }

    /// Advances the search with the hashes at the requested index. `None` means that a side has
    /// compacted it.
    pub fn compared(&mut self, ours: Option<Hash>, theirs: Option<Hash>) -> Step {
        let (Some(ours), Some(theirs)) = (ours, theirs) else {
            return Step::Done(Plan::Snapshot);
        };
        let equal = ours == theirs || mutants::is(Mutant::HashesIgnored);
        let first_mismatch = match self.first_mismatch {
            // The first comparison is at the end of the shorter log, which is thus a prefix.
            None if equal => return Step::Done(self.agree_on(self.compare)),
            Some(first_mismatch) if equal => {
                self.last_match = Some(self.compare);
                first_mismatch
            }
            _ => {
                self.first_mismatch = Some(self.compare);
                self.compare
            }
        };
        match self.last_match {
            Some(last_match) if last_match.next() == first_mismatch => {
                Step::Done(self.agree_on(last_match))
            }
            Some(last_match) => self.compare_at(Index(last_match.0.midpoint(first_mismatch.0))),
            // The logs differ at the oldest index that both still have.
            None if first_mismatch == self.floor => Step::Done(Plan::Snapshot),
            // The binary search needs a match as its lower bound.
            None => self.compare_at(self.floor),
        }
    }

    const fn compare_at(&mut self, index: Index) -> Step {
        self.compare = index;
        Step::Compare(index)
    }

    fn agree_on(&self, common: Index) -> Plan {
        if common == self.theirs.index() { Plan::Log } else { Plan::TruncateTo(common) }
    }

    /// Returns the replica's hash at `index`, if that is the head in its hello.
    #[must_use]
    pub fn replica_hash(&self, index: Index) -> Option<Hash> {
        (index == self.theirs.index()).then_some(self.theirs.hash)
    }

    /// Returns the primary's hash at `index`, if that is its head.
    #[must_use]
    pub fn own(&self, index: Index) -> Option<Hash> {
        (index == self.head.index()).then_some(self.head.hash)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    /// Returns the heads, by index, of `common` shared entries followed by `own` entries of
    /// `epoch`.
    fn history(common: u64, own: u64, epoch: u64) -> Vec<Head> {
        let mut heads = vec![Head::genesis("g")];
        for i in 0..common + own {
            let epoch = if i < common { 1 } else { epoch };
            let head = heads.last().unwrap();
            heads.push(head.extend(Epoch(epoch), Bytes::from(i.to_string())).head());
        }
        heads
    }

    fn join(
        replica: &[Head],
        replica_base: u64,
        primary: &[Head],
        primary_base: u64,
    ) -> (Plan, u32) {
        let birth = |heads: &[Head]| heads.get(1).map(|head| head.hash);
        let hello = Hello {
            group: "g".into(),
            member: "r".into(),
            epoch: Epoch(1),
            birth: birth(replica),
            head: *replica.last().unwrap(),
            base: Index(replica_base),
            commit: Index::ZERO,
        };
        let local = Local {
            group: "g".into(),
            epoch: Epoch(9),
            birth: birth(primary),
            head: *primary.last().unwrap(),
            base: Index(primary_base),
        };
        let (mut join, mut step) = Join::start(&hello, &local).unwrap();
        let mut steps = 0;
        while let Step::Compare(index) = step {
            let at = |heads: &[Head]| heads.get(index.0 as usize).map(|head| head.hash);
            step = join.compared(at(primary), at(replica));
            steps += 1;
            assert!(steps < 100);
        }
        let Step::Done(plan) = step else { unreachable!() };
        (plan, steps)
    }

    #[test]
    fn lagging_or_current_replica_streams_from_log() {
        let primary = history(10, 0, 1);
        assert_eq!(join(&primary[..5], 0, &primary, 0), (Plan::Log, 1));
        assert_eq!(join(&primary, 0, &primary, 0), (Plan::Log, 1));
        assert_eq!(join(&primary[..1], 0, &primary, 0), (Plan::Log, 1));
    }

    #[test]
    fn replica_ahead_of_primary_truncates() {
        let replica = history(10, 0, 1);
        assert_eq!(join(&replica, 0, &replica[..8], 0), (Plan::TruncateTo(Index(7)), 1));
    }

    #[test]
    fn compacted_common_index_requires_snapshot() {
        let primary = history(10, 0, 1);
        assert_eq!(join(&primary[..5], 0, &primary, 6).0, Plan::Snapshot);
        assert_eq!(join(&primary[..7], 0, &primary, 6).0, Plan::Log);
        let ours = history(3, 9, 2);
        let theirs = history(3, 5, 3);
        assert_eq!(
            join(&theirs, 0, &ours, 5).0,
            Plan::Snapshot,
            "the logs diverge before the primary's base"
        );
    }

    #[test]
    fn newer_or_foreign_replica_is_rejected() {
        let heads = history(3, 0, 1);
        let hello = Hello {
            group: "g".into(),
            member: "r".into(),
            epoch: Epoch(3),
            birth: Some(heads[1].hash),
            head: heads[3],
            base: Index::ZERO,
            commit: Index(1),
        };
        let local = Local {
            group: "g".into(),
            epoch: Epoch(2),
            birth: hello.birth,
            head: heads[3],
            base: Index::ZERO,
        };
        let start = |local: Local| Join::start(&hello, &local).map(|_| ());
        assert_eq!(start(local.clone()), Err(Refusal::StalePrimary { epoch: Epoch(3) }));
        let recreated = Local { epoch: Epoch(9), birth: Some(Hash(1)), ..local.clone() };
        assert_eq!(start(recreated), Err(Refusal::ForeignHistory));
        let other = Local { group: "h".into(), ..local };
        assert!(matches!(start(other), Err(Refusal::OtherGroup { .. })));
    }

    proptest! {
        #[test]
        fn binary_search_finds_last_common_index(
            common in 1u64..60, ours in 0u64..60, theirs in 0u64..60,
            our_base in 0u64..60, their_base in 0u64..60,
        ) {
            let primary = history(common, ours, 2);
            let replica = history(common, theirs, 3);
            let our_base = our_base.min(primary.len() as u64 - 1);
            let their_base = their_base.min(replica.len() as u64 - 1);
            let (plan, steps) = join(&replica, their_base, &primary, our_base);
            prop_assert!(steps <= 9, "{} steps", steps);
            let last = replica.len() as u64 - 1;
            let shared = common;
            let expected = if shared < our_base.max(their_base) {
                Plan::Snapshot
            } else if shared == last {
                Plan::Log
            } else {
                Plan::TruncateTo(Index(shared))
            };
            prop_assert_eq!(plan, expected);
        }
    }
}
