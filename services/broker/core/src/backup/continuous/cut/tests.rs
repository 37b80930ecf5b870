use consensus::NodeId;
use kafka::transaction::{Participants, State, TopicRef};
use messaging::catalog::{BrokerRegistration, CatalogCommand, ReplicationFactor, VERSION};
use messaging::config::{QueueConfig, Retention};
use messaging::frame::{self, Envelope, Records};
use messaging::partition::{AppendBatch, BatchInfo, BatchOrigin, KeyedRecord, Marker};
use messaging::partition::{PartitionCommand, TransactionId, TransactionOutcome};
use messaging::queue::{QueueCommand, SettleReason};

use super::*;
use crate::directory::{GROUPS_TOPIC, TRANSACTIONS_TOPIC};
use crate::topics::publish::compaction_key;

const DEAD: GroupId = GroupId(2);
const JOBS: GroupId = GroupId(3);
const INBOX: GroupId = GroupId(4);
/// The partitions of the topic `t`.
const PARTITIONS: [GroupId; 3] = [GroupId(5), GroupId(6), GroupId(7)];
const COORDINATOR: GroupId = GroupId(8);
const OFFSETS: GroupId = GroupId(9);
const COMMIT: kafka::group::Marker = kafka::group::Marker::Commit;

/// A restore in which the index of each entry is its time.
struct Fixture {
    catalog: Catalog,
    cut: Cut,
}

impl Fixture {
    /// `inbox` dead-letters to `jobs`, and that to `dead`.
    fn new() -> Self {
        let mut catalog = Catalog::default();
        let mut apply = |command: CatalogCommand| {
            catalog.apply(&frame::encode(1, &command, &Records::default())).unwrap();
        };
        let announced = BrokerRegistration {
            name: "b".to_owned(),
            client_url: "http://b:7070".to_owned(),
            peer_url: "http://b:7071".to_owned(),
            zone: String::new(),
            version: VERSION,
        };
        apply(CatalogCommand::Announce { node: NodeId(1), announced });
        for (name, target) in [("dead", None), ("jobs", Some("dead")), ("inbox", Some("jobs"))] {
            let dead_letter = target.map(|target| target.parse().unwrap());
            let config = QueueConfig { dead_letter, ..QueueConfig::default() };
            let copies = ReplicationFactor::default();
            apply(CatalogCommand::PutQueue { name: name.parse().unwrap(), config, copies });
        }
        apply(CatalogCommand::PutTopic {
            name: "t".parse().unwrap(),
            partitions: Some(3),
            retention: Retention::default(),
            copies: ReplicationFactor::default(),
        });
        Self { catalog, cut: Cut::default() }
    }

    fn add(&mut self, group: GroupId, time_ms: u64, payload: &Bytes) {
        let hidden = |topic: &str| Kind::Partition { topic: topic.parse().unwrap(), number: 0 };
        let kind = match group {
            COORDINATOR => hidden(TRANSACTIONS_TOPIC),
            OFFSETS => hidden(GROUPS_TOPIC),
            _ => self.catalog.groups()[&group].kind.clone(),
        };
        self.cut.add(group, &kind, &TimedEntry { index: Index(time_ms), time_ms, payload });
    }

    fn advance(&mut self, time_ms: u64, lagging: &[(GroupId, u64)]) -> Vec<(GroupId, u64)> {
        let lagging: BTreeMap<_, _> = lagging.iter().copied().collect();
        let advanced = self.cut.advance(time_ms, &lagging, [&self.catalog; 2]);
        advanced.into_iter().map(|(group, index)| (group, index.0)).collect()
    }
}

fn settle(why: SettleReason) -> Bytes {
    frame::encode(1, &QueueCommand::Settle { why, items: vec![(1, 1)] }, &Records::default())
}

