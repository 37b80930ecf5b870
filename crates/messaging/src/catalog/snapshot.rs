//! The snapshot format of the catalog.
//!
//! A snapshot is a sequence of optional sections and then a body. Each starts with a tag byte.
//!
//! | Order | Tag | Content | Written if |
//! | --- | --- | --- | --- |
//! | First | [`suspension::TAG`] | Suspension | an activity is suspended |
//! | Second | [`WITH_GROWTH`] | Reducing drains, topic growth | a drain reduces replicas, or a topic has gained partitions |
//! | Third | [`PLUGIN_VERSION`] | Nothing | an exchange is an `x-jms-topic` or `x-delayed-message` |
//! | 0 | [`WITH_CAPTURES`] | Captures | a topic or queue has a capture |
//! | 1 | [`WITH_ROUTING`] | Routing table | the table is not empty, or section 1a follows |
//! | 1a | [`queue_options::TAG`] | Queue options | a queue has options or an extended name, or a broker was evicted |
//! | 1b | [`retired_queues::TAG`] | Retired queues | a deleted queue may still have dead letters |
//! | 2 | [`WITH_TOPIC_SETTINGS`] | Topic settings | a topic has more than the implied ones, or section 3 follows |
//! | 3 | [`history::TAG`] | History | the cluster or an ancestor has been archived |
//! | 4 | [`WITH_REQUESTS`] | Request results | there are results, or section 5 or 6 follows |
//! | 5 | [`storage_limits::TAG`] | Storage limits | a limit is set |
//! | 6 | [`copy_limit::TAG`] | Copy limit | the limit is set |
//! | 7 | [`WITH_KAFKA`] | Kafka state | the cluster has served Kafka |
//! | Body | [`WITH_COMPACTION`] | State, compacted topics, deleted topics | a topic is compacted |
//! | Body | [`VERSION`] | State, deleted topics | no topic is compacted |
//!
//! A release takes the first byte for the version of the whole snapshot, and rejects a version that
//! it does not know. Leaving out empty sections therefore keeps the snapshot readable by older
//! releases until the cluster uses a newer feature.

use std::sync::Arc;

use consensus::{GroupId, NodeId};
use imbl::{OrdMap, OrdSet};

use super::changes::Changes;
use super::history::{self, History};
use super::kafka::KafkaState;
use super::queue_options::{self, QueueOptionsTable};
use super::{
    Catalog, Load, State, StorageLimits, TopicGrowth, TopicSettings, copy_limit, retired_queues,
    storage_limits,
};
use crate::capture::CaptureTable;
use crate::deleted_names::DeletedNames;
use crate::ids::Name;
use crate::request_results::RequestResults;
use crate::routing::{PLUGIN_VERSION, RoutingTable};
use crate::snapshot::{
    self, SnapshotError, VERSION, WITH_CAPTURES, WITH_COMPACTION, WITH_GROWTH, WITH_KAFKA,
    WITH_REQUESTS, WITH_ROUTING, append_section, take_section,
};
use crate::suspension::{self, Suspension};

/// The version of a snapshot that starts with the settings of topics.
const WITH_TOPIC_SETTINGS: u8 = 11;

impl Catalog {
    /// Captures the state and returns a closure that encodes it, for use on another thread.
    pub fn snapshot(&self) -> impl FnOnce() -> Vec<u8> + Send + 'static {
        let captured = CatalogSnapshot {
            suspension: self.suspension,
            reducing_drains: self.reducing_drains.clone(),
            topic_growth: self.topic_growth.clone(),
            captures: self.captures.clone(),
            routing: self.routing.clone(),
            queue_options: self.queue_options.clone(),
            retired_queues: self.retired_queues.clone(),
            topic_settings: self.topic_settings.clone(),
            history: self.history.clone(),
            requests: self.requests.clone(),
            storage_limits: self.storage_limits.clone(),
            copy_limit: self.copy_limit,
            kafka: self.kafka.clone(),
            body: Body { state: self.state.clone(), deleted_topics: self.deleted_topics.clone() },
        };
        move || captured.encode()
    }

    /// Replaces the state with a snapshot.
    pub fn restore(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        let CatalogSnapshot {
            suspension,
            reducing_drains,
            topic_growth,
            captures,
            routing,
            queue_options,
            retired_queues,
            topic_settings,
            history,
            requests,
            storage_limits,
            copy_limit,
            kafka,
            body,
        } = CatalogSnapshot::decode(snapshot)?;
        let Body { state, deleted_topics } = body;

        // The snapshot does not store the fields that follow from the placements.
        let mut load = Load::default();
        let mut moving = OrdSet::new();
        for (group, placement) in &state.groups {
            load.add(placement);
            if placement.move_.is_some() {
                moving.insert(*group);
            }
        }
        *self = Self {
            state,
            load,
            moving,
            changes: Changes::default(),
            suspension,
            reducing_drains,
            topic_growth,
            captures,
            copy_limit,
            deleted_topics,
            history,
            kafka,
            queue_options,
            retired_queues,
            requests,
            routing,
            storage_limits,
            topic_settings,
        };
        Ok(())
    }
}

