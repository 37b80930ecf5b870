//! `CreateTopics`, `DeleteTopics` and `CreatePartitions`.

use api::auth::Role;
use broker_core::directory::is_coordinator_topic;
use broker_core::error::AdminError;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use kafka::protocol::apis::create_topics::{
    CreatableTopic, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
    DEFAULT_PARTITIONS, DEFAULT_REPLICATION_FACTOR,
};
use kafka::protocol::apis::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use kafka::{Error, ErrorCode};
use messaging::catalog::{Catalog, CatalogCommand, Changed, KafkaCommand, KeyHash, Topic};
use messaging::config::Retention;

use super::configs::TopicConfig;
use crate::client::Client;
use crate::errors;
use crate::routing::topic_name;

/// The `validate_only` flag of an administrative request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Apply,
    ValidateOnly,
}

impl Mode {
    pub(super) const fn from_validate_only(validate_only: bool) -> Self {
        if validate_only { Self::ValidateOnly } else { Self::Apply }
    }
}

/// The new state of an existing topic.
pub(super) struct TopicUpdate {
    /// `None` keeps the partition count.
    pub(super) partitions: Option<u32>,
    pub(super) retention: Retention,
}

/// The error of an atomic update of a topic, which the core must be able to build from its own.
struct UpdateError(Error);

impl From<AdminError> for UpdateError {
    fn from(error: AdminError) -> Self {
        Self(errors::of_admin(error))
    }
}

fn assignment_rejection() -> Error {
    ErrorCode::InvalidReplicaAssignment.with("the cluster places the replicas itself")
}

/// Returns the update that gives a topic the requested partition count.
fn grow(current: &Topic, requested: &CreatePartitionsTopic) -> Result<TopicUpdate, Error> {
    if requested.assignments.as_ref().is_some_and(|assignments| !assignments.is_empty()) {
        return Err(assignment_rejection());
    }
    let count = requested.count.cast_unsigned();
    // The catalog accepts an unchanged count, and Kafka does not.
    if count == current.partition_count() {
        let message = format_args!("Topic already has {count} partition(s).");
        return Err(ErrorCode::InvalidPartitions.with(message));
    }
    Ok(TopicUpdate { partitions: Some(count), retention: current.retention })
}

impl Client {
    pub(super) async fn create_topics(&self, request: CreateTopicsRequest) -> CreateTopicsResponse {
        let mode = Mode::from_validate_only(request.validate_only);
        let mut response = CreateTopicsResponse::default();
        for topic in request.topics {
            let created = self.create_topic(&topic, mode).await;
            let result = CreatableTopicResult::default()
                .name(topic.name)
                .error_code(ResponseCode::of(&created))
                .error_message(Error::message_of(&created));
            response.topics.push(result);
        }
        response
    }

    pub(super) async fn create_topic(
        &self,
        topic: &CreatableTopic,
        mode: Mode,
    ) -> Result<(), Error> {
        self.may(Role::Admin, &topic.name)?;
        let command = self.create_command(topic)?;
        let broker = self.broker();
        let changed = match mode {
            Mode::Apply => broker.catalog.create_topic(&command).await,
            Mode::ValidateOnly => {
                broker.catalog.dry_run(&command.payload(broker.node.now_ms())).await
            }
        };
        let result = match changed {
            Ok(Changed::Created) => Ok(()),
            Ok(_) => Err(ErrorCode::TopicAlreadyExists
                .with(format_args!("Topic '{}' already exists.", topic.name))),
            Err(error) => Err(errors::of_admin(error)),
        };
        if mode == Mode::Apply {
            self.audit("CreateTopics", &topic.name, &result);
        }
        result
    }

    /// Negative counts other than the defaults become values that the catalog rejects.
    fn create_command(&self, topic: &CreatableTopic) -> Result<KafkaCommand, Error> {
        if !topic.assignments.is_empty() {
            return Err(assignment_rejection());
        }
        if is_coordinator_topic(&topic.name) {
            return Err(ErrorCode::InvalidTopic.with("the name is reserved"));
        }
        let broker = self.broker();
        let config = TopicConfig::create(&topic.configs, &broker.limits)?;
        let partitions = match topic.num_partitions {
            DEFAULT_PARTITIONS => self.server.settings.default_partitions,
            count => count.cast_unsigned(),
        };
        let replicas = match topic.replication_factor {
            DEFAULT_REPLICATION_FACTOR => None,
            count => Some(u8::try_from(count).unwrap_or(0)),
        };
        Ok(KafkaCommand::CreateTopic {
            name: topic_name(&topic.name)?,
            partitions,
            retention: config.retention,
            copies: broker.catalog.replica_request(replicas),
            compacted: config.is_compacted,
            // A publish over REST then selects the same partition as the Java client.
            key_hash: KeyHash::Murmur2,
        })
    }

    pub(super) async fn delete_topics(&self, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
        let mut response = DeleteTopicsResponse::default();
        for name in request.topic_names {
            let deleted = self.delete_topic(&name).await;
            self.audit("DeleteTopics", &name, &deleted);
            let result = DeletableTopicResult::default()
                .name(Some(name))
                .error_code(ResponseCode::of(&deleted));
            response.responses.push(result);
        }
        response
    }

    async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        self.may(Role::Admin, name)?;
        let command = CatalogCommand::DeleteTopic { name: topic_name(name)? };
        self.broker().catalog.change(command).await.map_err(errors::of_admin)?;
        Ok(())
    }

    pub(super) async fn create_partitions(
        &self,
        request: CreatePartitionsRequest,
    ) -> CreatePartitionsResponse {
        let mode = Mode::from_validate_only(request.validate_only);
        let mut response = CreatePartitionsResponse::default();
        for topic in request.topics {
            let edit = |current: &Topic| grow(current, &topic);
            let grown = self.update_topic("CreatePartitions", &topic.name, mode, &edit).await;
            let result = CreatePartitionsTopicResult::default()
                .name(topic.name)
                .error_code(ResponseCode::of(&grown))
                .error_message(Error::message_of(&grown));
            response.results.push(result);
        }
        response
    }

    /// Atomically applies the result of `edit` to a topic. `action` names it in the audit log.
    pub(super) async fn update_topic(
        &self,
        action: &str,
        name: &str,
        mode: Mode,
        edit: &(dyn Fn(&Topic) -> Result<TopicUpdate, Error> + Sync),
    ) -> Result<(), Error> {
        self.may(Role::Admin, name)?;
        let broker = self.broker();
        let topic = self.topic(name).await?;
        let command_for = |catalog: &Catalog| {
            let current = catalog.topics().get(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            let TopicUpdate { partitions, retention } = edit(current)?;
            let copies = broker.catalog.replica_request(None);
            Ok(CatalogCommand::PutTopic { name: topic.name.clone(), partitions, retention, copies })
        };
        // The catalog's leader reports a rejection only as text, so a dry run finds its code.
        let catalog = broker.node.current_catalog().await.map_err(errors::of_admin)?;
        let payload = broker.node.payload(&command_for(&catalog)?);
        broker.catalog.dry_run(&payload).await.map_err(errors::of_admin)?;
        if mode == Mode::ValidateOnly {
            return Ok(());
        }
        let update = broker.catalog.update(|catalog| command_for(catalog).map_err(UpdateError));
        let result = update.await.map(drop).map_err(|UpdateError(error)| error);
        self.audit(action, name, &result);
        result
    }
}