fn keyed(key: &str, value: &[u8]) -> Bytes {
    let mut records = Records::default();
    records.push(&Envelope { key: Some(key.to_owned()), ..Envelope::default() }, value);
    let keyed = vec![KeyedRecord { key: compaction_key(key.as_bytes()), size: records.sizes[0] }];
    let command =
        PartitionCommand::PublishKeyed { idempotency_key: None, producer: None, records: keyed };
    frame::encode(1, &command, &records)
}

/// The stored state of the producer 7, whose transaction has the first two partitions.
fn coordinator_record(state: State) -> Bytes {
    let mut participants = Participants::default();
    participants.topics.insert(TopicRef::new("t".to_owned(), 1), [0, 1].into());
    let absent = None::<u64>;
    let fields =
        (7_i64, 0_i16, absent, false, 0_u32, state, 1_u64, absent, participants, absent, 0_u64);
    keyed("t/id", &postcard::to_extend(&fields, vec![1_u8]).unwrap())
}

#[test]
fn move_to_lagging_queue_holds_back_its_sources_until_that_catches_up() {
    let mut fixture = Fixture::new();
    fixture.add(JOBS, 10, &settle(SettleReason::DeadLettered));
    fixture.add(JOBS, 11, &settle(SettleReason::Acked));
    fixture.add(JOBS, 12, &settle(SettleReason::DeadLettered));
    fixture.add(INBOX, 11, &settle(SettleReason::DeadLettered));
    fixture.add(INBOX, 13, &settle(SettleReason::DeadLettered));
    assert_eq!(fixture.advance(20, &[(DEAD, 10)]), [(JOBS, 11), (INBOX, 11)]);
    assert_eq!(fixture.cut.earlier_points()[&INBOX], EarlierPoint { time_ms: 12, cause: DEAD });

    for time_ms in 21..100 {
        fixture.add(JOBS, time_ms, &settle(SettleReason::Acked));
        assert!(fixture.advance(time_ms, &[(DEAD, 10)]).is_empty());
    }
    assert_eq!(fixture.cut.provisional[&JOBS].len(), 1);
    assert_eq!(fixture.advance(100, &[]), [(JOBS, 99), (INBOX, 13)]);
    assert!(fixture.cut.earlier_points().is_empty());
}

#[test]
fn only_possible_destination_holds_back_move() {
    for (why, lagging, is_held) in [
        (SettleReason::DeadLettered, INBOX, false),
        (SettleReason::Redriven, INBOX, true),
        (SettleReason::Redriven, PARTITIONS[0], false),
    ] {
        let mut fixture = Fixture::new();
        fixture.add(JOBS, 12, &settle(why));
        assert_eq!(fixture.advance(20, &[(lagging, 10)]).is_empty(), is_held, "{why:?}");
    }
}

#[test]
fn commit_needs_all_records_and_its_completion_needs_all_markers() {
    let [healthy, participant, unrelated] = PARTITIONS;
    let marker = Marker::new(TransactionId::new(7, 0, 1), TransactionOutcome::Commit);
    let marker = AppendBatch::new(BatchInfo::kafka(1, 0, 0), BatchOrigin::Marker(marker), 0);
    for (lagging, expected) in [
        ((participant, 11), vec![(COORDINATOR, 10)]),
        ((participant, 12), vec![(healthy, 13), (COORDINATOR, 12), (OFFSETS, 13)]),
        ((unrelated, 5), vec![(healthy, 13), (COORDINATOR, 14), (OFFSETS, 13)]),
    ] {
        let mut fixture = Fixture::new();
        fixture.add(healthy, 13, &marker.payload(1, &[]));
        fixture.add(OFFSETS, 13, &keyed("p/7/t/0/group", &[]));
        fixture.add(COORDINATOR, 10, &coordinator_record(State::Ongoing));
        fixture.add(COORDINATOR, 12, &coordinator_record(State::Prepare(COMMIT)));
        fixture.add(COORDINATOR, 14, &coordinator_record(State::Complete(COMMIT)));
        assert_eq!(fixture.advance(20, &[lagging]), expected, "{lagging:?}");
    }
}
