//! A reader that looked up its messages before their relocation finds them after the log is compacted.

use bytes::Bytes;
use consensus::{GroupId, Index};
use messaging::config::QueueConfig;
use messaging::extension::{ExtensionCommand, Purge};
use messaging::frame::{self, Command, Envelope, Records};
use messaging::ids::{MessageId, Offset};
use messaging::partition::{Key, KeyedRecord, PartitionCommand};
use messaging::queue::{Outgoing, QueueCommand, SettleReason};
use messaging::relocation::{Candidates, DiskSpace, MessageStore};
use raft_node::{Config, Group, StateMachine};

use super::tests::Incarnation;
use super::{Locations, Selection, read_published, read_queued};
use crate::storage::entry_cache::EntryCache;
use crate::storage::state_machine::QueueMachine;

const BODIES: [&str; 4] = ["a", "b", "c", "d"];

async fn start(dir: &tempfile::TempDir) -> Incarnation {
    let mut config = Config::new(dir.path().to_owned());
    config.snapshot_entries = 1;
    Incarnation::start(config).await
}

fn records() -> Records {
    let mut records = Records::default();
    for body in BODIES {
        records.push(&Envelope::default(), body.as_bytes());
    }
    records
}

fn entry(command: &impl Command) -> Bytes {
    frame::encode(1, command, &Records::default())
}

/// Relocates the survivors of the entry `old`, and proposes `filler` until the log has dropped it.
async fn relocate<M: StateMachine>(
    group: &Group<M>,
    store: fn(&M) -> MessageStore<'_>,
    old: Index,
    filler: Bytes,
) {
    let plan = move |machine: &mut M| {
        let store = store(machine);
        Candidates::of(store).into_pass().next_step(store, DiskSpace::Available).remove(0)
    };
    let mut relocation = group.local(plan).await.unwrap();
    relocation.copy(old, &group.read_at(&[old]).await.unwrap()[0].payload);
    group.propose(relocation.finish(1).unwrap()).await.unwrap();
    testkit::eventually("the old entry is compacted", async || {
        group.propose(filler.clone()).await.unwrap();
        group.read_at(&[old]).await.unwrap().is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outdated_locations_in_partition_yield_surviving_messages() {
    let records = records();
    let keyed = (0..)
        .zip(&records.sizes)
        .map(|(key, size)| KeyedRecord { key: Key([key; 16]), size: *size });
    let publishes = [
        PartitionCommand::Publish { idempotency_key: None, sizes: records.sizes.clone() },
        PartitionCommand::PublishKeyed {
            idempotency_key: None,
            producer: None,
            records: keyed.collect(),
        },
    ];
    for publish in publishes {
        let dir = tempfile::tempdir().unwrap();
        let node = start(&dir).await;
        let group = &node.group;
        let old = group.propose(frame::encode(7, &publish, &records)).await.unwrap().index;
        let outdated =
            group.query(|machine| Locations::page(machine, 0, 9)).await.unwrap().locations;
        let mut purge = Purge::before(Offset(2));
        purge.span_bytes = 2 * records.sizes[0].total();
        group
            .propose(ExtensionCommand::Purge(purge).payload(8, &Records::default()))
            .await
            .unwrap();
        let trim = entry(&PartitionCommand::Trim);
        relocate(group, |machine| MessageStore::Partition(&machine.state), old, trim).await;

        let messages = read_published(group, &outdated, &mut |_| Selection::Take).await.unwrap();
        let read: Vec<_> = messages
            .iter()
            .map(|message| (message.offset, message.at_ms, &message.record.body[..]))
            .collect();
        assert_eq!(read, [(2, 7, &b"c"[..]), (3, 7, &b"d"[..])]);
        node.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outdated_location_in_queue_yields_message() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir).await;
    let group = node.groups.start(GroupId(8), QueueMachine::default()).await.unwrap();
    let configure = entry(&QueueCommand::Configure { version: 1, config: QueueConfig::default() });
    group.propose(configure.clone()).await.unwrap();
    let records = records();
    let messages = vec![Outgoing { size: records.sizes[0], ..Outgoing::default() }; BODIES.len()];
    let send = QueueCommand::Send { idempotency_key: None, messages };
    let old = group.propose(frame::encode(1, &send, &records)).await.unwrap().index;
    let id = MessageId(3);
    let outdated = group.query(move |machine| machine.state.get(id)).await.unwrap().unwrap();
    let settle = QueueCommand::Settle { why: SettleReason::Acked, items: vec![(1, 0), (2, 0)] };
    group.propose(entry(&settle)).await.unwrap();
    relocate(&group, |machine| MessageStore::Queue(&machine.state), old, configure).await;

    let read = read_queued(&group, &[(id, &outdated)], &EntryCache::default()).await.unwrap();
    assert_eq!(read[0].body, "c");
    drop(group);
    node.end().await;
}
