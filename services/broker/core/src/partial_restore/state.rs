//! Restores the state of a topic or queue that only Kafka clients, SQS clients or deliveries create.

use api::problem::Code;
use archive::partial::{
    ExactTopic, GroupOffset, QueueImport, SettledMessages, SqsMetadata, TopicImport,
};
use chassis::problem::Problem;
use erased::boxed;
use kafka::ErrorCode;
use kafka::group::{Committed, GroupRequest, MemberRef};
use messaging::catalog::{
    Catalog, CatalogCommand, KeyHash, MAX_REPLICAS, ReplicationFactor, SettingChange,
    TopicDefinition, TopicSettings,
};
use messaging::frame::{self, Records};
use messaging::ids::Name;
use messaging::partition::PartitionCommand;
use messaging::subscription::{Settle, SettleReason};
use serde_json::Value;

use crate::broker::Broker;
use crate::directory::{QueueHandle, TopicHandle};
use crate::error::{MessageError, NotFound};
use crate::route::OnFullDisk;
use crate::route::served_by::ServedBy;

/// The generation of a restored subscription, which has had one seek.
const RESTORED_GENERATION: u32 = 1;

pub fn exact_topic(topic: &TopicHandle) -> ExactTopic {
    let settings = postcard::to_stdvec(&(topic.key_hash, &topic.settings));
    let settings = settings.expect("encoding settings into a Vec cannot fail");
    ExactTopic::new(topic.partition_count(), topic.entry.replicas, settings.into())
}

pub fn sqs_metadata(queue: &QueueHandle) -> SqsMetadata {
    let mut metadata = SqsMetadata::default();
    metadata.notes = queue.entry.notes.to_string();
    metadata.drops_expired = queue.entry.config.drop_expired;
    metadata.has_zero_ack_deadline = queue.entry.config.policy.ack_timeout_ms == 0;
    metadata
}

fn invalid(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}

#[boxed]
pub async fn into_topic(broker: &Broker, name: &Name, request: TopicImport) -> Result<(), Problem> {
    let directory = broker.node.current_directory().await.map_err(MessageError::from)?;
    match request {
        TopicImport::Create(topic) => {
            let define = |catalog: &Catalog| definition(catalog, name, &topic);
            broker.catalog.define_topic(define).await.map(drop)
        }
        TopicImport::Commit { group, offsets } => {
            let topic = directory.topic(name)?;
            commit(broker, &topic, &group, offsets).await
        }
        TopicImport::Settle(settled) => {
            let topic = directory.topic(name)?;
            settle(broker, &topic, settled).await
        }
        _ => Err(invalid("unknown import request")),
    }
}

/// Validates the settings, and derives the hidden properties as for any new topic.
fn definition(
    catalog: &Catalog,
    name: &Name,
    topic: &ExactTopic,
) -> Result<TopicDefinition, Problem> {
    if let Some(existing) = catalog.topic_definition(name) {
        return Ok(existing);
    }
    let (key_hash, archived) =
        postcard::from_bytes::<(KeyHash, TopicSettings)>(&topic.settings).map_err(invalid)?;
    let initial = if archived.follows_kafka_rules() {
        TopicSettings::with_kafka_rules(archived.default_retention())
            .for_new_kafka_topic(catalog, name)
    } else {
        TopicSettings::default()
    };
    let changes: Vec<_> =
        archived.iter().map(|(setting, value)| (setting, SettingChange::Set(value))).collect();
    // In a smaller cluster, the topic gains its other replicas when brokers join.
    let copies = ReplicationFactor { asked: None, default: topic.replicas.clamp(1, MAX_REPLICAS) };
    let mut definition = TopicDefinition::new(name.clone(), copies);
    definition.partitions = topic.partitions;
    definition.key_hash = key_hash;
    definition.settings = initial.changed(&changes).map_err(invalid)?;
    Ok(definition)
}

