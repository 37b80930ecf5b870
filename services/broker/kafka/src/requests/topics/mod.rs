//! `CreateTopics`, `DeleteTopics` and `CreatePartitions`, and the atomic change of a topic that they
//! share with the requests for settings.

mod create;
mod create_partitions;
mod delete;
mod mixed_versions;
mod replicas;

use std::collections::BTreeSet;

use broker_core::catalog::try_definition;
use broker_core::directory::is_coordinator_topic;
use broker_core::error::AdminError;
use broker_core::features::Feature;
use kafka::{Error, ErrorCode};
use messaging::catalog::{Catalog, TopicDefinition};

use crate::client::Client;
use crate::errors;
use crate::routing::topic_name;

/// Maximum number of topics of one request that are changed concurrently.
pub(super) const CONCURRENCY: usize = 32;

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

/// Builds the definition of a topic from the current catalog.
type Define<'a> = &'a (dyn Fn(&Catalog) -> Result<TopicDefinition, Error> + Sync);

/// Edits the definition of an existing topic.
type Edit<'a> = &'a (dyn Fn(&Catalog, &mut TopicDefinition) -> Result<(), Error> + Sync);

/// The error of an atomic change of a topic, which the core must be able to build from its own.
struct DefineError(Error);

impl From<AdminError> for DefineError {
    fn from(error: AdminError) -> Self {
        Self(errors::of_admin(error))
    }
}

/// Returns the keys that occur more than once.
pub(super) fn duplicates<K: Ord>(keys: impl Iterator<Item = K>) -> BTreeSet<K> {
    let mut seen = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    for key in keys {
        if let Some(duplicate) = seen.replace(key) {
            duplicates.insert(duplicate);
        }
    }
    duplicates
}

/// Returns the first of the items with each key. A response has one result per key.
fn distinct<'a, T, K: Ord>(items: &'a [T], key: fn(&'a T) -> K) -> Vec<&'a T> {
    let mut seen = BTreeSet::new();
    items.iter().filter(|item| seen.insert(key(item))).collect()
}

fn duplicate_name() -> Error {
    ErrorCode::InvalidRequest.with("Duplicate topic name.")
}

impl Client {
    /// Atomically edits an existing topic.
    pub(super) async fn edit_topic(
        &self,
        name: &str,
        mode: Mode,
        edit: Edit<'_>,
    ) -> Result<(), Error> {
        let name = topic_name(name)?;
        let missing = || {
            let message = format_args!("The topic '{name}' does not exist.");
            ErrorCode::UnknownTopicOrPartition.with(message)
        };
        if is_coordinator_topic(name.as_str()) {
            return Err(missing());
        }
        let define = |catalog: &Catalog| {
            let mut definition = catalog.topic_definition(&name).ok_or_else(missing)?;
            edit(catalog, &mut definition)?;
            Ok(definition)
        };
        match mode {
            Mode::Apply => self.apply_definition(&define).await,
            Mode::ValidateOnly => self.validate_definition(&define).await.map(drop),
        }
    }

    async fn apply_definition(&self, define: Define<'_>) -> Result<(), Error> {
        let supported = |catalog: &Catalog| self.supported(catalog, define).map_err(DefineError);
        let defined = self.broker().catalog.define_topic(supported).await;
        defined.map(drop).map_err(|DefineError(error)| error)
    }

    /// Returns a copy of the catalog in which the definition is applied.
    async fn validate_definition(&self, define: Define<'_>) -> Result<Catalog, Error> {
        let mut catalog = self.broker().node.current_catalog().await.map_err(errors::of_admin)?;
        let definition = self.supported(&catalog, define)?;
        try_definition(&mut catalog, &definition).map_err(errors::of_admin)?;
        Ok(catalog)
    }

    /// Builds a definition, and adapts it to a cluster that is being upgraded.
    fn supported(&self, catalog: &Catalog, define: Define<'_>) -> Result<TopicDefinition, Error> {
        let mut definition = define(catalog)?;
        if !Feature::TopicDefinitions.is_supported(catalog) {
            let max_message_bytes = self.default_max_message_bytes();
            definition.settings = mixed_versions::reduce(definition.settings, max_message_bytes);
        }
        Ok(definition)
    }
}
