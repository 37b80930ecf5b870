//! Integration tests. Those that use `fixture` or `journal_cluster` run in the simulator, and the others on the
//! real file system.
//! This file covers single-node durability, ordering and restart.

#[cfg(test)]
mod backfill;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod compaction;
#[cfg(test)]
mod fixture;
#[cfg(test)]
mod journal;
#[cfg(test)]
mod journal_cluster;
#[cfg(test)]
mod lag;
#[cfg(test)]
mod long_copies;
#[cfg(test)]
mod many_groups;
#[cfg(all(test, feature = "mutants"))]
mod mutants;
#[cfg(test)]
mod periodic_snapshots;
#[cfg(test)]
mod rebuild;
#[cfg(test)]
mod repair;
#[cfg(test)]
mod versions;

use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, Index};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use raft_node::{
    Config, Failure, Group, Groups, Host as HostResources, OpenError, ProposeError, QueryError,
    StartError,
};
use telemetry::metrics::Registry;
use tempfile::TempDir;
use tokio::task::unconstrained;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use journal::{FAULT, Gate, Journal, LATE_FAULT};
use testkit::{TIMEOUT, eventually as until};

const GROUP: GroupId = GroupId(1);

/// An in-process node without a peer listener.
struct Host {
    groups: Groups,
    tasks: TaskTracker,
    stop: CancellationToken,
    metrics: Registry,
}

impl Host {
    fn open(config: Config) -> Self {
        Self::try_open(config).expect("the directory is free")
    }

    fn try_open(config: Config) -> Result<Self, OpenError> {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let metrics = Registry::default();
        let groups = Groups::open(
            config,
            HostResources {
                tasks: tasks.clone(),
                stop: stop.clone(),
                links: stop.clone(),
                metrics: metrics.clone(),
            },
        )?;
        Ok(Self { groups, tasks, stop, metrics })
    }

    /// Stops the node, and waits for its tasks and its blocking work.
    async fn close(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    async fn journal(&self) -> Group<Journal> {
        self.groups.start(GROUP, Journal::default()).await.expect("the group starts")
    }

    /// Starts a group whose first snapshot blocks until the returned gate is opened.
    async fn start_with_blocked_snapshot(&self, group: GroupId) -> (Group<Journal>, Arc<Gate>) {
        let gate = Gate::closed();
        let machine = Journal { gate: Some(gate.clone()), ..Journal::default() };
        let group = self.groups.start(group, machine).await.expect("the group starts");
        until("the snapshot has started", async || gate.is_waited_for()).await;
        (group, gate)
    }
}

/// Waits until the node in `dir` has written a snapshot of [`GROUP`].
async fn until_snapshot_exists(dir: &TempDir) {
    let file = dir.path().join(format!("snapshots/{:016x}.snapshot", GROUP.0));
    until("a snapshot exists", async || file.exists()).await;
}

fn config(dir: &TempDir) -> Config {
    Config::new(dir.path().to_owned())
}

async fn propose(group: &Group<Journal>, text: &str) -> u64 {
    let command = Bytes::copy_from_slice(text.as_bytes());
    group.propose(command).await.expect("the proposal succeeds").reply
}

async fn lines(group: &Group<Journal>) -> Vec<String> {
    group.query(|journal| journal.lines.clone()).await.expect("the group is running")
}

#[tokio::test]
async fn acknowledged_command_is_visible_to_next_query() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    assert_eq!(propose(&group, "a").await, 1);
    assert_eq!(lines(&group).await, ["a"]);
    host.close().await;
}

#[tokio::test]
async fn commands_survive_restart_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    for text in ["a", "b", "c"] {
        propose(&group, text).await;
    }
    drop(group);
    host.close().await;

    let host = Host::open(config(&dir));
    let group = host.journal().await;
    assert_eq!(lines(&group).await, ["a", "b", "c"]);
    assert_eq!(propose(&group, "d").await, 4);
    host.close().await;
}

/// Every start appends a no-op entry.
#[tokio::test]
async fn read_returns_only_commands() {
    let dir = tempfile::tempdir().unwrap();
    for text in ["a", "b", "c"] {
        let host = Host::open(config(&dir));
        propose(&host.journal().await, text).await;
        host.close().await;
    }
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    for max_bytes in [1, 1 << 20] {
        let mut from = Index(1);
        let mut texts = Vec::new();
        loop {
            let entries = group.read(from, max_bytes).await.unwrap().entries;
            let Some(last) = entries.last() else { break };
            from = last.index.next();
            texts.extend(entries.into_iter().map(|entry| entry.payload));
        }
        assert_eq!(texts, ["a", "b", "c"]);
    }
    host.close().await;
}

