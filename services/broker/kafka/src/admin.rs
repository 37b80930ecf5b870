//! Creates, grows, configures and deletes topics, and deletes their records.

use api::auth::Role;
use broker_core::directory::GROUPS_TOPIC;
use broker_core::error::AdminError;
use broker_core::topics::batches::FindOffset;
use kafka::messages::{ConfigChange, ConfigEntry, NewTopic, Resource, Results, Topics};
use kafka::{Error, ErrorCode};
use messaging::catalog::{Catalog, CatalogCommand, Changed, KafkaCommand, KeyHash, Topic};
use messaging::config::{Retention, Start};

use super::configs::{self, TopicConfig};
use super::metadata::topic_name;
use super::{Client, errors};

/// The error of an atomic update of a topic.
struct UpdateError(Error);

impl From<AdminError> for UpdateError {
    fn from(error: AdminError) -> Self {
        Self(errors::of_admin(error))
    }
}

fn check_no_assignment(topic: &NewTopic) -> Result<(), Error> {
    match topic.has_assignment {
        true => {
            Err(ErrorCode::InvalidReplicaAssignment.with("the cluster places the replicas itself"))
        }
        false => Ok(()),
    }
}

impl Client {
    pub(crate) async fn create_topics(
        &self,
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    ) -> Results<()> {
        let mut results = Vec::new();
        for topic in topics {
            let result = self.create_topic(&topic, is_dry_run).await;
            results.push((topic.name, result));
        }
        results
    }

    pub(crate) async fn create_topic(
        &self,
        topic: &NewTopic,
        is_dry_run: bool,
    ) -> Result<(), Error> {
        self.may(Role::Admin, &topic.name)?;
        check_no_assignment(topic)?;
        if topic.name == GROUPS_TOPIC {
            return Err(ErrorCode::InvalidTopic.with("the name is reserved"));
        }
        let broker = self.broker();
        let config = TopicConfig::create(&topic.settings, &broker.limits)?;
        let replicas = topic.replicas.map(|count| u8::try_from(count).unwrap_or(0));
        let command = KafkaCommand::CreateTopic {
            name: topic_name(&topic.name)?,
            partitions: topic
                .partitions
                .map_or(self.server.settings.default_partitions, i32::cast_unsigned),
            retention: config.retention,
            copies: broker.catalog.replica_request(replicas),
            compacted: config.is_compacted,
            key_hash: KeyHash::Murmur2,
        };
        let created = match is_dry_run {
            true => broker.catalog.dry_run(&command.payload(broker.node.now_ms())).await,
            false => broker.catalog.create_topic(&command).await,
        };
        let result = created.map_err(errors::of_admin).and_then(|changed| match changed {
            Changed::Created => Ok(()),
            _ => Err(ErrorCode::TopicAlreadyExists
                .with(format_args!("Topic '{}' already exists.", topic.name))),
        });
        if !is_dry_run {
            self.audit("CreateTopics", &topic.name, &result);
        }
        result
    }

    pub(crate) async fn delete_topics(&self, names: Vec<String>) -> Results<()> {
        let mut results = Vec::new();
        for name in names {
            let delete = async {
                self.may(Role::Admin, &name)?;
                let command = CatalogCommand::DeleteTopic { name: topic_name(&name)? };
                self.broker().catalog.change(command).await.map(drop).map_err(errors::of_admin)
            };
            let result = delete.await;
            self.audit("DeleteTopics", &name, &result);
            results.push((name, result));
        }
        results
    }

