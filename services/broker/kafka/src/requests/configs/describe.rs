//! `DescribeConfigs`.

use std::time::Duration;

use kafka::group::MAX_OFFSET_METADATA_BYTES;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym, config_source,
    config_type,
};
use kafka::protocol::apis::resource_type;
use kafka::stored_batch::MAX_EXPANDED_BYTES;
use kafka::{Error, ErrorCode};
use messaging::catalog::{SettingSchema, SettingType, TOPIC_SETTINGS, TopicSettings};

use crate::client::Client;

/// Kafka's default of `max.message.bytes` exceeds 1 MiB by this much, for the framing of a batch.
const BATCH_FRAMING_BYTES: u64 = 12;
/// Maximum time to wait for the latest catalog. Without it, the response has this broker's view.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);

/// One setting in a response.
type Entry = DescribeConfigsResourceResult;

const fn type_code(value_type: SettingType) -> i8 {
    match value_type {
        SettingType::Boolean => config_type::BOOLEAN,
        SettingType::Int { .. } => config_type::INT,
        SettingType::Long { .. } => config_type::LONG,
        SettingType::Ratio => config_type::DOUBLE,
        _ if value_type.is_list() => config_type::LIST,
        _ => config_type::STRING,
    }
}

fn synonym(name: &str, value: String, source: i8) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym::default().name(name.to_owned()).value(Some(value)).source(source)
}

/// Returns the entry whose name and value are those of `origin`.
fn entry(origin: &DescribeConfigsSynonym, config_type: i8) -> Entry {
    Entry::default()
        .name(origin.name.clone())
        .value(origin.value.clone())
        .config_source(origin.source)
        .config_type(config_type)
}

fn broker_entry(origin: DescribeConfigsSynonym, config_type: i8) -> Entry {
    entry(&origin, config_type).read_only(true).synonyms(vec![origin])
}

impl Client {
    pub(in crate::requests) async fn describe_configs(
        &self,
        request: DescribeConfigsRequest,
    ) -> DescribeConfigsResponse {
        // A client may have changed the settings through another broker.
        let _ = tokio::time::timeout(CATALOG_TIMEOUT, self.broker().node.current_directory()).await;
        let mut response = DescribeConfigsResponse::default();
        for resource in request.resources {
            let described = self.describe_resource(&resource).await;
            let mut result = DescribeConfigsResult::default()
                .error_code(ResponseCode::of(&described))
                .error_message(Error::message_of(&described))
                .resource_type(resource.resource_type)
                .resource_name(resource.resource_name)
                .configs(described.unwrap_or_default());
            for entry in &mut result.configs {
                if !request.include_synonyms {
                    entry.synonyms = Vec::new();
                }
                if !request.include_documentation {
                    entry.documentation = None;
                }
            }
            response.results.push(result);
        }
        response
    }

