//! Backfill: members that lag, join or rejoin can read every retained entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Change, ChangeRefused, GroupId, Index, NodeId};
use raft_node::{
    Config, Encode, Entry, Group, Groups, InitialMembership, ProposeError, RestoreError,
    StateMachine,
};
use simulator::World;

use super::fixture::{NodeSlot, RunningNode, make_leader, peer_urls, start_nodes};
use super::until;

pub(crate) const GROUP: GroupId = GroupId(9);

/// Retains the log entry of every command until a `take` command releases it.
#[derive(Default)]
pub(crate) struct PayloadIndex {
    indexes: BTreeSet<Index>,
    /// The state was restored from a snapshot.
    is_restored: bool,
}

impl StateMachine for PayloadIndex {
    /// True if the command changed the state.
    type Reply = bool;

    fn apply(&mut self, entry: &Entry) -> bool {
        match entry.payload.strip_prefix(b"take ") {
            Some(entry_index) => {
                self.indexes.remove(&Index(String::from_utf8_lossy(entry_index).parse().unwrap()))
            }
            None => self.indexes.insert(entry.index),
        }
    }

    fn snapshot(&self) -> Encode {
        let indexes: Vec<u64> = self.indexes.iter().map(|entry_index| entry_index.0).collect();
        Box::new(move |file| {
            indexes.iter().try_for_each(|entry_index| writeln!(file, "{entry_index}"))
        })
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let text = String::from_utf8_lossy(snapshot);
        self.indexes = text.lines().map(|line| Index(line.parse().unwrap())).collect();
        self.is_restored = true;
        Ok(())
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.indexes.iter().map(|entry_index| *entry_index..=*entry_index).collect()
    }
}

/// The payloads that must still be readable.
#[derive(Default)]
pub(crate) struct Expected(BTreeMap<Index, Bytes>);

impl Expected {
    pub(crate) async fn put(&mut self, group: &Group<PayloadIndex>, bytes: usize) {
        let mut body = format!("body {} ", self.0.len()).into_bytes();
        body.resize(body.len() + bytes, b'.');
        let body = Bytes::from(body);
        let applied = propose_with_retry(group, body.clone()).await;
        self.0.insert(applied, body);
    }

    async fn take(&mut self, group: &Group<PayloadIndex>, entry_index: Index) {
        propose_with_retry(group, format!("take {entry_index}").into()).await;
        self.0.remove(&entry_index);
    }

    pub(crate) async fn take_newest(&mut self, group: &Group<PayloadIndex>) {
        let (newest, _) = self.0.last_key_value().unwrap();
        self.take(group, *newest).await;
    }

    /// Releases every second entry, up to `count`.
    async fn thin_out(&mut self, group: &Group<PayloadIndex>, count: usize) {
        let indexes: Vec<Index> = self.0.keys().copied().step_by(2).take(count).collect();
        for entry_index in indexes {
            self.take(group, entry_index).await;
        }
    }

    /// Returns the total size of the payloads.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.values().map(|payload| payload.len() as u64).sum()
    }

    /// Asserts that `group` can read every expected payload.
    pub(crate) async fn check(&self, group: &Group<PayloadIndex>) {
        let mut indexes = Vec::new();
        until("the query succeeds", async || {
            let read = group.query(|state| state.indexes.iter().copied().collect::<Vec<_>>()).await;
            read.map(|read| indexes = read).is_ok()
        })
        .await;
        let expected: Vec<Index> = self.0.keys().copied().collect();
        assert_eq!(indexes, expected);
        assert_eq!(group.missing().await.unwrap(), []);
        let read = group.read_at(&indexes).await.unwrap();
        let read: BTreeMap<Index, Bytes> =
            read.into_iter().map(|entry| (entry.index, entry.payload)).collect();
        let lost: Vec<&Index> =
            self.0.keys().filter(|entry_index| !read.contains_key(entry_index)).collect();
        assert!(lost.is_empty(), "payloads are missing: {lost:?}");
        assert!(read == self.0, "the payloads differ from those written");
    }
}

async fn propose_with_retry(group: &Group<PayloadIndex>, command: Bytes) -> Index {
    let mut index = Index::ZERO;
    until("the proposal succeeds", async || match group.propose(command.clone()).await {
        Ok(applied) => {
            index = applied.index;
            true
        }
        Err(ProposeError::NotLeader { .. } | ProposeError::Overloaded) => false,
        Err(error) => panic!("{error}"),
    })
    .await;
    index
}

