//! Converts the body of a `PUT` or `PATCH` of a topic into a change of the catalog.

use std::collections::BTreeMap;

use api::broker::TopicPutRequest;
use api::problem::Code;
use broker_core::Broker;
use broker_core::error::AdminError;
use chassis::extract::MergePatch;
use chassis::problem::Problem;
use messaging::catalog::{
    Catalog, CatalogRejection, KeyHash, SettingChange, Topic, TopicDefinition, TopicSettings,
};
use messaging::config::Retention;
use messaging::ids::Name;
use serde_json::Value;

use super::settings::{self, invalid};

const POLICY: &str = TopicSettings::CLEANUP_POLICY;
/// The settings that the field `retention` stands for.
const LIMITS: [&str; 2] = [TopicSettings::RETENTION_MS, TopicSettings::RETENTION_BYTES];

/// A request to create a topic or to replace its settings.
pub(super) struct TopicRequest<'a> {
    broker: &'a Broker,
    name: &'a Name,
    spec: TopicPutRequest,
    /// True if a new topic gets the default retention, and an existing one keeps its own.
    inherits_retention: bool,
}

/// Returns the field `key_hash` of a response. It is always present, so that a topic which is created from
/// an export maps its keys as the original does.
pub(super) fn key_hash_field(hash: KeyHash) -> api::broker::KeyHash {
    match hash {
        KeyHash::Murmur2 => api::broker::KeyHash::Murmur2,
        _ => api::broker::KeyHash::Fnv,
    }
}

/// Returns the field `settings` of a response. It omits what `retention` and `compact_by_key` imply, so
/// that a client can edit those fields in a response and send it back.
pub(super) fn settings_field(settings: &TopicSettings) -> BTreeMap<String, String> {
    let mut field = BTreeMap::new();
    let has_implied_policy = implied(settings).cleanup_policy() == settings.cleanup_policy();
    for (name, value) in settings.iter() {
        let is_implied = LIMITS.contains(&name) || name == POLICY && has_implied_policy;
        if !is_implied {
            field.insert(name.to_owned(), value.to_owned());
        }
    }
    field
}

fn implied(settings: &TopicSettings) -> TopicSettings {
    TopicSettings::implied(settings.cleanup_policy().compact, settings.retention())
}

/// Returns the body of a `PUT` that leaves a topic as it is, or `None` if it does not exist.
pub(super) fn current_spec(catalog: &Catalog, name: &Name) -> Option<TopicPutRequest> {
    let topic = catalog.topics().get(name)?;
    let mut spec = TopicPutRequest::default();
    spec.partitions = Some(topic.partition_count());
    spec.replicas = Some(topic.replicas.into());
    spec.retention = settings::retention_spec(topic.retention);
    spec.compact_by_key = Some(topic.compacted);
    spec.key_hash = Some(key_hash_field(catalog.key_hash(name)));
    let field = settings_field(&catalog.topic_settings(name));
    spec.settings = Some(field).filter(|field| !field.is_empty());
    Some(spec)
}

