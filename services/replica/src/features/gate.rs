//! Tracks the releases of the other nodes, and decides whether the primary may log element records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use erased::SortErased as _;
use mutex::{Mutex, MutexGuard};
use replication::Index;

use super::{ElementMarker, FeatureLevel, MemberLevels};

/// Rounds of the survey for which a non-member follower counts after its last request.
const FOLLOWER_ROUNDS: u32 = 30;
/// Maximum number of outdated followers that are tracked. One is enough to keep the gate closed.
const FOLLOWERS_MAX: usize = 64;

/// This node's knowledge of the other nodes' feature levels. Clones share it.
///
/// Every node keeps its own, so that a new primary can decide while a member is down. A member without
/// a known level counts as current, so that a member that has never started holds back no feature.
#[derive(Clone)]
pub(crate) struct FeatureGate(Arc<Shared>);

struct Shared {
    marker: ElementMarker,
    /// Caches whether `peers` has an outdated node, because every command may ask.
    has_outdated_peer: AtomicBool,
    /// The index of the last entry that a stream could not send, because its peer cannot read it.
    withheld: AtomicU64,
    peers: Mutex<Peers>,
}

struct Peers {
    /// The other members. `None` if nothing is known about one.
    members: BTreeMap<String, Option<FeatureLevel>>,
    /// The non-member followers that lack the feature, with the rounds since their last request.
    outdated_followers: BTreeMap<String, u32>,
    /// Those of each other member, according to its latest report.
    reported_followers: BTreeMap<String, Vec<String>>,
    /// The rounds for which a follower of this node that cannot read parts still counts.
    rounds_without_parts: u32,
    /// The same for the followers that other members report.
    reported_rounds_without_parts: u32,
}

impl Peers {
    fn outdated(&self) -> impl Iterator<Item = &String> {
        let members = self.members.iter().filter_map(|(name, level)| {
            level.is_some_and(|level| !level.supports_elements()).then_some(name)
        });
        members
            .chain(self.outdated_followers.keys())
            .chain(self.reported_followers.values().flatten())
    }
}

impl FeatureGate {
    /// `others` names the other members, and `recorded` has the levels from the manifest.
    pub(crate) fn new(marker: ElementMarker, others: Vec<String>, recorded: &MemberLevels) -> Self {
        let mut members = BTreeMap::new();
        for name in others {
            let level = recorded.get(&name).copied();
            members.insert(name, level);
        }
        let peers = Peers {
            members,
            outdated_followers: BTreeMap::new(),
            reported_followers: BTreeMap::new(),
            rounds_without_parts: 0,
            reported_rounds_without_parts: 0,
        };
        let has_outdated_peer = peers.outdated().next().is_some().into();
        Self(Arc::new(Shared {
            marker,
            has_outdated_peer,
            withheld: AtomicU64::new(0),
            peers: Mutex::new(peers),
        }))
    }

    /// Replaces the other members. Those that remain keep their levels.
    pub(crate) fn set_members(&self, others: Vec<String>) {
        self.update(|peers| {
            peers.members.retain(|name, _| others.contains(name));
            peers.reported_followers.retain(|name, _| others.contains(name));
            for name in others {
                peers.members.entry(name).or_default();
            }
        });
    }

    /// Returns whether this node, as the primary, may log element records.
    pub(crate) fn allows_elements(&self) -> bool {
        self.is_in_use() || !self.0.has_outdated_peer.load(Relaxed)
    }

    /// Returns whether this node, as the primary, may log a write that spans entries.
    pub(crate) fn allows_parts(&self) -> bool {
        let peers = self.peers();
        peers.rounds_without_parts == 0
            && peers.reported_rounds_without_parts == 0
            && peers.outdated().next().is_none()
            && peers.members.values().flatten().all(|level| level.supports_parts())
    }