#[tokio::test]
async fn restart_increases_term() {
    let dir = tempfile::tempdir().unwrap();
    let mut terms = Vec::new();
    for _ in 0..3 {
        let host = Host::open(config(&dir));
        terms.push(host.journal().await.term());
        host.close().await;
    }
    assert!(terms.is_sorted_by(|a, b| a < b), "{terms:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn proposals_wait_while_apply_task_is_backlogged() {
    /// More than the capacity of the apply task's inbox.
    const VISITS: usize = 5_000;
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    let gate = Gate::closed();
    let busy = group.clone();
    let closed = gate.clone();
    let busy =
        runtime::spawn("lock_machine", async move { busy.local(move |_| closed.pass()).await });
    until("the state machine is locked", async || gate.is_waited_for()).await;
    let mut visits: Vec<_> = (0..VISITS).map(|_| Box::pin(group.local(|_| ()))).collect();
    for visit in &mut visits {
        assert!(unconstrained(visit.as_mut()).now_or_never().is_none());
    }
    let commit = async || group.status().await.unwrap().commit;
    let before = commit().await;
    let mut first = Box::pin(group.propose(Bytes::from_static(b"first")));
    assert!(first.as_mut().now_or_never().is_none());
    until("the first proposal commits", async || before < commit().await).await;

    let mut second = Box::pin(group.propose(Bytes::from_static(b"second")));
    assert!(second.as_mut().now_or_never().is_none());
    // The inbox is FIFO, so the driver has received the proposal when this returns.
    commit().await;
    let result = second.as_mut().now_or_never();
    // Open the gate before asserting, or a failure would hang the test.
    gate.open();
    assert!(result.is_none(), "{result:?}");
    busy.await.unwrap().unwrap();
    join_all(visits).await;
    assert_eq!((first.await.unwrap().reply, second.await.unwrap().reply), (1, 2));
    host.close().await;
}

#[tokio::test]
async fn concurrent_commands_are_each_applied_once() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    let writers = (0..64).map(|writer| {
        let group = group.clone();
        async move {
            for n in 0..10 {
                propose(&group, &format!("{writer}-{n}")).await;
            }
        }
    });
    join_all(writers).await;
    let mut observed = lines(&group).await;
    assert_eq!(observed.len(), 640);
    observed.sort();
    observed.dedup();
    assert_eq!(observed.len(), 640);
    host.close().await;
}

#[tokio::test]
async fn groups_do_not_mix() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let starts = (1..=50).map(|n| host.groups.start(GroupId(n), Journal::default()));
    let groups: Vec<_> = join_all(starts).await.into_iter().map(Result::unwrap).collect();
    join_all(groups.iter().map(|group| async { propose(group, &group.id().to_string()).await }))
        .await;
    for group in &groups {
        assert_eq!(lines(group).await, [group.id().to_string()]);
    }
    host.close().await;
}

#[tokio::test]
async fn snapshot_compacts_log_and_retained_entries_stay_readable() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { snapshot_bytes: 1_000, ..config(&dir) };
    let host = Host::open(config.clone());
    let group = host.journal().await;
    let long = "x".repeat(100);
    for n in 0..200 {
        propose(&group, &format!("{n}-{long}")).await;
    }
    let first = group.query(|journal| journal.first).await.unwrap().expect("it has lines");
    let expected = lines(&group).await;
    until_snapshot_exists(&dir).await;
    drop(group);
    host.close().await;

    let host = Host::open(config);
    let group = host.journal().await;
    assert_eq!(lines(&group).await, expected);
    let restored = group.query(|journal| journal.restored).await.unwrap();
    assert!(restored > 0, "some commands came from the snapshot");
    // The journal retains its first entry, far below the snapshot.
    let entries = group.read(first, 1).await.unwrap().entries;
    assert_eq!(entries[0].index, first);
    assert_eq!(entries[0].payload, format!("0-{long}").as_bytes());
    host.close().await;
}

#[tokio::test]
async fn starting_running_group_fails() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let _group = host.journal().await;
    let second = host.groups.start(GROUP, Journal::default()).await;
    assert!(matches!(second, Err(StartError::Running { group: GROUP })));
    host.close().await;
}

#[tokio::test]
async fn removed_group_rejects_requests_and_stays_removed() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    propose(&group, "a").await;
    host.groups.remove(GROUP).await.unwrap();
    assert_eq!(group.propose(Bytes::from_static(b"b")).await, Err(ProposeError::Stopped));
    assert_eq!(group.query(|_| ()).await, Err(QueryError::Stopped));
    drop(group);
    host.close().await;

    let host = Host::open(config(&dir));
    assert_eq!(lines(&host.journal().await).await, Vec::<String>::new());
    host.close().await;
}

#[tokio::test]
async fn group_can_start_again_after_snapshot_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { snapshot_bytes: 1, ..config(&dir) };
    let host = Host::open(config.clone());
    let group = host.journal().await;
    propose(&group, "a").await;
    until_snapshot_exists(&dir).await;
    drop(group);
    host.close().await;

    let host = Host::open(config);
    let rejecting = Journal { rejects_snapshot: true, ..Journal::default() };
    let result = host.groups.start(GROUP, rejecting).await;
    assert!(matches!(result, Err(StartError::Restore { .. })));
    assert_eq!(lines(&host.journal().await).await, ["a"]);
    host.close().await;
}

