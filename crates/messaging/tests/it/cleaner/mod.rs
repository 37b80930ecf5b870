//! The cleaner of compacted partitions: its schedule, the entries that it writes, and a model.

mod host;
mod model;

use std::io::Write as _;

use bytes::Bytes;
use consensus::Index;
use messaging::catalog::Kind;
use messaging::cleaner::{Backlog, Pass, PassOptions};
use messaging::config::Retention;
use messaging::ids::Offset;
use messaging::partition::{
    BatchOrigin, Marker, Partition, PartitionCommand, PartitionReply, RecordSequence,
    TransactionId, TransactionOutcome,
};
use messaging::salvage::{self, DamagedLog};

use host::{Host, Message, TestBatch, message};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;

/// Returns one message of 1 KiB for each key.
fn large_messages(keys: std::ops::Range<u32>) -> Vec<Message> {
    keys.map(|key| message(key, &"x".repeat(1_024))).collect()
}

fn due_in(host: &Host) -> Option<u64> {
    Some(Backlog::of(&host.partition, &host.policy, host.now).due_ms?.saturating_sub(host.now))
}

#[test]
fn superseded_message_stays_for_a_minute_and_log_start_does_not_move() {
    let mut host = Host::converted();
    host.produce(&[message(1, "a"), message(2, "b")]);
    host.now += 10_000;
    host.publish(&[message(1, "c"), message(2, "d")], false);
    assert_eq!(due_in(&host), Some(MINUTE_MS));
    host.clean_after(MINUTE_MS - 1);
    assert_eq!((host.offsets(), due_in(&host)), (vec![0, 1, 2, 3], Some(10_001)));
    host.clean_after(1);
    assert_eq!((host.offsets(), due_in(&host)), (vec![2, 3], None));
    assert_eq!(host.partition.log_start(), Offset(0));
}

#[test]
fn minimum_lag_counts_from_producer_timestamp() {
    let mut host = Host::converted();
    host.now = 10 * DAY_MS;
    host.policy.min_lag_ms = DAY_MS;
    for (value, timestamp) in [("a", 0), ("b", 1), ("c", host.now)] {
        host.append(&TestBatch::new(&[message(1, value)], timestamp), BatchOrigin::Anonymous);
    }
    assert_eq!(due_in(&host), Some(MINUTE_MS + 10_000), "the recent record delays no other one");
    host.clean_after(MINUTE_MS);
    assert_eq!((host.offsets(), due_in(&host)), (vec![1, 2], Some(DAY_MS - MINUTE_MS + 10_000)));
    host.clean_after(DAY_MS - MINUTE_MS);
    assert_eq!(host.offsets(), [2]);
}

#[test]
fn pass_that_finds_only_recent_records_is_not_repeated() {
    let mut host = Host::converted();
    host.now = 10 * DAY_MS;
    host.policy.min_lag_ms = DAY_MS;
    let batch = TestBatch::new(&[message(1, "a"), message(1, "b")], host.now);
    host.append(&batch, BatchOrigin::Anonymous);
    host.clean_after(2 * MINUTE_MS);
    assert_eq!(host.offsets(), [0, 1]);
    assert_eq!(due_in(&host), Some(DAY_MS - 2 * MINUTE_MS + 10_000));
}

#[test]
fn old_tombstone_is_retained_from_its_first_pass() {
    let mut host = Host::converted();
    host.now = 10 * DAY_MS;
    host.append(&TestBatch::new(&[message(1, "a"), message(1, "")], 0), BatchOrigin::Anonymous);
    host.clean_after(2 * DAY_MS);
    assert_eq!((host.offsets(), due_in(&host)), (vec![1], Some(DAY_MS + 10_000)));
    host.clean_after(DAY_MS - 1);
    assert_eq!(host.offsets(), [1]);
    host.clean_after(1);
    assert_eq!((host.spans(), due_in(&host)), (vec![], None));
    assert_eq!((host.partition.next(), host.partition.retained()), (Offset(2), vec![]));
}

#[test]
fn large_partition_waits_for_dirty_ratio_size_delay_or_maximum_lag() {
    let mut host = Host::converted();
    for first in (0..3_200).step_by(200) {
        host.produce(&large_messages(first..first + 200));
    }
    assert_eq!(host.clean_after(MINUTE_MS), 0, "no record is superseded");
    host.produce(&large_messages(0..100));
    host.now += MINUTE_MS;
    assert_eq!(due_in(&host), Some(10_000 + 3 * 10_000));
    // The partition has 3.2 MiB, and shares the cleaner with 32 times as many as run at the full rate.
    host.policy.dirty_partitions = 1_024;
    let weighted_mib = (host.partition.bytes() * 32) >> 20;
    assert_eq!(due_in(&host), Some(10_000 + weighted_mib * 10_000));
    host.policy.min_dirty_ratio = 0.9;
    assert!(due_in(&host) > Some(1_000 * DAY_MS));
    host.policy.max_lag_ms = 5 * MINUTE_MS;
    assert_eq!(due_in(&host), Some(4 * MINUTE_MS));
    host.policy.min_dirty_ratio = 0.01;
    assert_eq!(due_in(&host), Some(10_000));

    let before = host.spans();
    assert_eq!(host.clean_after(0), 1);
    assert_eq!(host.spans()[1..], before[1..], "only the first span has changed");
    host.compact_log();
    assert!(!host.log.contains_key(&before[0].first_index));
}