    /// Returns whether this node, as the primary, may log edits. No write depends on them, so they also
    /// wait for a member without a known level.
    pub(crate) fn allows_edits(&self) -> bool {
        self.allows_parts() && self.peers().members.values().all(Option::is_some)
    }

    pub(crate) fn has_own_follower_before_0_4(&self) -> bool {
        self.peers().rounds_without_parts > 0
    }

    /// Records that another member has a follower that reads neither parts nor edits.
    pub(crate) fn learn_follower_before_0_4(&self) {
        self.peers().reported_rounds_without_parts = FOLLOWER_ROUNDS;
    }

    /// Records that `node` has such a follower. If `node` follows this one, it counts as this node's own.
    pub(crate) fn observe_follower_behind(&self, node: &str) {
        let mut peers = self.peers();
        if !peers.members.contains_key(node) {
            peers.rounds_without_parts = FOLLOWER_ROUNDS;
        }
    }

    pub(crate) fn record_withheld(&self, index: Index) {
        self.0.withheld.fetch_max(index.0, Relaxed);
    }

    pub(crate) fn last_withheld(&self) -> Index {
        Index(self.0.withheld.load(Relaxed))
    }

    /// Returns whether this node has held element records.
    pub(crate) fn is_in_use(&self) -> bool {
        self.0.marker.is_set()
    }

    pub(crate) fn min_release(&self) -> Option<&'static str> {
        self.0.marker.min_release()
    }

    /// Returns whether a peer with `level` must not receive this node's log or state.
    pub(crate) fn excludes(&self, level: FeatureLevel) -> bool {
        !level.supports_elements() && self.is_in_use()
    }

    /// Records the level that a member or a follower has announced itself.
    pub(crate) fn observe(&self, node: &str, level: FeatureLevel) {
        self.update(|peers| {
            if !level.supports_parts() && !peers.members.contains_key(node) {
                peers.rounds_without_parts = FOLLOWER_ROUNDS;
            }
            if let Some(known) = peers.members.get_mut(node) {
                *known = Some(level);
            } else if level.supports_elements() {
                peers.outdated_followers.remove(node);
            } else if peers.outdated_followers.len() < FOLLOWERS_MAX {
                peers.outdated_followers.insert(node.to_owned(), 0);
            }
        });
    }

    /// Adopts another member's knowledge of the members that this node knows nothing about. A node
    /// with a new data directory learns in this way of an outdated member that is down.
    pub(crate) fn learn(&self, levels: &MemberLevels) {
        self.update(|peers| {
            for (name, known) in &mut peers.members {
                *known = known.or_else(|| levels.get(name).copied());
            }
        });
    }

    /// Records the outdated followers of another member. A follower contacts only its source.
    pub(crate) fn learn_followers(&self, member: &str, followers: &[String]) {
        self.update(|peers| {
            peers.reported_followers.insert(member.to_owned(), followers.to_vec());
        });
    }

    /// Returns the outdated followers that have contacted this node.
    pub(crate) fn own_outdated_followers(&self) -> Vec<String> {
        self.peers().outdated_followers.keys().cloned().collect()
    }

    /// Forgets the followers that have sent no request for [`FOLLOWER_ROUNDS`].
    pub(crate) fn end_round(&self) {
        self.update(|peers| {
            peers.rounds_without_parts = peers.rounds_without_parts.saturating_sub(1);
            peers.reported_rounds_without_parts =
                peers.reported_rounds_without_parts.saturating_sub(1);
            peers.outdated_followers.retain(|_, rounds| {
                *rounds += 1;
                *rounds < FOLLOWER_ROUNDS
            });
        });
    }

    pub(crate) fn member_levels(&self) -> MemberLevels {
        let mut levels = MemberLevels::new();
        for (name, level) in &self.peers().members {
            if let Some(level) = level {
                levels.insert(name.clone(), *level);
            }
        }
        levels
    }

    /// Returns the names of the members and followers that last ran a release without the feature.
    pub(crate) fn outdated_nodes(&self) -> Vec<String> {
        let mut names: Vec<_> = self.peers().outdated().cloned().collect();
        names.sort_erased();
        names.dedup();
        names
    }

    fn update(&self, change: impl FnOnce(&mut Peers)) {
        let mut peers = self.peers();
        change(&mut peers);
        self.0.has_outdated_peer.store(peers.outdated().next().is_some(), Relaxed);
    }

    fn peers(&self) -> MutexGuard<'_, Peers> {
        self.0.peers.lock()
    }
}