    async fn describe_resource(
        &self,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<Entry>, Error> {
        let name = resource.resource_name.as_str();
        let mut entries = match resource.resource_type {
            resource_type::TOPIC => {
                self.may_describe(name)?;
                self.topic_entries(&self.topic(name).await?.settings)
            }
            // The empty name stands for the settings that were changed for all brokers at run time.
            resource_type::BROKER if name.is_empty() => Vec::new(),
            resource_type::BROKER => match self.own_id() {
                Some(id) if name.parse() == Ok(id) => self.broker_entries(id),
                _ => {
                    let message = format_args!("send the request for broker {name} to that broker");
                    return Err(ErrorCode::InvalidRequest.with(message));
                }
            },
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

    /// Returns every setting of a topic, with its synonyms and documentation.
    pub(in crate::requests) fn topic_entries(&self, settings: &TopicSettings) -> Vec<Entry> {
        let mut entries = Vec::new();
        for schema in TOPIC_SETTINGS {
            let source = config_source::DYNAMIC_TOPIC_CONFIG;
            let own = settings.get(schema.name);
            let own = own.map(|value| synonym(schema.name, value.to_owned(), source));
            let default = self.default_of(schema, settings);
            let Some(origin) = own.as_ref().or(default.as_ref()) else { continue };
            let mut entry = entry(origin, type_code(schema.value_type))
                .name(schema.name.to_owned())
                .documentation(Some(schema.documentation.to_owned()));
            entry.synonyms.extend(own);
            if schema.broker_name.is_some() {
                entry.synonyms.extend(default);
            }
            entries.push(entry);
        }
        entries
    }

    /// Returns the value of a topic that does not set it, under the name of the broker's setting.
    fn default_of(
        &self,
        schema: &SettingSchema,
        settings: &TopicSettings,
    ) -> Option<DescribeConfigsSynonym> {
        let built_in = match schema.name {
            TopicSettings::TIMESTAMP_AFTER_MAX_MS => {
                settings.cleared().timestamp_after_max_ms().to_string()
            }
            // No setting of the broker changes this default.
            "max.message.bytes" if !settings.follows_kafka_rules() => {
                self.default_batch_limit(settings).to_string()
            }
            _ => schema.default?.to_owned(),
        };
        let retention = settings.default_retention();
        let configured = match schema.name {
            TopicSettings::RETENTION_MS => retention.age_ms,
            TopicSettings::RETENTION_BYTES => retention.bytes,
            "max.message.bytes" => Some(self.default_batch_limit(settings)),
            _ => None,
        };
        let value = configured.map_or_else(|| built_in.clone(), |number| number.to_string());
        let source = if value == built_in {
            config_source::DEFAULT_CONFIG
        } else {
            config_source::STATIC_BROKER_CONFIG
        };
        Some(synonym(schema.broker_name.unwrap_or(schema.name), value, source))
    }

    /// Returns the `max.message.bytes` of a topic that does not set it. Topics without Kafka's rules
    /// have always accepted larger batches, and limit the size of each value instead.
    pub(in crate::requests) fn default_batch_limit(&self, settings: &TopicSettings) -> u64 {
        if settings.follows_kafka_rules() {
            self.default_max_message_bytes()
        } else {
            MAX_EXPANDED_BYTES as u64
        }
    }

    /// Returns the broker's `message.max.bytes`.
    pub(in crate::requests) fn default_max_message_bytes(&self) -> u64 {
        self.broker().limits.max_message_bytes + BATCH_FRAMING_BYTES
    }

    /// Returns the client's listener as `NAME://HOST:PORT`.
    fn advertised_listener(&self) -> Option<String> {
        let node = &self.broker().node;
        let address = self.endpoint(node.id(), node.directory().brokers.get(&node.id())?)?.address;
        let name = self.listener.as_deref().unwrap_or("default").to_ascii_uppercase();
        let is_ipv6 = address.host.contains(':');
        let host = if is_ipv6 { format!("[{}]", address.host) } else { address.host };
        Some(format!("{name}://{host}:{}", address.port))
    }

    /// Returns this broker's settings under the names of their counterparts in Kafka.
    fn broker_entries(&self, id: i32) -> Vec<Entry> {
        use config_type::{BOOLEAN, INT, LIST};
        let settings = &self.server.settings;
        let limits = &self.broker().limits;
        let own = |name: &str, value: &dyn ToString, config_type: i8| {
            let origin = synonym(name, value.to_string(), config_source::STATIC_BROKER_CONFIG);
            broker_entry(origin, config_type)
        };
        let mut entries = vec![
            own("auto.create.topics.enable", &settings.auto_create_topics, BOOLEAN),
            own("broker.id", &id, INT),
            own("default.replication.factor", &limits.default_replicas, INT),
            own("delete.topic.enable", &true, BOOLEAN),
            own(
                "group.consumer.heartbeat.interval.ms",
                &settings.consumer_heartbeat_interval_ms,
                INT,
            ),
            own("group.consumer.session.timeout.ms", &settings.consumer_session_timeout_ms, INT),
            own("group.initial.rebalance.delay.ms", &settings.initial_rebalance_delay_ms, INT),
            own("log.cleaner.enable", &true, BOOLEAN),
            own("node.id", &id, INT),
            own("num.partitions", &settings.default_partitions, INT),
            own("offset.metadata.max.bytes", &MAX_OFFSET_METADATA_BYTES, INT),
            own("offsets.retention.minutes", &(settings.offsets_retention_seconds / 60), INT),
            own("transaction.max.timeout.ms", &settings.max_transaction_timeout_ms, INT),
        ];
        if let Some(listener) = self.advertised_listener() {
            entries.push(own("advertised.listeners", &listener, LIST));
        }
        let new_topic = TopicSettings::with_kafka_rules(limits.default_retention.limits());
        for schema in TOPIC_SETTINGS.iter().filter(|schema| schema.broker_name.is_some()) {
            if let Some(origin) = self.default_of(schema, &new_topic) {
                let documentation = Some(schema.documentation.to_owned());
                let config_type = type_code(schema.value_type);
                entries.push(broker_entry(origin, config_type).documentation(documentation));
            }
        }
        entries
    }
}
