//! Converts the settings in a `PUT` or `PATCH` of a topic into catalog commands.

use api::broker::latest::TopicSpec;
use api::problem::Code;
use broker_core::Broker;
use broker_core::error::NotFound;
use chassis::problem::Problem;
use messaging::catalog::{Catalog, CatalogCommand, Changed, KafkaCommand, KeyHash};
use messaging::config::Retention;
use messaging::ids::Name;
use serde_json::Value;

use super::settings;

/// A request to create a topic or to replace its settings.
pub(super) struct TopicRequest<'a> {
    broker: &'a Broker,
    name: &'a Name,
    spec: TopicSpec,
    /// True if a new topic gets the default retention, and an existing one keeps its own.
    inherits_retention: bool,
}

impl<'a> TopicRequest<'a> {
    /// `document` is the JSON form of `spec`, in which an unlimited retention differs from an
    /// omitted one.
    pub(super) fn of_put(
        broker: &'a Broker,
        name: &'a Name,
        spec: TopicSpec,
        document: &Value,
    ) -> Self {
        let inherits_retention =
            broker.limits.default_retention.is_set() && document.get("retention").is_none();
        Self { broker, name, spec, inherits_retention }
    }

    /// `spec` is the result of the patch, which always has the retention.
    pub(super) const fn of_patch(broker: &'a Broker, name: &'a Name, spec: TopicSpec) -> Self {
        Self { broker, name, spec, inherits_retention: false }
    }

    /// Creates the topic or replaces its settings.
    pub(super) async fn execute(&self) -> Result<Changed, Problem> {
        let Broker { node, catalog: admin, .. } = self.broker;
        // The loop repeats if another request creates the topic first.
        while (self.spec.key_hash.is_some() || self.inherits_retention)
            && let Some(create) = self.creation(&node.current_catalog().await?)?
        {
            if admin.create_topic(&create).await? == Changed::Created {
                return Ok(Changed::Created);
            }
        }
        if !self.inherits_retention {
            let command = self.command_with(settings::retention(self.spec.retention)?)?;
            return Ok(admin.change(command).await?);
        }
        // The update is atomic, so that it cannot undo a concurrent change of the retention.
        let edit = |catalog: &Catalog| {
            if !catalog.topics().contains_key(self.name) {
                return Err(NotFound::Topic(self.name.clone()).into());
            }
            self.command(catalog)
        };
        admin.update(edit).await
    }

    /// Validates the settings and builds the command that stores them.
    pub(super) fn command(&self, catalog: &Catalog) -> Result<CatalogCommand, Problem> {
        self.command_with(self.retention(catalog)?)
    }

    fn command_with(&self, retention: Retention) -> Result<CatalogCommand, Problem> {
        let name = self.name.clone();
        let partitions = self.spec.partitions;
        let copies = self.broker.catalog.replica_request(settings::replicas(self.spec.replicas)?);
        Ok(match self.spec.compact_by_key {
            None => CatalogCommand::PutTopic { name, partitions, retention, copies },
            Some(compacted) => {
                CatalogCommand::PutTopicAs { name, partitions, retention, copies, compacted }
            }
        })
    }

    /// Returns the command that must precede [`Self::command`] to create a topic with Kafka's key
    /// hash or the default retention. Fails if the topic exists with another key hash.
    pub(super) fn creation(&self, catalog: &Catalog) -> Result<Option<KafkaCommand>, Problem> {
        let Self { broker, name, spec, .. } = self;
        let key_hash = match spec.key_hash {
            Some(api::broker::KeyHash::Murmur2) => KeyHash::Murmur2,
            _ => KeyHash::Fnv,
        };
        if catalog.topics().contains_key(*name) {
            if spec.key_hash.is_some() && key_hash != catalog.key_hash(name) {
                let detail = "key_hash is fixed when a topic is created";
                return Err(Problem::new(Code::Conflict, detail));
            }
            return Ok(None);
        }
        broker_core::catalog::check_name(catalog, &self.command(catalog)?)?;
        if key_hash == KeyHash::Fnv && !self.inherits_retention {
            return Ok(None);
        }
        Ok(Some(KafkaCommand::CreateTopic {
            name: Name::clone(name),
            partitions: spec.partitions.unwrap_or(1),
            retention: self.retention(catalog)?,
            copies: broker.catalog.replica_request(settings::replicas(spec.replicas)?),
            compacted: spec.compact_by_key.unwrap_or(false),
            key_hash,
        }))
    }

    fn retention(&self, catalog: &Catalog) -> Result<Retention, Problem> {
        if !self.inherits_retention {
            return settings::retention(self.spec.retention);
        }
        Ok(match catalog.topics().get(self.name) {
            Some(topic) => topic.retention,
            // Retention would remove the latest values of keys that rarely change.
            None if self.spec.compact_by_key == Some(true) => Retention::default(),
            None => self.broker.limits.default_retention.limits(),
        })
    }
}