#[cfg(test)]
mod tests {
    use storage::data_dir::Manifest;

    use super::*;

    const OLD: FeatureLevel = FeatureLevel::RELEASE_0_2;
    const NEW: FeatureLevel = FeatureLevel::CURRENT;

    fn levels(levels: &[(&str, FeatureLevel)]) -> MemberLevels {
        levels.iter().map(|(name, level)| ((*name).to_owned(), *level)).collect()
    }

    /// Returns the gate of a node whose other members are `b` and `c`.
    fn gate(dir: &tempfile::TempDir, recorded: &[(&str, FeatureLevel)]) -> FeatureGate {
        let marker = ElementMarker::new(dir.path().to_owned(), &Manifest::new("replica", "a"));
        FeatureGate::new(marker, vec!["b".to_owned(), "c".to_owned()], &levels(recorded))
    }

    #[test]
    fn edits_wait_for_every_member_and_for_followers_of_other_members() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(&dir, &[("b", NEW)]);
        assert!(!gate.allows_edits());
        gate.observe("c", FeatureLevel::RELEASE_0_3);
        assert!(!gate.allows_edits());
        gate.observe("c", NEW);
        gate.learn_follower_before_0_4();
        gate.observe_follower_behind("b");
        for _ in 0..FOLLOWER_ROUNDS {
            assert!(!gate.allows_edits() && !gate.has_own_follower_before_0_4());
            gate.end_round();
        }
        assert!(gate.allows_edits());
    }

    #[test]
    fn gate_opens_with_last_member_and_closes_on_rollback_until_first_use() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(&dir, &[("b", OLD), ("c", OLD), ("removed", OLD)]);
        gate.observe("b", NEW);
        assert_eq!(gate.outdated_nodes(), ["c"]);
        assert!(!gate.allows_elements());
        gate.observe("c", NEW);
        assert!(gate.allows_elements());

        gate.observe("b", OLD);
        assert!(!gate.allows_elements());
        assert!(!gate.excludes(OLD));
        gate.0.marker.set();
        assert!(gate.allows_elements());
        assert!(gate.excludes(OLD) && !gate.excludes(NEW));
    }

    #[test]
    fn unknown_member_counts_as_current_until_another_member_reports_it() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(&dir, &[]);
        assert!(gate.allows_elements());
        gate.observe("b", NEW);
        gate.learn(&levels(&[("b", OLD), ("c", OLD)]));
        assert_eq!(gate.member_levels(), levels(&[("b", NEW), ("c", OLD)]));
        assert!(!gate.allows_elements());
    }

    #[test]
    fn outdated_follower_closes_gate_until_it_is_upgraded_or_gone() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(&dir, &[]);
        gate.observe("follower", OLD);
        gate.observe("follower", NEW);
        assert!(gate.allows_elements());
        gate.observe("follower", OLD);
        for _ in 0..FOLLOWER_ROUNDS {
            assert!(!gate.allows_elements());
            gate.end_round();
        }
        assert!(gate.allows_elements());

        gate.learn_followers("b", &["remote".to_owned()]);
        assert_eq!(gate.outdated_nodes(), ["remote"]);
        assert!(gate.own_outdated_followers().is_empty(), "a report must not circulate forever");
        gate.learn_followers("b", &[]);
        assert!(gate.allows_elements());
    }
}
