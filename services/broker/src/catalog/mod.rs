//! Catalog administration: creates, changes and deletes topics, subscriptions and queues.
//!
//! Every change is first committed to the catalog's log, which every broker follows (see
//! [`crate::cluster`]). The leader of each affected group then applies the new settings: see
//! [`configure`].

pub(crate) mod configure;
mod sequencer;
pub(crate) mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use consensus::GroupId;
use futures_util::future::try_join_all;
use messaging::catalog::{Catalog, CatalogCommand, CatalogRefused, Changed, Copies, Secret};
use messaging::config::QueueConfig;
use messaging::ids::Name;
use tokio::sync::{RwLock, Semaphore};

use crate::error::{AdminError, MessageError};
use crate::node::Node;
use crate::route::Router;
use crate::sqs::check_queue_type;
use configure::{ConfigurePartition, ConfigureQueue};
use sequencer::SettingsVersion;

pub(crate) use sequencer::CatalogWrite;

/// How often settings are put once more when others change the same queue.
const PUT_TRIES: u32 = 20;
/// Between two of these.
const PUT_PAUSE: Duration = Duration::from_millis(25);
/// An update attempt fails only if another change of the same resource succeeds, so this is also the
/// number of concurrent updates that are sure to succeed.
const MAX_UPDATE_ATTEMPTS: u32 = 64;

/// Maximum number of concurrent catalog changes through this broker.
const MAX_PENDING_CHANGES: usize = 256;

/// Creates, changes and deletes topics, subscriptions and queues.
pub(crate) struct CatalogAdmin {
    node: Arc<Node>,
    router: Arc<Router>,
    default_replicas: u8,
    /// One permit per pending change.
    permits: Semaphore,
    /// Orders topic and subscription changes while this broker leads the catalog.
    sequencer_lock: RwLock<()>,
}

impl CatalogAdmin {
    pub(crate) fn new(router: &Arc<Router>, default_replicas: u8) -> Self {
        Self {
            node: router.node.clone(),
            router: router.clone(),
            default_replicas,
            permits: Semaphore::new(MAX_PENDING_CHANGES),
            sequencer_lock: RwLock::new(()),
        }
    }

    /// The replica count that a request asks for, with the configured default.
    pub(crate) fn replica_request(&self, asked: Option<u8>) -> Copies {
        Copies { asked, default: self.default_replicas }
    }

