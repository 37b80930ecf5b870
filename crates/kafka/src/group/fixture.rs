//! A coordinator with a log and topics in memory, for tests.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::embedded::{EmbeddedSubscription, NamedPartitions};
use super::{
    Committed, Coordinator, GroupReply, GroupRequest, Join, MemberRef, Outcome, State,
    StoredRecord, Ticket, Topic, TopicId, Topics, Write,
};
use crate::codec::Value as _;
use crate::wire::Writer;

pub(super) const SESSION_MS: u64 = 10_000;
pub(super) const REBALANCE_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct TestTopics {
    revision: u64,
    /// The ID and the partition count of each topic.
    topics: BTreeMap<String, (TopicId, u32)>,
}

impl TestTopics {
    /// Creates a topic, or sets the partition count of an existing one.
    pub(super) fn put(&mut self, name: &str, partition_count: u32) {
        self.revision += 1;
        let id = u128::from(self.revision).to_be_bytes();
        self.topics.entry(name.to_owned()).or_insert((id, 0)).1 = partition_count;
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.revision += 1;
        self.topics.remove(name);
    }
}

impl Topics for TestTopics {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn by_name(&self, name: &str) -> Option<Topic<'_>> {
        let (name, (id, count)) = self.topics.get_key_value(name)?;
        Some(Topic::new(name, *id, *count))
    }

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>> {
        self.all().into_iter().find(|topic| topic.id == id)
    }

    fn all(&self) -> Vec<Topic<'_>> {
        self.topics.iter().map(|(name, (id, count))| Topic::new(name, *id, *count)).collect()
    }
}

/// A coordinator of the group `g`.
pub(super) struct Fixture {
    pub(super) coordinator: Coordinator,
    pub(super) topics: TestTopics,
    pub(super) log: Vec<StoredRecord>,
    pub(super) replies: BTreeMap<Ticket, Outcome>,
    pub(super) tickets: Ticket,
    pub(super) now_ms: u64,
    pub(super) started_writes: VecDeque<Write>,
}

fn new_coordinator(id_seed: u64) -> Coordinator {
    Coordinator::new(id_seed, 0).with_consumer_session_ms(SESSION_MS)
}

impl Default for Fixture {
    fn default() -> Self {
        Self {
            coordinator: new_coordinator(0),
            topics: TestTopics::default(),
            log: Vec::new(),
            replies: BTreeMap::new(),
            tickets: 0,
            now_ms: 0,
            started_writes: VecDeque::new(),
        }
    }
}

impl Fixture {
    pub(super) fn start(&mut self, request: GroupRequest) -> Ticket {
        self.tickets += 1;
        let topics: &dyn Topics = &self.topics;
        self.coordinator.handle_with_topics(self.tickets, "g", request, Some(topics), self.now_ms);
        self.tickets
    }

    /// Makes the oldest writes durable, and collects the replies.
    pub(super) fn complete_writes(&mut self, max_count: usize) {
        self.started_writes.extend(self.coordinator.take_writes());
        let count = max_count.min(self.started_writes.len());
        for write in self.started_writes.drain(..count) {
            self.log.extend_from_slice(write.records());
            self.coordinator.complete(write, self.now_ms);
        }
        for (ticket, outcome) in self.coordinator.take_replies() {
            assert_eq!(self.replies.insert(ticket, outcome), None, "a second reply");
        }
    }

    pub(super) fn flush(&mut self) {
        self.complete_writes(usize::MAX);
    }

    pub(super) fn reply(&mut self, ticket: Ticket) -> Option<Outcome> {
        self.flush();
        self.replies.get(&ticket).cloned()
    }

    pub(super) fn call(&mut self, request: GroupRequest) -> Outcome {
        let ticket = self.start(request);
        self.reply(ticket).unwrap()
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        self.coordinator.tick(self.now_ms);
        self.flush();
    }

    /// Loses the writes that are not durable, and loads a new coordinator.
    pub(super) fn fail_over(&mut self) {
        self.started_writes.clear();
        self.coordinator = new_coordinator(self.tickets);
        for (key, value) in &self.log {
            self.coordinator.load(key, value, self.now_ms).unwrap();
        }
    }

    /// Keeps only the last record of each key, unless that deletes the key.
    pub(super) fn compact(&mut self) {
        let mut compacted: Vec<StoredRecord> = Vec::new();
        for record in self.log.drain(..) {
            compacted.retain(|(key, _)| *key != record.0);
            compacted.push(record);
        }
        compacted.retain(|(_, value)| !value.is_empty());
        self.log = compacted;
    }

    pub(super) fn member(&mut self, join: Ticket) -> MemberRef {
        let Some(Ok(GroupReply::Joined(joined))) = self.reply(join) else { panic!("not joined") };
        MemberRef { generation: joined.generation, id: joined.member_id, instance_id: None }
    }

    /// Makes a classic member the only one of the group, with the assignment `all`.
    pub(super) fn sole_member(&mut self, instance_id: Option<&str>) -> MemberRef {
        let ticket = self.start(join("", instance_id));
        let member = MemberRef { instance_id: instance_id.map(Into::into), ..self.member(ticket) };
        let sync = GroupRequest::Sync(member.clone(), vec![(member.id.clone(), "all".into())]);
        assert_eq!(self.call(sync), Ok(GroupReply::Assigned("all".into())));
        member
    }

    pub(super) fn offsets(&mut self) -> Vec<i64> {
        let reply = self.call(GroupRequest::FetchOffsets(None));
        let Ok(GroupReply::FetchedOffsets(fetched)) = reply else { panic!("{reply:?}") };
        fetched.committed.iter().map(|(_, offset)| offset.committed.offset).collect()
    }

    pub(super) fn state(&mut self) -> State {
        let (_, group) = self.call(GroupRequest::Describe).unwrap().into_description().unwrap();
        group.state
    }
}

fn join_with(member_id: &str, instance_id: Option<&str>, metadata: Bytes) -> Box<Join> {
    Box::new(Join {
        member_id: member_id.into(),
        instance_id: instance_id.map(Into::into),
        session_timeout_ms: SESSION_MS.try_into().unwrap(),
        rebalance_timeout_ms: REBALANCE_MS.try_into().unwrap(),
        protocol_type: "consumer".into(),
        protocols: vec![("range".into(), metadata)],
        ..Join::default()
    })
}

/// Returns a join whose subscription the coordinator cannot read.
pub(super) fn join(member_id: &str, instance_id: Option<&str>) -> GroupRequest {
    GroupRequest::Join(join_with(member_id, instance_id, "topics".into()))
}

/// Returns the join of a classic consumer.
pub(super) fn consumer_join(
    member_id: &str,
    instance_id: Option<&str>,
    topics: &[&str],
    owned: Vec<NamedPartitions>,
) -> Box<Join> {
    let mut writer = Writer::default();
    writer.format.version = 1;
    1_i16.write(&mut writer);
    let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
    EmbeddedSubscription::default().topics(topics).owned_partitions(owned).write(&mut writer);
    join_with(member_id, instance_id, writer.bytes.into())
}

/// Commits partition 0 of the topic `t`.
pub(super) fn commit(member: &MemberRef, offset: i64) -> GroupRequest {
    let committed = Committed { offset, ..Committed::default() };
    GroupRequest::Commit(member.clone(), vec![(("t".into(), 0), committed)])
}