#[test]
fn delay_ends_when_a_segment_of_data_follows() {
    let mut host = Host::converted();
    host.policy.segment_bytes = 500 << 10;
    for _ in 0..4 {
        host.produce(&large_messages(0..300));
        host.now += 1;
    }
    host.clean_after(0);
    assert_eq!(host.offsets(), (300..1_200).collect::<Vec<_>>());
}

#[test]
fn many_passes_with_small_map_leave_few_spans() {
    let mut host = Host::converted();
    for round in 0..100 {
        host.produce(&[
            message(0, "hot"),
            message(round + 1, "cold"),
            message(round + 200, "cold"),
        ]);
        host.now += MINUTE_MS;
        while host.partition.is_dirty() {
            let mut pass = host.start_pass(2);
            host.finish_pass(&mut pass, None);
        }
    }
    assert_eq!(host.partition.messages(), 201);
    assert!(host.spans().len() <= 8, "{:?}", host.spans());
}

#[test]
fn rewrite_is_ignored_after_change_of_settings_purge_or_publish() {
    let configure = PartitionCommand::Configure { version: 1, retention: Retention::default() };
    let changes: [&dyn Fn(&mut Host); 3] =
        [&|host| drop(host.run(&configure)), &|host| host.purge(1), &|host| {
            drop(host.produce(&[message(3, "d")]))
        }];
    for change in changes {
        let mut host = Host::converted();
        host.produce(&[message(1, "a"), message(2, "b"), message(2, "c")]);
        host.now += MINUTE_MS;
        let mut pass = host.start_pass(9);
        assert!(host.execute(&mut pass, None).unwrap().is_empty());
        let rewritten = host.execute(&mut pass, None).unwrap().remove(0);
        change(&mut host);
        let before = host.messages();
        assert_eq!(host.apply(rewritten.payload), PartitionReply::NotUnderstood);
        assert_eq!(host.messages(), before);
    }
}

#[test]
fn full_disk_frees_mostly_dead_spans_beyond_first_key_map() {
    let mut host = Host::converted();
    // Each batch fills a span. The first loses one record, and the third loses all.
    for keys in [0..300, 299..600, 600..900, 600..900] {
        host.produce(&large_messages(keys));
    }
    host.now += MINUTE_MS;
    let mut options = PassOptions::new(600, 1);
    for (rewrites, resume_at) in [(0, Some(601)), (1, None)] {
        let mut pass = Pass::new(&host.partition, host.policy, host.now, options);
        assert_eq!(host.finish_pass(&mut pass, Some(0)), rewrites);
        assert_eq!((pass.resume_at(), host.partition.clean_until()), (resume_at, 0));
        options.resume_at = resume_at;
    }
    assert_eq!(host.partition.messages(), 901);
    host.clean_after(0);
    assert_eq!(host.partition.messages(), 900);
}

#[test]
fn fetch_plan_is_outdated_before_its_abort_marker_expires() {
    let mut host = Host::converted();
    host.policy.delete_retention_ms = 0;
    for (sequence, outcome) in [(0, TransactionOutcome::Abort), (1, TransactionOutcome::Commit)] {
        let id = TransactionId::new(7, 0, u64::from(sequence) + 1);
        host.apply(id.open_payload(host.now));
        let batch = TestBatch { producer: Some(7), ..TestBatch::new(&[message(1, "a")], host.now) };
        host.append(&batch, BatchOrigin::Transactional(RecordSequence::new(7, 0, sequence, false)));
        let marker = TestBatch {
            count: 1,
            producer: Some(7),
            marker: Some(outcome),
            ..TestBatch::default()
        };
        host.append(&marker, BatchOrigin::Marker(Marker::new(id, outcome)));
    }
    let plan = host.plan_fetch(0..4);
    assert!(host.is_current(&plan));
    host.clean_after(MINUTE_MS);
    assert!(!host.is_current(&plan));
    assert_eq!(host.read_planned(&plan), [2]);
    host.clean_after(1);
    assert!(host.read_planned(&plan).is_empty(), "the outdated list hides the committed record");
    assert_eq!(host.read_committed(), [2]);
}

/// The log of a host that has lost its snapshot.
impl DamagedLog for Host {
    fn snapshot(&self) -> Option<(Index, &[u8])> {
        None
    }

    fn last(&self) -> Index {
        self.last
    }

    fn next_stored(&self, after: Index) -> Option<Index> {
        self.log.range(after.next()..).next().map(|(index, _)| *index)
    }

    fn is_lost(&self, index: Index) -> bool {
        !self.log.contains_key(&index)
    }

    fn read(&self, index: Index) -> Bytes {
        self.log.get(&index).cloned().unwrap_or_default()
    }
}

#[test]
fn salvage_without_snapshot_keeps_rewritten_messages_before_later_ones() {
    let mut host = Host::converted();
    host.produce(&[message(1, "a"), message(2, "b"), message(3, "c"), message(2, "d")]);
    host.convert();
    host.now += MINUTE_MS;
    host.publish(&[message(1, "e")], true);
    host.clean_after(0);
    host.compact_log();
    let expected: Vec<_> = host.messages().into_values().collect();

    let kind = Kind::Partition { topic: "t".parse().unwrap(), number: 0 };
    let mut snapshot = Vec::new();
    let export = salvage::group(&kind, &host, 0).unwrap().export;
    export.encode(&mut |part| snapshot.write_all(&part.into_bytes())).unwrap();
    host.partition = Partition::new();
    host.partition.restore(&snapshot).unwrap();
    assert_eq!(host.messages().into_values().collect::<Vec<_>>(), expected);
    assert_eq!((expected.len(), host.partition.messages()), (4, 4));
}
