//! `CreateTopics`.

use api::auth::Role;
use broker_core::directory::{NodeId, is_coordinator_topic, kafka_topic_id};
use erased::join_all;
use kafka::protocol::Uuid;
use kafka::protocol::apis::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse, DEFAULT_PARTITIONS, DEFAULT_REPLICATION_FACTOR,
};
use kafka::{Error, ErrorCode};
use messaging::catalog::{Catalog, KeyHash, SettingChange, TopicDefinition, TopicSettings};
use messaging::config::Retention;
use messaging::ids::Name;

use super::replicas::{assigned_nodes, invalid_assignment, replication_factor};
use super::{CONCURRENCY, Mode, distinct, duplicate_name, duplicates};
use crate::client::Client;
use crate::errors;
use crate::routing::topic_name;

impl Client {
    pub(in crate::requests) async fn create_topics(
        &self,
        request: CreateTopicsRequest,
    ) -> CreateTopicsResponse {
        let mode = Mode::from_validate_only(request.validate_only);
        let repeated = duplicates(request.topics.iter().map(|topic| &topic.name));
        let topics = distinct(&request.topics, |topic| &topic.name);
        let mut response = CreateTopicsResponse::default();
        for chunk in topics.chunks(CONCURRENCY) {
            let mut creations = Vec::new();
            for topic in chunk {
                let is_repeated = repeated.contains(&topic.name);
                creations.push(async move {
                    let created = if is_repeated {
                        Err(duplicate_name())
                    } else {
                        self.create_topic(topic, mode).await
                    };
                    created.unwrap_or_else(failure).name(topic.name.clone())
                });
            }
            response.topics.extend(join_all(creations).await);
        }
        response
    }

    /// Returns the description of the new topic, without its name.
    pub(in crate::requests) async fn create_topic(
        &self,
        topic: &CreatableTopic,
        mode: Mode,
    ) -> Result<CreatableTopicResult, Error> {
        self.may(Role::Admin, &topic.name)?;
        let name = topic_name(&topic.name)?;
        if is_coordinator_topic(&topic.name) {
            return Err(ErrorCode::InvalidTopic.with("the name is reserved"));
        }
        let define = |catalog: &Catalog| self.new_definition(catalog, &name, topic);
        let catalog = match mode {
            Mode::ValidateOnly => self.validate_definition(&define).await?,
            Mode::Apply => {
                let created = self.apply_definition(&define).await;
                self.audit("CreateTopics", &topic.name, &created);
                created?;
                let catalog = self.broker().node.local_catalog().await;
                catalog.map_err(|error| errors::of_admin(error.into()))?
            }
        };
        Ok(self.describe_created(&catalog, &name))
    }

    fn new_definition(
        &self,
        catalog: &Catalog,
        name: &Name,
        topic: &CreatableTopic,
    ) -> Result<TopicDefinition, Error> {
        if catalog.topics().contains_key(name) {
            let message = format_args!("Topic '{name}' already exists.");
            return Err(ErrorCode::TopicAlreadyExists.with(message));
        }
        let settings = self.initial_settings(topic)?;
        let assignments = assignments(catalog, topic)?;
        let replicas = match (assignments.first(), topic.replication_factor) {
            (Some(nodes), _) => Some(replication_factor(catalog, nodes.len())?),
            (None, DEFAULT_REPLICATION_FACTOR) => None,
            (None, count) => Some(replication_factor(catalog, count.try_into().unwrap_or(0))?),
        };
        let copies = self.broker().catalog.replica_request(replicas);
        let mut definition = TopicDefinition::new(name.clone(), copies);
        // A negative count other than the default becomes one that the catalog rejects.
        definition.partitions = match topic.num_partitions {
            _ if !assignments.is_empty() => assignments.len().try_into().unwrap_or(u32::MAX),
            DEFAULT_PARTITIONS => self.server.settings.default_partitions,
            count => count.cast_unsigned(),
        };
        // A publish over REST then selects the same partition as the Java client.
        definition.key_hash = KeyHash::Murmur2;
        definition.settings = settings.for_new_kafka_topic(catalog, name);
        definition.assignments = assignments;
        Ok(definition)
    }

    /// A topic inherits the broker's default retention if the client sets neither limit.
    fn initial_settings(&self, topic: &CreatableTopic) -> Result<TopicSettings, Error> {
        let mut default_retention = self.broker().limits.default_retention.limits();
        let mut changes = Vec::new();
        for config in &topic.configs {
            let name = config.name.as_str();
            let Some(value) = &config.value else {
                let message = format_args!("Null value not supported for topic configs: {name}");
                return Err(ErrorCode::InvalidConfig.with(message));
            };
            if [TopicSettings::RETENTION_MS, TopicSettings::RETENTION_BYTES].contains(&name) {
                default_retention = Retention::default();
            }
            changes.push((name, SettingChange::Set(value)));
        }
        let settings = TopicSettings::with_kafka_rules(default_retention).changed(&changes);
        settings.map_err(|error| ErrorCode::InvalidConfig.with(error))
    }

    fn describe_created(&self, catalog: &Catalog, name: &Name) -> CreatableTopicResult {
        let result = CreatableTopicResult::default();
        // Another client may already have deleted it.
        let Some(topic) = catalog.topics().get(name) else {
            return result.topic_config_error_code(ErrorCode::UnknownTopicOrPartition.into());
        };
        let placement = catalog.groups().get(&topic.partitions[0]);
        let replicas = placement.map_or(0, |placement| placement.replicas.len());
        let mut configs = Vec::new();
        for entry in self.topic_entries(&catalog.topic_settings(name)) {
            let config = CreatableTopicConfigs::default()
                .name(entry.name)
                .value(entry.value)
                .config_source(entry.config_source);
            configs.push(config);
        }
        result
            .topic_id(Uuid::from_bytes(kafka_topic_id(name, topic)))
            .num_partitions(topic.partition_count().cast_signed())
            .replication_factor(replicas.try_into().unwrap_or(i16::MAX))
            .configs(Some(configs))
    }
}

fn failure(error: Error) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .error_code(error.code.into())
        .error_message(error.message)
        .configs(Some(Vec::new()))
}

/// Returns the brokers of each partition, in the order of the partitions, if the request assigns them.
fn assignments(catalog: &Catalog, topic: &CreatableTopic) -> Result<Vec<Vec<NodeId>>, Error> {
    let Some(first) = topic.assignments.first() else { return Ok(Vec::new()) };
    if topic.num_partitions != DEFAULT_PARTITIONS
        || topic.replication_factor != DEFAULT_REPLICATION_FACTOR
    {
        let message = "with an assignment, the partition count and replication factor must be -1";
        return Err(ErrorCode::InvalidRequest.with(message));
    }
    let mut assignments = vec![Vec::new(); topic.assignments.len()];
    for assignment in &topic.assignments {
        let index = usize::try_from(assignment.partition_index).unwrap_or(usize::MAX);
        let Some(nodes) = assignments.get_mut(index).filter(|nodes| nodes.is_empty()) else {
            return Err(invalid_assignment("the partitions must be consecutive and start at 0"));
        };
        if assignment.broker_ids.len() != first.broker_ids.len() {
            return Err(invalid_assignment("all partitions must have the same number of replicas"));
        }
        *nodes = assigned_nodes(catalog, &assignment.broker_ids)?;
    }
    Ok(assignments)
}