/// The content of a snapshot, in the stored order.
struct CatalogSnapshot {
    suspension: Suspension,
    reducing_drains: OrdSet<NodeId>,
    topic_growth: OrdMap<Name, TopicGrowth>,
    captures: CaptureTable,
    routing: RoutingTable,
    queue_options: QueueOptionsTable,
    retired_queues: OrdMap<GroupId, Name>,
    topic_settings: OrdMap<Name, TopicSettings>,
    history: History,
    requests: RequestResults,
    storage_limits: StorageLimits,
    copy_limit: Option<u64>,
    kafka: KafkaState,
    body: Body,
}

impl CatalogSnapshot {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if self.suspension != Suspension::default() {
            append_section(&mut bytes, suspension::TAG.tag, &self.suspension);
        }
        if !self.reducing_drains.is_empty() || !self.topic_growth.is_empty() {
            append_section(&mut bytes, WITH_GROWTH, &(&self.reducing_drains, &self.topic_growth));
        }
        if self.routing.has_plugin_type() {
            append_section(&mut bytes, PLUGIN_VERSION, &());
        }
        if !self.captures.is_empty() {
            append_section(&mut bytes, WITH_CAPTURES, &self.captures);
        }
        let has_queue_options = self.queue_options != QueueOptionsTable::default();
        if has_queue_options || !self.routing.is_empty() {
            append_section(&mut bytes, WITH_ROUTING, &self.routing);
        }
        if has_queue_options {
            append_section(&mut bytes, queue_options::TAG.tag, &self.queue_options);
        }
        if !self.retired_queues.is_empty() {
            append_section(&mut bytes, retired_queues::TAG, &self.retired_queues);
        }
        let has_history = self.history != History::default();
        if has_history || !self.topic_settings.is_empty() {
            append_section(&mut bytes, WITH_TOPIC_SETTINGS, &self.topic_settings);
        }
        if has_history {
            append_section(&mut bytes, history::TAG.tag, &self.history);
        }
        // The tags of the limits are not versions. Both limits belong to version 10, so the
        // request results must precede them, even if there are none.
        let has_limits = !self.storage_limits.is_empty() || self.copy_limit.is_some();
        if has_limits || !self.requests.is_empty() {
            append_section(&mut bytes, WITH_REQUESTS, &self.requests);
        }
        if !self.storage_limits.is_empty() {
            append_section(&mut bytes, storage_limits::TAG, &self.storage_limits);
        }
        if let Some(mib_per_second) = self.copy_limit {
            append_section(&mut bytes, copy_limit::TAG, &mib_per_second);
        }
        if self.kafka != KafkaState::default() {
            append_section(&mut bytes, WITH_KAFKA, &self.kafka);
        }
        self.body.append_to(&mut bytes);
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Result<Self, SnapshotError> {
        let suspension = take_section(&mut bytes, suspension::TAG.tag)?.unwrap_or_default();
        let (reducing_drains, topic_growth) =
            take_section(&mut bytes, WITH_GROWTH)?.unwrap_or_default();
        take_section::<()>(&mut bytes, PLUGIN_VERSION)?;
        let captures = take_section(&mut bytes, WITH_CAPTURES)?.unwrap_or_default();
        let routing = take_section(&mut bytes, WITH_ROUTING)?.unwrap_or_default();
        let queue_options = take_section(&mut bytes, queue_options::TAG.tag)?.unwrap_or_default();
        let retired_queues = take_section(&mut bytes, retired_queues::TAG)?.unwrap_or_default();
        let topic_settings = take_section(&mut bytes, WITH_TOPIC_SETTINGS)?.unwrap_or_default();
        let history = take_section(&mut bytes, history::TAG.tag)?.unwrap_or_default();
        let requests = take_section(&mut bytes, WITH_REQUESTS)?.unwrap_or_default();
        let storage_limits = take_section(&mut bytes, storage_limits::TAG)?.unwrap_or_default();
        let copy_limit = take_section(&mut bytes, copy_limit::TAG)?;
        let kafka = take_section(&mut bytes, WITH_KAFKA)?.unwrap_or_default();
        let body = Body::decode(bytes)?;
        Ok(Self {
            suspension,
            reducing_drains,
            topic_growth,
            captures,
            routing,
            queue_options,
            retired_queues,
            topic_settings,
            history,
            requests,
            storage_limits,
            copy_limit,
            kafka,
            body,
        })
    }
}

/// The part that every snapshot has.
///
/// The encoding of a topic has no field for [`compacted`](super::Topic::compacted), so the names of
/// the compacted topics follow the state.
struct Body {
    state: State,
    deleted_topics: DeletedNames,
}

impl Body {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        let Self { state, deleted_topics } = self;
        let mut compacted_topics: Vec<&Name> = Vec::new();
        for (name, topic) in &state.topics {
            if topic.compacted {
                compacted_topics.push(name);
            }
        }
        if compacted_topics.is_empty() {
            append_section(bytes, VERSION, &(state, deleted_topics));
        } else {
            append_section(bytes, WITH_COMPACTION, &(state, compacted_topics, deleted_topics));
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let with_compaction: Option<(State, Vec<Name>, DeletedNames)> =
            snapshot::decode_version(WITH_COMPACTION, bytes)?;
        let Some((mut state, compacted_topics, deleted_topics)) = with_compaction else {
            let (state, deleted_topics) = snapshot::decode(bytes)?;
            return Ok(Self { state, deleted_topics });
        };
        for name in compacted_topics {
            if let Some(topic) = state.topics.get_mut(&name) {
                Arc::make_mut(topic).compacted = true;
            }
        }
        Ok(Self { state, deleted_topics })
    }
}
