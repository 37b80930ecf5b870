//! Creates and changes topics by compare-and-set, with a [`TopicDefinition`].
//!
//! Until every broker supports that command, a definition that the earlier commands can express is
//! converted to them, and any other is rejected.

use futures_util::future::BoxFuture;
use messaging::catalog::{
    Catalog, CatalogCommand, Changed, KafkaCommand, KeyHash, TopicDefinition,
};
use messaging::ids::Name;

use super::sequencer::SettingsVersion;
use super::{CatalogAdmin, CatalogWrite, MAX_PENDING_CHANGES, check_name, incomplete};
use crate::directory::kafka_topic_id;
use crate::error::{AdminError, NotFound};
use crate::features::Feature;

/// An attempt fails only if another change of the same topic succeeds.
const MAX_ATTEMPTS: usize = MAX_PENDING_CHANGES;

/// Applies a definition to a private copy of the catalog, with all checks of a real change.
pub fn try_definition(
    catalog: &mut Catalog,
    definition: &TopicDefinition,
) -> Result<Changed, AdminError> {
    check_name(catalog, &earlier_command(definition))?;
    let mut changed_catalog = catalog.clone();
    let changed = changed_catalog.apply(&definition.payload(catalog.now()))?;
    if !definition.fits_earlier_commands(catalog) {
        Feature::TopicDefinitions.check(catalog)?;
    }
    if definition.key_hash != KeyHash::Fnv {
        Feature::KafkaCatalog.check(catalog)?;
    }
    *catalog = changed_catalog;
    Ok(changed)
}

fn earlier_command(definition: &TopicDefinition) -> CatalogCommand {
    CatalogCommand::PutTopic {
        name: definition.name.clone(),
        partitions: Some(definition.partitions),
        retention: definition.settings.retention(),
        copies: definition.copies,
    }
}

impl CatalogAdmin {
    /// Atomically creates or changes a topic, and waits until its partitions have the new settings.
    ///
    /// `define` builds the definition from a linearizable read of the catalog. It runs again if another
    /// change of the topic comes first.
    pub async fn define_topic<E: From<AdminError>>(
        &self,
        mut define: impl FnMut(&Catalog) -> Result<TopicDefinition, E>,
    ) -> Result<Changed, E> {
        for _ in 0..MAX_ATTEMPTS {
            let catalog = self.node.current_catalog().await?;
            let definition = define(&catalog)?;
            match self.commit_definition(&catalog, &definition).await {
                Err(AdminError::Stale) => {}
                outcome => return Ok(outcome?),
            }
        }
        Err(AdminError::Stale.into())
    }

    /// Fails with [`AdminError::Stale`] if the topic has changed since `catalog` was read.
    pub(crate) fn commit_definition<'a>(
        &'a self,
        catalog: &'a Catalog,
        definition: &'a TopicDefinition,
    ) -> BoxFuture<'a, Result<Changed, AdminError>> {
        Box::pin(async move {
            let changed = try_definition(&mut catalog.clone(), definition)?;
            if !Feature::TopicDefinitions.is_supported(catalog) {
                return self.commit_earlier_command(catalog, definition).await;
            }
            let _permit = self.permits.try_acquire().map_err(|_| AdminError::Overloaded)?;
            if changed != Changed::Unchanged {
                let current = catalog.topics().get(&definition.name);
                let has_same_partitions =
                    current.is_some_and(|topic| topic.partition_count() == definition.partitions);
                let payload = definition.payload(self.node.now_ms());
                // A full disk must not prevent a lower retention, which reclaims space.
                let proposed = if has_same_partitions {
                    self.node.catalog.propose_freeing(payload).await
                } else {
                    self.node.catalog.propose(payload).await
                };
                if proposed?.reply? == Changed::Unchanged {
                    return Err(AdminError::Stale);
                }
            }
            // An unchanged topic is configured too, because the request may be the retry of an
            // incomplete one.
            let revision = self.node.local_catalog().await?.revision();
            self.wait_for_directory(revision, definition.partitions as usize).await?;
            self.configure_topic(&definition.name, revision).await.map_err(incomplete)?;
            Ok(changed)
        })
    }

    async fn commit_earlier_command(
        &self,
        catalog: &Catalog,
        definition: &TopicDefinition,
    ) -> Result<Changed, AdminError> {
        if !definition.is_new() {
            let command = earlier_command(definition);
            let expected = SettingsVersion::of(catalog, &command);
            return self.commit(CatalogWrite { command, expected }).await;
        }
        let create = KafkaCommand::CreateTopic {
            name: definition.name.clone(),
            partitions: definition.partitions,
            retention: definition.settings.retention(),
            copies: definition.copies,
            compacted: definition.settings.cleanup_policy().compact,
            key_hash: definition.key_hash,
        };
        match self.create_topic(&create).await? {
            Changed::Unchanged => Err(AdminError::Stale),
            changed => Ok(changed),
        }
    }

    /// Deletes the topic `name` if it has the Kafka topic ID `id`.
    pub fn delete_topic_with_id<'a>(
        &'a self,
        name: &'a Name,
        id: [u8; 16],
    ) -> BoxFuture<'a, Result<Changed, AdminError>> {
        let delete = move |catalog: &Catalog| match catalog.topics().get(name) {
            Some(topic) if kafka_topic_id(name, topic) == id => {
                Ok(CatalogCommand::DeleteTopic { name: name.clone() })
            }
            _ => Err(AdminError::Group(NotFound::Topic(name.clone()).into())),
        };
        Box::pin(async move {
            let catalog = self.node.current_catalog().await?;
            // The catalog leader of an earlier release rejects every conditional deletion.
            if Feature::TopicDefinitions.is_supported(&catalog) {
                self.update(delete).await
            } else {
                self.change(delete(&catalog)?).await
            }
        })
    }
}