pub(crate) fn frequent_snapshots(config: Config) -> Config {
    Config { snapshot_entries: 20, ..config }
}

/// Throttles the backfill so that each start fetches only its first chunk, which is not delayed.
fn throttled(config: Config) -> Config {
    Config { copy_bytes_per_second: 64 << 10, ..frequent_snapshots(config) }
}

pub(crate) struct Cluster {
    pub(crate) slots: Vec<NodeSlot>,
    running: Vec<Option<RunningNode>>,
}

impl Cluster {
    /// Starts 3 initial members and `others` nodes that wait to be added.
    pub(crate) async fn of(world: &World, others: usize) -> (Self, Vec<Group<PayloadIndex>>) {
        Self::with(world, others, frequent_snapshots).await
    }

    pub(crate) async fn with(
        world: &World,
        others: usize,
        configure: fn(Config) -> Config,
    ) -> (Self, Vec<Group<PayloadIndex>>) {
        let (slots, nodes) = start_nodes(world, 3 + others, configure).await;
        let cluster = Self { slots, running: nodes.into_iter().map(Some).collect() };
        let of: Vec<NodeId> = cluster.slots[..3].iter().map(|slot| slot.node).collect();
        let mut groups = Vec::new();
        for at in 0..cluster.slots.len() {
            let bootstrap = InitialMembership::Founders { of: of.clone(), first: of[0] };
            let initial = if at < 3 { bootstrap } else { InitialMembership::Member };
            groups.push(cluster.start(at, initial).await);
        }
        make_leader(&groups, of[0]).await;
        (cluster, groups)
    }

    pub(crate) fn groups(&self, at: usize) -> &Groups {
        self.node(at).groups()
    }

    fn node(&self, at: usize) -> &RunningNode {
        self.running[at].as_ref().expect("the node is running")
    }

    async fn start(&self, at: usize, initial: InitialMembership) -> Group<PayloadIndex> {
        self.node(at).start(GROUP, PayloadIndex::default(), initial).await
    }

    pub(crate) async fn stop(&mut self, at: usize) {
        self.running[at].take().expect("the node is running").stop().await;
    }

    /// Restarts a node from its directory.
    pub(crate) async fn open(
        &mut self,
        at: usize,
        configure: fn(Config) -> Config,
    ) -> Group<PayloadIndex> {
        self.running[at] = Some(self.slots[at].open(configure).await);
        self.groups(at).set_peer_urls(peer_urls(&self.slots)).await;
        self.start(at, InitialMembership::Member).await
    }

    pub(crate) async fn end(self) {
        for running in self.running.into_iter().flatten() {
            running.stop().await;
        }
    }
}

