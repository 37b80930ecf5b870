//! `DescribeConfigs`, `AlterConfigs` and `IncrementalAlterConfigs`.

mod topic_config;

use chassis::wire::CloseReason;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::alter_configs::{self, AlterConfigsRequest, AlterConfigsResponse};
use kafka::protocol::apis::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, config_source,
};
use kafka::protocol::apis::incremental_alter_configs::{
    self, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, config_operation,
};
use kafka::protocol::apis::resource_type;
use kafka::{Error, ErrorCode};
use messaging::catalog::Topic;

use super::topics::{Mode, TopicUpdate};
use crate::client::Client;
pub(super) use topic_config::TopicConfig;
use topic_config::{Change, Omitted, Operation};

/// The changes that a request makes to one topic or broker.
struct Alteration<'a> {
    resource_type: i8,
    resource_name: &'a str,
    changes: Vec<Change<'a>>,
    omitted: Omitted,
}

/// Returns `None` for an operation that the protocol does not define.
fn incremental_change(config: &incremental_alter_configs::AlterableConfig) -> Option<Change<'_>> {
    let value = config.value.as_deref();
    let operation = match config.config_operation {
        config_operation::SET => Operation::Set(value),
        config_operation::DELETE => Operation::Set(None),
        config_operation::APPEND => Operation::Append(value.unwrap_or_default()),
        config_operation::SUBTRACT => Operation::Subtract(value.unwrap_or_default()),
        _ => return None,
    };
    Some(Change { name: &config.name, operation })
}

impl Client {
    pub(super) async fn describe_configs(
        &self,
        request: DescribeConfigsRequest,
    ) -> DescribeConfigsResponse {
        let mut response = DescribeConfigsResponse::default();
        for resource in request.resources {
            let described = self.describe_resource(&resource).await;
            let result = DescribeConfigsResult::default()
                .error_code(ResponseCode::of(&described))
                .error_message(Error::message_of(&described))
                .resource_type(resource.resource_type)
                .resource_name(resource.resource_name)
                .configs(described.unwrap_or_default());
            response.results.push(result);
        }
        response
    }

    async fn describe_resource(
        &self,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<DescribeConfigsResourceResult>, Error> {
        let mut entries = match resource.resource_type {
            resource_type::TOPIC => {
                self.may_describe(&resource.resource_name)?;
                let topic = self.topic(&resource.resource_name).await?;
                TopicConfig::of(&topic.entry).entries(self.broker().limits.max_message_bytes)
            }
            resource_type::BROKER => self.broker_entries(),
            _ => {
                return Err(ErrorCode::InvalidRequest.with("only topics and brokers have settings"));
            }
        };
        if let Some(names) = &resource.configuration_keys
            && !names.is_empty()
        {
            entries.retain(|entry| names.contains(&entry.name));
        }
        Ok(entries)
    }

    /// Returns this broker's settings under the names of their counterparts in Kafka.
    fn broker_entries(&self) -> Vec<DescribeConfigsResourceResult> {
        let settings = &self.server.settings;
        let limits = &self.broker().limits;
        let entry = |name: &str, value: &dyn ToString| {
            DescribeConfigsResourceResult::default()
                .name(name.to_owned())
                .value(Some(value.to_string()))
                .read_only(true)
                .config_source(config_source::STATIC_BROKER_CONFIG)
        };
        vec![
            entry("auto.create.topics.enable", &settings.auto_create_topics),
            entry("default.replication.factor", &limits.default_replicas),
            entry("group.initial.rebalance.delay.ms", &settings.initial_rebalance_delay_ms),
            entry("message.max.bytes", &limits.max_message_bytes),
            entry("num.partitions", &settings.default_partitions),
            entry("offsets.retention.minutes", &(settings.offsets_retention_seconds / 60)),
        ]
    }

    pub(super) async fn alter_configs(&self, request: AlterConfigsRequest) -> AlterConfigsResponse {
        let mode = Mode::from_validate_only(request.validate_only);
        let mut response = AlterConfigsResponse::default();
        for resource in &request.resources {
            let changes = resource.configs.iter().map(|config| Change {
                name: &config.name,
                operation: Operation::Set(config.value.as_deref()),
            });
            let alteration = Alteration {
                resource_type: resource.resource_type,
                resource_name: &resource.resource_name,
                changes: changes.collect(),
                omitted: Omitted::Reset,
            };
            let altered = self.alter_resource(&alteration, mode).await;
            let result = alter_configs::AlterConfigsResourceResponse::default()
                .error_code(ResponseCode::of(&altered))
                .error_message(Error::message_of(&altered))
                .resource_type(resource.resource_type)
                .resource_name(resource.resource_name.clone());
            response.responses.push(result);
        }
        response
    }

    pub(super) async fn incremental_alter_configs(
        &self,
        request: IncrementalAlterConfigsRequest,
    ) -> Result<IncrementalAlterConfigsResponse, CloseReason> {
        // A malformed request must change nothing, so all operations are checked first.
        let mut alterations = Vec::new();
        for resource in &request.resources {
            let Some(changes) = resource.configs.iter().map(incremental_change).collect() else {
                self.report(&ErrorCode::InvalidRequest.with("a config_operation is unknown"));
                return Err(CloseReason::Malformed);
            };
            alterations.push(Alteration {
                resource_type: resource.resource_type,
                resource_name: &resource.resource_name,
                changes,
                omitted: Omitted::Keep,
            });
        }
        let mode = Mode::from_validate_only(request.validate_only);
        let mut response = IncrementalAlterConfigsResponse::default();
        for alteration in alterations {
            let altered = self.alter_resource(&alteration, mode).await;
            let result = incremental_alter_configs::AlterConfigsResourceResponse::default()
                .error_code(ResponseCode::of(&altered))
                .error_message(Error::message_of(&altered))
                .resource_type(alteration.resource_type)
                .resource_name(alteration.resource_name.to_owned());
            response.responses.push(result);
        }
        Ok(response)
    }

    async fn alter_resource(&self, alteration: &Alteration<'_>, mode: Mode) -> Result<(), Error> {
        if alteration.resource_type != resource_type::TOPIC {
            return Err(
                ErrorCode::InvalidRequest.with("only the settings of topics can be changed")
            );
        }
        let max_message_bytes = self.broker().limits.max_message_bytes;
        let edit = |current: &Topic| {
            let config = TopicConfig::of(current);
            let altered =
                config.alter(&alteration.changes, alteration.omitted, max_message_bytes)?;
            Ok(TopicUpdate { partitions: None, retention: altered.retention })
        };
        self.update_topic("AlterConfigs", alteration.resource_name, mode, &edit).await
    }
}