async fn commit(
    broker: &Broker,
    topic: &TopicHandle,
    group: &str,
    offsets: Vec<GroupOffset>,
) -> Result<(), Problem> {
    let mut commits = Vec::new();
    for GroupOffset { partition, offset, metadata, .. } in offsets {
        topic.partition(partition)?;
        let mut committed = Committed::default();
        committed.offset = i64::try_from(offset).map_err(invalid)?;
        committed.metadata = metadata;
        committed.topic_created_ms = topic.entry.created_ms;
        commits.push(((topic.name.to_string(), partition.cast_signed()), committed));
    }
    let shard = broker.consumer_groups.find_or_create(group).await?;
    let request = GroupRequest::Commit(MemberRef::default(), commits);
    let Err(error) = broker.consumer_groups.call(&shard, group, request).await? else {
        return Ok(());
    };
    let is_loading = error == ErrorCode::CoordinatorNotAvailable;
    let code = if is_loading { Code::Unavailable } else { Code::Conflict };
    Err(Problem::new(code, format!("the consumer group has rejected the offsets: {error:?}")))
}

async fn settle(
    broker: &Broker,
    topic: &TopicHandle,
    settled: SettledMessages,
) -> Result<(), Problem> {
    let subscription = settled.subscription.parse::<Name>().map_err(invalid)?;
    let id = topic.subscription(&subscription)?.entry.id;
    let partition = topic.partition(settled.partition)?;
    let items = settled.offsets.iter().map(|offset| (*offset, 0)).collect();
    let settle = Settle { generation: RESTORED_GENERATION, why: SettleReason::Acked, items };
    let command = PartitionCommand::Settle { id, settle };
    let payload = frame::encode(broker.node.now_ms(), &command, &Records::default());
    broker.router.propose(partition, payload, OnFullDisk::Allow, &mut ServedBy::None).await?;
    Ok(())
}

#[boxed]
pub async fn into_queue(broker: &Broker, name: &Name, request: QueueImport) -> Result<(), Problem> {
    match request {
        QueueImport::SetSqs(metadata) => {
            let edit = |catalog: &Catalog| set_sqs(catalog, name, &metadata);
            broker.catalog.update(edit).await.map(drop)
        }
        QueueImport::CompareSqs(metadata) => {
            let directory = broker.node.current_directory().await.map_err(MessageError::from)?;
            compare_sqs(&metadata.notes, &directory.queue(name)?.entry.notes)
        }
        _ => Err(invalid("unknown import request")),
    }
}

fn set_sqs(
    catalog: &Catalog,
    name: &Name,
    metadata: &SqsMetadata,
) -> Result<CatalogCommand, Problem> {
    let queue = catalog.queues().get(name).ok_or_else(|| NotFound::Queue(name.clone()))?;
    let mut config = queue.config.clone();
    config.drop_expired |= metadata.drops_expired;
    if metadata.has_zero_ack_deadline {
        config.policy.ack_timeout_ms = 0;
    }
    Ok(CatalogCommand::PutQueueAs {
        name: name.clone(),
        seen: Some((queue.group, queue.version)),
        config,
        notes: metadata.notes.clone(),
        copies: ReplicationFactor { asked: None, default: queue.replicas },
    })
}

/// Fails with the names of the archived tags and attributes that have other values in the live queue.
fn compare_sqs(archived: &str, live: &str) -> Result<(), Problem> {
    let archived: Value = serde_json::from_str(archived).unwrap_or_default();
    let live: Value = serde_json::from_str(live).unwrap_or_default();
    let mut differing = Vec::new();
    for section in ["attributes", "tags"] {
        for (name, value) in archived[section].as_object().into_iter().flatten() {
            if live[section].get(name) != Some(value) {
                differing.push(name.as_str());
            }
        }
    }
    if differing.is_empty() {
        return Ok(());
    }
    Err(Problem::new(Code::Conflict, format!("the archive has other values for {differing:?}")))
}