/// Otherwise callers would wait forever.
#[tokio::test]
async fn state_machine_panic_is_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    let failed = host.groups.failed();
    let fault = group.propose(Bytes::from_static(FAULT.as_bytes())).await;
    assert_eq!(fault, Err(ProposeError::Indeterminate));
    let failed = tokio::time::timeout(TIMEOUT, failed).await.expect("the failure is reported");
    assert!(matches!(failed, Failure::Task("apply")), "{failed}");
    let end = async {
        let more = async || group.propose(Bytes::from_static(b"more")).await;
        while more().await != Err(ProposeError::Stopped) {}
    };
    tokio::time::timeout(TIMEOUT, end).await.expect("the driver exits too");
    assert_eq!(group.query(|_| ()).await, Err(QueryError::Stopped));
    host.close().await;
}

/// Otherwise the group would never be snapshotted again, and its log would fill the disk.
#[tokio::test]
async fn snapshot_panic_is_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(Config { snapshot_bytes: 1, ..config(&dir) });
    let group = host.journal().await;
    let failed = host.groups.failed();
    propose(&group, LATE_FAULT).await;
    let failed = tokio::time::timeout(TIMEOUT, failed).await.expect("the failure is reported");
    assert!(matches!(failed, Failure::Task("snapshot")), "{failed}");
    host.close().await;
}

/// No later entry arrives that could trigger the second snapshot.
#[tokio::test]
async fn entries_applied_during_snapshot_trigger_another_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(Config { snapshot_bytes: 1, ..config(&dir) });
    let (group, gate) = host.start_with_blocked_snapshot(GROUP).await;
    let failed = host.groups.failed();
    propose(&group, LATE_FAULT).await;
    gate.open();
    let failed = tokio::time::timeout(TIMEOUT, failed).await.expect("the snapshot is attempted");
    assert!(matches!(failed, Failure::Task("snapshot")), "{failed}");
    host.close().await;
}

#[tokio::test]
async fn snapshot_queued_by_concurrency_limit_runs_later() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(Config { snapshot_bytes: 1, ..config(&dir) });
    let (_first, gate) = host.start_with_blocked_snapshot(GroupId(2)).await;
    let (_second, other) = host.start_with_blocked_snapshot(GroupId(3)).await;
    let group = host.journal().await;
    let failed = host.groups.failed();
    propose(&group, LATE_FAULT).await;
    gate.open();
    other.open();
    let failed = tokio::time::timeout(TIMEOUT, failed).await.expect("the snapshot is attempted");
    assert!(matches!(failed, Failure::Task("snapshot")), "{failed}");
    host.close().await;
}

#[tokio::test]
async fn second_open_of_same_directory_fails() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let second = Host::try_open(config(&dir));
    assert!(matches!(second, Err(OpenError::Wal(_))));
    host.close().await;
}

#[tokio::test]
async fn oversized_command_is_rejected_with_limit() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(Config { max_command_bytes: 10, ..config(&dir) });
    let group = host.journal().await;
    let result = group.propose(Bytes::from(vec![b'x'; 11])).await;
    assert_eq!(result, Err(ProposeError::TooLarge { len: 11, max: 10 }));
    host.close().await;
}

/// Otherwise such a command would be rejected as `Overloaded` forever.
#[tokio::test]
async fn command_limit_above_wal_queue_fails_at_open() {
    let dir = tempfile::tempdir().unwrap();
    let wal = config(&dir).wal;
    let max_command_bytes = wal.queue_bytes;
    let result = Host::try_open(Config { max_command_bytes, ..config(&dir) }).err();
    let Some(OpenError::Commands { most, .. }) = result else { panic!("{result:?}") };
    let host = Host::open(Config { max_command_bytes: most, ..config(&dir) });
    let group = host.journal().await;
    group.propose(Bytes::from(vec![b'x'; most])).await.expect("a command at the limit is accepted");
    host.close().await;
}

#[tokio::test]
async fn applied_watcher_is_woken_by_new_entries() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(config(&dir));
    let group = host.journal().await;
    let mut applied = group.applied();
    let before = *applied.borrow_and_update();
    let woken = async {
        let observed = applied.wait_for(|applied| Index(before.0 + 2) <= *applied).await;
        *observed.expect("the group runs")
    };
    let (observed, ()) = tokio::join!(woken, async {
        propose(&group, "a").await;
        propose(&group, "b").await;
    });
    assert_eq!(observed, Index(before.0 + 2));
    host.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_waits_for_next_segment_instead_of_failing() {
    let directory = TempDir::new().expect("a temporary directory");
    let mut config = Config::new(directory.path().to_owned());
    // Each batch fills much of a segment, so segments roll over constantly.
    config.wal.segment_bytes = 512 << 10;
    config.wal.queue_bytes = 128 << 10;
    config.max_command_bytes = 16 << 10;
    let host = Host::open(config);
    let group = host.journal().await;
    let writers = (0..32_u8).map(|writer| {
        let group = group.clone();
        async move {
            for _ in 0..40 {
                let command = Bytes::from(vec![b'a' + writer % 26; 3 << 10]);
                group.propose(command).await.expect("the proposal waits for capacity");
            }
        }
    });
    join_all(writers).await;
    host.close().await;
}