    /// Deletes a topic with everything in it.
    pub(crate) async fn delete_topic(&self, name: Name) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::DeleteTopic { name }).await
    }

    /// Stops pushing, with a reason, or goes on: if it still pushes there.
    pub(crate) async fn pause_push(
        &self,
        topic: Name,
        name: Name,
        url: String,
        reason: Option<String>,
    ) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::SetPaused { topic, name, url, reason }).await
    }

    /// Signs with another secret, and for a while with the former too.
    pub(crate) async fn rotate_secret(
        &self,
        topic: Name,
        name: Name,
        secret: Secret,
        keep_ms: u64,
    ) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::RotateSecret { topic, name, secret, keep_ms }).await
    }

    /// Deletes a subscription.
    pub(crate) async fn delete_subscription(
        &self,
        topic: Name,
        name: Name,
    ) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::DeleteSubscription { topic, name }).await
    }

    /// Creates a queue or changes its settings. What only another face can set stays as it is.
    pub(crate) async fn put_queue(
        &self,
        name: Name,
        mut config: QueueConfig,
        replicas: Option<u8>,
    ) -> Result<Changed, AdminError> {
        let copies = self.replica_request(replicas);
        let mut tries = 0;
        loop {
            let known = self.node.directory().queues.get(&name).map(|queue| queue.entry.clone());
            config.drop_expired = known.as_ref().is_some_and(|known| known.config.drop_expired);
            if let Some(known) = &known {
                check_queue_type(&name, &known.config, &config)?;
            }
            let change = CatalogCommand::PutQueueAs {
                name: name.clone(),
                seen: known.as_ref().map(|known| (known.group, known.version)),
                config: config.clone(),
                notes: known.map_or_else(String::new, |known| known.notes.to_string()),
                copies,
            };
            match self.change(change).await {
                // Somebody was faster, or this broker has not seen yet what is there.
                Err(AdminError::Refused(CatalogRefused::QueueChanged(_))) if tries < PUT_TRIES => {
                    tries += 1;
                    let revision = self.node.catalog.local(|machine| machine.0.revision()).await?;
                    self.node.wait_for_revision(revision).await?;
                    tokio::time::sleep(PUT_PAUSE).await;
                }
                changed => return changed,
            }
        }
    }

    /// Creates a queue with its notes, or changes the one that was seen.
    pub(crate) async fn put_queue_as(
        &self,
        name: Name,
        seen: Option<(GroupId, u64)>,
        config: QueueConfig,
        notes: String,
    ) -> Result<Changed, AdminError> {
        let copies = self.replica_request(None);
        self.change(CatalogCommand::PutQueueAs { name, seen, config, notes, copies }).await
    }

    /// Deletes a queue with everything in it.
    pub(crate) async fn delete_queue(&self, name: Name) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::DeleteQueue { name }).await
    }

    /// Applies a catalog command and waits until the affected groups have the new settings.
    pub(crate) async fn change(&self, command: CatalogCommand) -> Result<Changed, AdminError> {
        self.commit(CatalogWrite { command, expected: None }).await
    }

    /// Atomically updates an existing topic, subscription or queue.
    ///
    /// `edit` builds a command from a linearizable read of the catalog and must fail if the resource
    /// does not exist. The command is applied only if the resource is still unchanged; otherwise
    /// `edit` runs again.
    pub(crate) async fn update<E: From<AdminError>>(
        &self,
        mut edit: impl FnMut(&Catalog) -> Result<CatalogCommand, E>,
    ) -> Result<Changed, E> {
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            let catalog = self.node.catalog.query(|machine| machine.0.clone()).await;
            let catalog = catalog.map_err(AdminError::from)?;
            let command = edit(&catalog)?;
            let expected = SettingsVersion::of(&catalog, &command);
            match self.commit(CatalogWrite { command, expected }).await {
                Err(AdminError::Stale | AdminError::Refused(CatalogRefused::QueueChanged(_))) => {}
                outcome => return Ok(outcome?),
            }
        }
        Err(AdminError::Stale.into())
    }

    async fn commit(&self, write: CatalogWrite) -> Result<Changed, AdminError> {
        let Ok(_permit) = self.permits.try_acquire() else {
            return Err(AdminError::Overloaded);
        };
        let applied = Box::pin(self.write_catalog(&write)).await?;
        self.node.wait_for_revision(applied.revision).await?;
        self.ready(&write.command, applied.revision).await?;
        Ok(applied.changed)
    }

    /// Waits until the groups that a change is about have what it says.
    async fn ready(&self, command: &CatalogCommand, revision: u64) -> Result<(), MessageError> {
        let directory = self.node.directory();
        match command {
            CatalogCommand::PutQueue { name, .. } | CatalogCommand::PutQueueAs { name, .. } => {
                let Ok(queue) = directory.queue(name) else { return Ok(()) };
                self.router.run(&queue, ConfigureQueue { revision }).await
            }
            CatalogCommand::PutTopic { name: topic, .. }
            | CatalogCommand::PutTopicAs { name: topic, .. }
            | CatalogCommand::PutSubscription { topic, .. }
            | CatalogCommand::DeleteSubscription { topic, .. } => {
                let Ok(topic) = directory.topic(topic) else { return Ok(()) };
                let ready = ConfigurePartition { revision };
                let partitions = topic.partitions.iter();
                try_join_all(partitions.map(|partition| self.router.run(partition, ready))).await?;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