/// Waits for a leader and returns it.
pub(crate) async fn leader(groups: &[Group<PayloadIndex>]) -> Group<PayloadIndex> {
    let mut found = None;
    until("a leader is elected", async || {
        for group in groups {
            if group.leading().await.is_some() {
                found = Some(group.clone());
            }
        }
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// Changes the membership and waits until the change is complete.
pub(crate) async fn change(groups: &[Group<PayloadIndex>], changes: Vec<Change>) {
    until("the members change", async || {
        let leader = leader(groups).await;
        let Some(term) = leader.leading().await else { return false };
        match leader.change(term, changes.clone()).await.unwrap() {
            Ok(_) => true,
            // Retry once the learner has caught up or a new leader is ready.
            Err(
                ChangeRefused::Behind { .. }
                | ChangeRefused::NotReady
                | ChangeRefused::NotLeader { .. },
            ) => false,
            Err(error) => panic!("{error}"),
        }
    })
    .await;
    until("the change is committed", async || {
        let status = leader(groups).await.status().await.unwrap();
        status.membership_index <= status.commit && !status.membership.is_joint()
    })
    .await;
}

/// Waits until all logs are compacted past `behind`, so that a member at that index needs a
/// snapshot.
pub(crate) async fn until_compacted(groups: &[Group<PayloadIndex>], behind: Index) {
    until("the logs are compacted", async || {
        let mut bases = Vec::new();
        for group in groups {
            bases.push(group.status().await.unwrap().base);
        }
        bases.iter().all(|base| behind < *base)
    })
    .await;
}

/// Returns a cluster whose third member is stopped and too far behind to catch up from the log.
pub(crate) async fn left_behind(
    world: &World,
    bodies: usize,
    bytes: usize,
) -> (Cluster, Vec<Group<PayloadIndex>>, Expected) {
    let (mut cluster, mut groups) = Cluster::of(world, 0).await;
    let mut expected = Expected::default();
    for _ in 0..30 {
        expected.put(&groups[0], 100).await;
    }
    let third = groups.pop().unwrap();
    let last = *expected.0.keys().last().unwrap();
    until("the third member has caught up", async || last <= *third.applied().borrow()).await;
    drop(third);
    cluster.stop(2).await;
    for _ in 0..bodies {
        expected.put(&groups[0], bytes).await;
    }
    expected.thin_out(&groups[0], 40).await;
    for _ in 0..50 {
        expected.put(&groups[0], 10).await;
    }
    until_compacted(&groups, last).await;
    (cluster, groups, expected)
}

#[test]
pub(crate) fn lagging_member_backfills_every_retained_entry() {
    simulator::test(async |world| {
        let (mut cluster, groups, expected) = left_behind(&world, 80, 300).await;
        let third = cluster.open(2, frequent_snapshots).await;
        expected.check(&third).await;
        assert!(third.local(|state| state.is_restored).await.unwrap());
        // The entries stay readable after another member stops.
        drop(groups);
        cluster.stop(0).await;
        expected.check(&third).await;
        cluster.end().await;
    });
}

#[test]
fn term_bound_proposal_is_appended_only_by_leader_of_that_term() {
    simulator::test(async |world| {
        let (cluster, groups) = Cluster::of(&world, 0).await;
        let old = leader(&groups).await;
        let term = old.leading().await.expect("the node is the leader");
        let command = Bytes::from_static(b"body");
        old.propose_leading(term, command.clone(), false).await.unwrap();
        for other in groups.iter().filter(|group| !group.leadership().borrow().is_here) {
            assert_eq!(other.leading().await, None);
            let result = other.propose_leading(term, command.clone(), false).await;
            assert!(matches!(result, Err(ProposeError::NotLeader { .. })), "{result:?}");
        }
        let at = groups.iter().position(|group| group.leadership().borrow().is_here).unwrap();
        cluster.groups(at).resign_all().await;
        until("leadership has moved", async || !groups[at].leadership().borrow().is_here).await;
        let new = leader(&groups).await;
        let result = old.propose_leading(term, command.clone(), true).await;
        assert!(matches!(result, Err(ProposeError::NotLeader { .. })), "{result:?}");
        let next = new.leading().await.expect("the node is the leader");
        assert!(term < next);
        let result = new.propose_leading(term, command.clone(), false).await;
        assert!(matches!(result, Err(ProposeError::NotLeader { .. })), "{result:?}");
        new.propose_leading(next, command, false).await.unwrap();
        let stored = new.query(|state| state.indexes.len()).await.unwrap();
        assert_eq!(stored, 2, "no rejected command was applied");
        cluster.end().await;
    });
}

/// A change that was decided in an earlier term may be outdated.
#[test]
fn membership_change_for_earlier_term_is_rejected() {
    simulator::test(async |world| {
        let (cluster, groups) = Cluster::of(&world, 1).await;
        let first = leader(&groups[..3]).await;
        let term = first.leading().await.expect("the node is the leader");
        let add = || vec![Change::AddLearner { node: cluster.slots[3].node, info: Bytes::new() }];
        first.resign().await;
        until("a later term has a leader", async || {
            first.status().await.is_ok_and(|status| status.term > term && status.leader.is_some())
        })
        .await;
        // Try every member, since one of them is the new leader.
        for group in &groups[..3] {
            let result = group.change(term, add()).await.unwrap();
            assert!(matches!(result, Err(ChangeRefused::NotLeader { .. })), "{result:?}");
        }
        let status = leader(&groups[..3]).await.status().await.unwrap();
        assert!(status.membership.learners.is_empty());
        change(&groups[..3], add()).await;
        let status = leader(&groups[..3]).await.status().await.unwrap();
        assert!(status.membership.learners.contains(&cluster.slots[3].node));
        cluster.end().await;
    });
}

#[test]
fn added_and_rejoining_members_backfill_every_retained_entry() {
    simulator::test(async |world| {
        let (cluster, groups) = Cluster::of(&world, 1).await;
        let mut expected = Expected::default();
        for _ in 0..60 {
            expected.put(&groups[0], 300).await;
        }
        expected.thin_out(&groups[0], 20).await;
        until_compacted(&groups[..3], Index(40)).await;
        let ids: Vec<NodeId> = cluster.slots.iter().map(|slot| slot.node).collect();
        let add = |node| Change::AddLearner { node, info: Bytes::new() };

        change(&groups[..3], vec![add(ids[3])]).await;
        change(
            &groups[..3],
            vec![Change::Promote { node: ids[3] }, Change::Remove { node: ids[2] }],
        )
        .await;
        expected.check(&groups[3]).await;
        let members = [groups[0].clone(), groups[1].clone(), groups[3].clone()];

        // The third member leaves and rejoins with an empty log.
        cluster.groups(2).leave(GROUP).await.unwrap();
        cluster.groups(2).leave(GROUP).await.unwrap();
        let stored = cluster.groups(2).wal().group(GROUP).unwrap();
        assert!(
            stored.hard_state.forgotten.1 > Index(40) && stored.last == Index::ZERO,
            "{stored:?}"
        );
        for _ in 0..60 {
            expected.put(&members[0], 100).await;
        }
        let bootstrap = InitialMembership::Founders { of: ids[..3].to_vec(), first: ids[2] };
        let third = cluster.start(2, bootstrap).await;
        change(&members, vec![add(ids[2])]).await;
        change(&members, vec![Change::Promote { node: ids[2] }]).await;
        expected.check(&third).await;
        cluster.end().await;
    });
}

#[test]
pub(crate) fn interrupted_backfill_resumes_after_restart() {
    simulator::test(async |world| {
        let (mut cluster, groups, expected) = left_behind(&world, 80, 64 << 10).await;
        let newest = *expected.0.keys().last().unwrap();
        let mut previous = 0;
        let mut interrupted = 0;
        for restart in 0..6 {
            let third = cluster.open(2, throttled).await;
            let groups = cluster.groups(2).clone();
            let mut present = 0;
            until("the backfill has progressed", async || {
                let state = groups.wal().group(GROUP).unwrap();
                present =
                    state.retained.iter().map(|range| range.end().0 - range.start().0 + 1).sum();
                previous < present && state.filling || newest <= *third.applied().borrow()
            })
            .await;
            let applied = *third.applied().borrow();
            let filling = groups.wal().group(GROUP).unwrap().filling;
            if filling {
                interrupted += 1;
                // An incomplete replica must not serve reads or report progress.
                assert!(applied < newest, "restart {restart}");
                let read = third.query(|machine| machine.indexes.len());
                let read = tokio::time::timeout(Duration::from_millis(100), read).await;
                let still = groups.wal().group(GROUP).unwrap().filling;
                assert!(!still || !matches!(read, Ok(Ok(_))), "restart {restart}");
            }
            previous = present;
            drop((third, groups));
            cluster.stop(2).await;
        }
        assert!(interrupted > 2, "the backfill finished too soon: {interrupted}");
        let third = cluster.open(2, frequent_snapshots).await;
        expected.check(&third).await;
        drop(groups);
        cluster.end().await;
    });
}

#[test]
fn only_one_proposal_is_appended_after_an_entry() {
    simulator::test(async |world| {
        let (cluster, groups) = Cluster::of(&world, 0).await;
        let leader = leader(&groups).await;
        let term = leader.leading().await.expect("the node is the leader");
        let command = Bytes::from_static(b"body");
        let end = leader.propose(command.clone()).await.unwrap().index;
        let propose = || leader.propose_after(term, end, command.clone(), false);
        let results: [_; 3] = tokio::join!(propose(), propose(), propose()).into();
        let indexes: Vec<_> = results.iter().flatten().map(|applied| applied.index.0).collect();
        assert_eq!(indexes, [end.0 + 1], "{results:?}");
        assert!(matches!(propose().await, Err(ProposeError::NotLeader { .. })));
        assert_eq!(leader.query(|state| state.indexes.len()).await.unwrap(), 2);
        cluster.end().await;
    });
}