    /// Atomically replaces the partition count and the retention of a topic by the result of `edit`.
    async fn update_topic(
        &self,
        (action, name): (&str, &str),
        is_dry_run: bool,
        edit: impl Fn(&Topic) -> Result<(Option<u32>, Retention), Error>,
    ) -> Result<(), Error> {
        self.may(Role::Admin, name)?;
        let (broker, topic) = (self.broker(), self.topic(name).await?);
        let command = |catalog: &Catalog| {
            let current = catalog.topics().get(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            let ((partitions, retention), copies) =
                (edit(current)?, broker.catalog.replica_request(None));
            Ok(CatalogCommand::PutTopic { name: topic.name.clone(), partitions, retention, copies })
        };
        // The catalog's leader reports a rejection only as text, so the dry run finds its code.
        let catalog = broker.node.current_catalog().await.map_err(errors::of_admin)?;
        broker
            .catalog
            .dry_run(&broker.node.payload(&command(&catalog)?))
            .await
            .map_err(errors::of_admin)?;
        if is_dry_run {
            return Ok(());
        }
        let updated = broker.catalog.update(|catalog| command(catalog).map_err(UpdateError)).await;
        let result = updated.map(drop).map_err(|UpdateError(error)| error);
        self.audit(action, name, &result);
        result
    }

    pub(crate) async fn create_partitions(
        &self,
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    ) -> Results<()> {
        let mut results = Vec::new();
        for topic in topics {
            let grow = |current: &Topic| {
                check_no_assignment(&topic)?;
                let (has, count) =
                    (current.partition_count(), topic.partitions.map(i32::cast_unsigned));
                if count == Some(has) {
                    let message = format_args!("Topic already has {has} partition(s).");
                    return Err(ErrorCode::InvalidPartitions.with(message));
                }
                Ok((count, current.retention))
            };
            let result =
                self.update_topic(("CreatePartitions", &topic.name), is_dry_run, grow).await;
            results.push((topic.name, result));
        }
        results
    }

    pub(crate) async fn alter_configs(
        &self,
        resources: Vec<(Resource, Vec<ConfigChange>)>,
        replaces_all: bool,
        is_dry_run: bool,
    ) -> Vec<(Resource, Result<(), Error>)> {
        let (mut results, max_bytes) = (Vec::new(), self.broker().limits.max_message_bytes);
        for (resource, changes) in resources {
            let alter = |current: &Topic| {
                Ok((
                    None,
                    TopicConfig::of(current).alter(&changes, replaces_all, max_bytes)?.retention,
                ))
            };
            let result =
                match resource.kind {
                    Resource::TOPIC => {
                        self.update_topic(("AlterConfigs", &resource.name), is_dry_run, alter).await
                    }
                    _ => Err(ErrorCode::InvalidRequest
                        .with("only the settings of topics can be changed")),
                };
            results.push((resource, result));
        }
        results
    }

    pub(crate) async fn describe_configs(
        &self,
        resources: Vec<(Resource, Option<Vec<String>>)>,
    ) -> Vec<(Resource, Result<Vec<ConfigEntry>, Error>)> {
        let (mut results, limits) = (Vec::new(), &self.broker().limits);
        for (resource, names) in resources {
            let describe = async {
                let mut entries = match resource.kind {
                    Resource::TOPIC => {
                        self.may_describe(&resource.name)?;
                        TopicConfig::of(&self.topic(&resource.name).await?.entry)
                            .entries(limits.max_message_bytes)
                    }
                    Resource::BROKER => configs::broker_entries(&self.server.settings, limits),
                    _ => {
                        return Err(
                            ErrorCode::InvalidRequest.with("only topics and brokers have settings")
                        );
                    }
                };
                entries.retain(|entry| {
                    names.as_ref().is_none_or(|it| it.iter().any(|it| it == entry.name()))
                });
                Ok(entries)
            };
            let result = describe.await;
            results.push((resource, result));
        }
        results
    }

    pub(crate) async fn delete_records(&self, ends: Topics<i64>) -> Topics<Result<i64, Error>> {
        let mut topics = Vec::new();
        for (name, partitions) in ends {
            let mut results = Vec::new();
            for (number, offset) in partitions {
                let result =
                    self.delete_records_before(&name, number.cast_unsigned(), offset).await;
                self.audit("DeleteRecords", &name, &result);
                results.push((number, result));
            }
            topics.push((name, results));
        }
        topics
    }

    async fn delete_records_before(
        &self,
        name: &str,
        number: u32,
        offset: i64,
    ) -> Result<i64, Error> {
        self.may(Role::Admin, name)?;
        let (broker, topic) = (self.broker(), self.topic(name).await?);
        let partition = topic.partition(number).map_err(errors::of_read)?;
        let end = match offset {
            -1 => Start::Latest,
            _ => Start::Offset(offset.try_into().map_err(|_| ErrorCode::OffsetOutOfRange)?),
        };
        let ends =
            broker.topics.purge_ends(&topic, &[(number, end)]).await.map_err(errors::of_admin)?;
        broker.topics.purge(&topic, &ends, None).await.map_err(errors::of_admin)?;
        let start = broker.topics.find_offset(partition, FindOffset::Start).await;
        Ok(start.map_err(errors::of_read)?.offset)
    }
}