fn changed(
    settings: &TopicSettings,
    changes: &[(&str, SettingChange<'_>)],
) -> Result<TopicSettings, Problem> {
    settings.changed(changes).map_err(|error| invalid(format!("settings: {error}")))
}

impl<'a> TopicRequest<'a> {
    /// `document` is the JSON form of `spec`, in which an unlimited retention differs from an
    /// omitted one.
    pub(super) fn of_put(
        broker: &'a Broker,
        name: &'a Name,
        spec: TopicPutRequest,
        document: &Value,
    ) -> Self {
        let inherits_retention =
            broker.limits.default_retention.is_set() && document.get("retention").is_none();
        Self { broker, name, spec, inherits_retention }
    }

    /// Returns the request that applies `patch` to a topic whose settings are `current`.
    pub(super) fn of_patch(
        broker: &'a Broker,
        name: &'a Name,
        mut current: TopicPutRequest,
        patch: &MergePatch,
    ) -> Result<Self, Problem> {
        // The patch may change the cleanup policy, which the old flag would then contradict.
        current.compact_by_key = None;
        let mut spec = patch.apply(&current)?;
        let has_field = |field: &str| patch.document().get(field).is_some();
        let settings = spec.settings.take().unwrap_or_default();
        spec.settings = has_field("settings").then_some(settings);
        Ok(Self { broker, name, spec, inherits_retention: !has_field("retention") })
    }

    /// Validates the request against the catalog, and returns the resulting definition of the topic.
    pub(super) fn definition(&self, catalog: &Catalog) -> Result<TopicDefinition, Problem> {
        let Self { broker, name, spec, .. } = self;
        let copies = broker.catalog.replica_request(settings::replicas(spec.replicas)?);
        let key_hash = match spec.key_hash {
            Some(api::broker::KeyHash::Fnv) => KeyHash::Fnv,
            _ => KeyHash::Murmur2,
        };
        let mut definition = catalog.topic_definition(name).unwrap_or_else(|| {
            let mut new = TopicDefinition::new(Name::clone(name), copies);
            new.key_hash = key_hash;
            let is_compacted = spec.compact_by_key == Some(true);
            new.settings = TopicSettings::implied(is_compacted, Retention::default());
            new
        });
        if spec.key_hash.is_some() && key_hash != definition.key_hash {
            return Err(Problem::new(Code::Conflict, "key_hash is fixed when a topic is created"));
        }
        let current = catalog.topics().get(*name).map(|topic| &**topic);
        definition.copies = copies;
        definition.partitions = spec.partitions.unwrap_or(definition.partitions);
        definition.settings = self.new_settings(&definition.settings, current)?;
        self.check_compaction(&definition, current)?;
        Ok(definition)
    }

    fn sets_policy(&self) -> bool {
        self.spec.settings.as_ref().is_some_and(|requested| requested.contains_key(POLICY))
    }

    fn new_settings(
        &self,
        before: &TopicSettings,
        current: Option<&Topic>,
    ) -> Result<TopicSettings, Problem> {
        let Some(requested) = &self.spec.settings else {
            return Ok(before.with_retention(self.retention(before, current)?));
        };
        let mut changes = Vec::new();
        for (name, _) in before.iter() {
            if name != POLICY && !LIMITS.contains(&name) {
                changes.push((name, SettingChange::Delete));
            }
        }
        for (name, value) in requested {
            if LIMITS.contains(&name.as_str()) {
                return Err(invalid(format!("settings: use the field `retention` for {name}")));
            }
            changes.push((name.as_str(), SettingChange::Set(value)));
        }
        let after = changed(before, &changes)?;
        let retention = self.retention(&after, current)?;
        if self.sets_policy() && !after.cleanup_policy().delete {
            if !self.inherits_retention && retention != Retention::default() {
                return Err(invalid("`retention` needs a cleanup.policy that includes `delete`"));
            }
            return Ok(after);
        }
        let after = after.with_retention(retention);
        let implied = implied(&after);
        if self.sets_policy() || after.cleanup_policy() == implied.cleanup_policy() {
            return Ok(after);
        }
        let policy = implied.get(POLICY).map_or(SettingChange::Delete, SettingChange::Set);
        Ok(changed(&after, &[(POLICY, policy)])?.with_retention(retention))
    }

    fn retention(
        &self,
        new_settings: &TopicSettings,
        current: Option<&Topic>,
    ) -> Result<Retention, Problem> {
        let mut requested = self.spec.retention;
        match current {
            Some(topic) if self.inherits_retention => Ok(topic.retention),
            // A Kafka client can set an age that is not a valid number of seconds.
            Some(topic)
                if requested.seconds == settings::retention_spec(topic.retention).seconds =>
            {
                requested.seconds = None;
                Ok(Retention { age_ms: topic.retention.age_ms, ..settings::retention(requested)? })
            }
            // Retention would remove the latest values of keys that rarely change.
            None if self.inherits_retention && !new_settings.cleanup_policy().delete => {
                Ok(Retention::default())
            }
            None if self.inherits_retention => Ok(self.broker.limits.default_retention.limits()),
            _ => settings::retention(requested),
        }
    }

    /// Only an explicit cleanup policy switches the compaction, and only a Kafka client can add
    /// partitions to a compacted topic.
    fn check_compaction(
        &self,
        definition: &TopicDefinition,
        current: Option<&Topic>,
    ) -> Result<(), Problem> {
        let name = self.name.clone();
        let is_compacted = definition.settings.cleanup_policy().compact;
        if self.spec.compact_by_key.is_some_and(|requested| requested != is_compacted) {
            if self.sets_policy() {
                return Err(invalid(
                    "`compact_by_key` contradicts cleanup.policy; omit one of them",
                ));
            }
            return Err(AdminError::Catalog(CatalogRejection::Compaction(name)).into());
        }
        if let Some(has) = current.filter(|topic| topic.compacted).map(Topic::partition_count)
            && is_compacted
            && definition.partitions > has
        {
            return Err(AdminError::Catalog(CatalogRejection::KeysWouldMove { name, has }).into());
        }
        Ok(())
    }
}
