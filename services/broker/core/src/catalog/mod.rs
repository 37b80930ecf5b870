//! Catalog administration: creates, changes and deletes topics, subscriptions and queues.
//!
//! Every change is first committed to the catalog's log, which every broker follows (see
//! [`crate::cluster`]). The leader of each affected group then applies the new settings: see
//! `configure`.

pub(crate) mod configure;
mod guarded;
pub(crate) mod pending_moves;
mod queue_deletion;
mod queue_type;
mod queues;
pub(crate) mod segments;
mod sequencer;
mod topics;
pub(crate) mod upgrade;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::problem::Code;
use consensus::GroupId;
use erased::boxed;
use futures_util::future::{BoxFuture, try_join_all};
use messaging::catalog::{
    Catalog, CatalogCommand, CatalogRejection, Changed, KafkaCommand, ReplicationFactor,
};
use messaging::config::QueueConfig;
use messaging::ids::Name;
use tokio::sync::{RwLock, Semaphore};

use crate::directory::is_coordinator_topic;
use crate::error::{AdminError, LogError, MessageError, Rejection};
use crate::features::Feature;
use crate::node::Node;
use crate::retry::{Backoff, Failure, Limit, Retry};
use crate::route::Router;
use crate::route::scatter::is_wide;
use configure::{ConfigurePartition, ConfigureQueue};
use pending_moves::AwaitMoves;
use queue_type::check_queue_type;
use sequencer::SettingsVersion;

pub use queue_type::FIFO_SUFFIX;
pub use queues::QueueDefinition;
pub use topics::try_definition;

pub(crate) use guarded::{CatalogRead, GuardedWrite};
pub(crate) use queue_deletion::{await_dead_letters, delete_queues, delete_retired, remove_queues};
pub(crate) use sequencer::CatalogWrite;

/// Maximum number of attempts at a queue `PUT` that conflicts with concurrent changes.
const MAX_PUT_ATTEMPTS: u32 = 21;
const BACKOFF: Backoff = Backoff::constant_ms(25);
/// An update attempt fails only if another change of the same resource succeeds, so this is also the
/// number of concurrent updates that are sure to succeed.
const MAX_UPDATE_ATTEMPTS: u32 = 64;

/// Maximum number of partitions of one topic that receive new settings concurrently.
const CONFIGURE_CONCURRENCY: usize = 64;
/// The time for which a change of a wide topic retries. Starting or removing its replicas can take a
/// busy broker longer than the usual timeouts.
const WIDE_TOPIC_TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum number of concurrent catalog changes through this broker.
const MAX_PENDING_CHANGES: usize = 256;

/// Creates, changes and deletes topics, subscriptions and queues.
pub struct CatalogAdmin {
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

    /// Combines the requested replica count with the configured default.
    pub fn replica_request(&self, requested: Option<u8>) -> ReplicationFactor {
        ReplicationFactor { asked: requested, default: self.default_replicas }
    }

    /// Creates a queue or replaces its settings. Preserves those that only the SQS API can set.
    #[boxed]
    pub async fn put_queue(
        &self,
        name: Name,
        mut config: QueueConfig,
        replicas: Option<u8>,
    ) -> Result<Changed, AdminError> {
        let copies = self.replica_request(replicas);
        let mut retry = Retry::new(BACKOFF, Limit::Attempts(MAX_PUT_ATTEMPTS));
        loop {
            let current = self.node.directory().queues.get(&name).map(|queue| queue.entry.clone());
            config.drop_expired =
                current.as_ref().is_some_and(|current| current.config.drop_expired);
            if let Some(current) = &current {
                check_queue_type(&name, &current.config, &config)?;
            }
            let change = CatalogCommand::PutQueueAs {
                name: name.clone(),
                seen: current.as_ref().map(|current| (current.group, current.version)),
                config: config.clone(),
                notes: current.map_or_else(String::new, |current| current.notes.to_string()),
                copies,
            };
            match self.change(change).await {
                // A concurrent change won, or this broker's directory is stale.
                Err(error @ AdminError::Catalog(CatalogRejection::QueueChanged(_))) => {
                    tokio::time::sleep(retry.next(error, Failure::Transient)?).await;
                }
                changed => return changed,
            }
        }
    }

    /// Creates a queue with its SQS metadata, or changes it if it still has the version `seen`.
    #[boxed]
    pub async fn put_queue_as(
        &self,
        name: Name,
        seen: Option<(GroupId, u64)>,
        config: QueueConfig,
        notes: String,
    ) -> Result<Changed, AdminError> {
        let copies = self.replica_request(None);
        self.change(CatalogCommand::PutQueueAs { name, seen, config, notes, copies }).await
    }

    /// Applies a catalog command and waits until the affected groups have the new settings.
    #[boxed]
    pub async fn change(&self, command: CatalogCommand) -> Result<Changed, AdminError> {
        match command {
            CatalogCommand::DeleteQueue { name } => self.delete_queue(name).await,
            command => self.commit(CatalogWrite { command, expected: None }).await,
        }
    }

    /// Atomically updates an existing topic, subscription or queue.
    ///
    /// `edit` builds a command from a linearizable read of the catalog and must fail if the resource
    /// does not exist. The command is applied only if the resource is still unchanged; otherwise
    /// `edit` runs again.
    pub async fn update<E: From<AdminError>>(
        &self,
        mut edit: impl FnMut(&Catalog) -> Result<CatalogCommand, E>,
    ) -> Result<Changed, E> {
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            let catalog = self.node.current_catalog().await?;
            let command = edit(&catalog)?;
            let expected = SettingsVersion::of(&catalog, &command);
            match self.commit(CatalogWrite { command, expected }).await {
                Err(AdminError::Stale | AdminError::Catalog(CatalogRejection::QueueChanged(_))) => {
                }
                outcome => return Ok(outcome?),
            }
        }
        Err(AdminError::Stale.into())
    }

    fn commit(&self, write: CatalogWrite) -> BoxFuture<'_, Result<Changed, AdminError>> {
        Box::pin(async move {
            let Ok(_permit) = self.permits.try_acquire() else {
                return Err(AdminError::Overloaded);
            };
            let before = self.node.catalog_for(Feature::KafkaCatalog).await?;
            check_name(&before, &write.command)?;
            self.await_moves(&write.command).await?;
            let applied = Box::pin(self.write_catalog(&write)).await;
            if let Err(AdminError::Catalog(CatalogRejection::QueueChanged(_))) = applied {
                // The caller looks up the queue again, and must find the change that won.
                self.node.current_directory().await?;
            }
            let applied = applied?;
            let partitions = deleted_partitions(&before, &write.command);
            self.wait_for_directory(applied.revision, partitions).await?;
            self.configure_groups(&write.command, applied.revision).await.map_err(incomplete)?;
            Ok(applied.changed)
        })
    }

    /// Waits for the dead letters and forwards of the subscriptions that `command` deletes.
    async fn await_moves(&self, command: &CatalogCommand) -> Result<(), AdminError> {
        let (topic, only) = match command {
            CatalogCommand::DeleteTopic { name } => (name, None),
            CatalogCommand::DeleteSubscription { topic, name } => (topic, Some(name)),
            _ => return Ok(()),
        };
        let Ok(topic) = self.node.directory().topic(topic) else { return Ok(()) };
        let moves = match only {
            Some(name) => AwaitMoves::of(&self.router, topic.subscriptions.get(name)),
            None => AwaitMoves::of(&self.router, topic.subscriptions.values()),
        };
        self.finish_moves(&topic, moves).await
    }

    /// Applies a [`KafkaCommand::CreateTopic`], and waits until the partitions have their settings.
    pub fn create_topic<'a>(
        &'a self,
        command: &'a KafkaCommand,
    ) -> BoxFuture<'a, Result<Changed, AdminError>> {
        Box::pin(async move {
            let _permit = self.permits.try_acquire().map_err(|_| AdminError::Overloaded)?;
            self.node.require(Feature::KafkaCatalog).await?;
            let changed =
                self.node.catalog.propose(command.payload(self.node.now_ms())).await?.reply?;
            let revision = self.node.local_catalog().await?.revision();
            self.node.wait_for_revision(revision).await?;
            if let KafkaCommand::CreateTopic { name, .. } = command {
                self.configure_topic(name, revision).await.map_err(incomplete)?;
            }
            Ok(changed)
        })
    }

    /// Returns the end of the retries of a change that affects this many partitions.
    fn retry_deadline(&self, partitions: usize) -> Instant {
        let timeout = if is_wide(partitions) { WIDE_TOPIC_TIMEOUT } else { Duration::ZERO };
        self.node.clock.now() + timeout
    }

    /// Waits until the directory has a committed change that affects this many partitions.
    async fn wait_for_directory(&self, revision: u64, partitions: usize) -> Result<(), AdminError> {
        let retry = self.node.retry_until(Backoff::NONE, self.retry_deadline(partitions));
        let classify =
            |error: &LogError| Failure::transient_if(matches!(error, LogError::NotReady { .. }));
        let reached = retry.run(|| self.node.wait_for_revision(revision), classify).await;
        // The change is committed, so the error must not report that nothing was done.
        reached.map_err(|error| AdminError::Incomplete(error.into()))
    }

    async fn configure_topic(&self, name: &Name, revision: u64) -> Result<(), MessageError> {
        let Some(topic) = self.node.directory().topics.get(name).cloned() else { return Ok(()) };
        let configure = |partition| self.router.run(partition, ConfigurePartition { revision });
        let deadline = self.retry_deadline(topic.partitions.len());
        for partitions in topic.partitions.chunks(CONFIGURE_CONCURRENCY) {
            let attempt = || async {
                let Err(error) = try_join_all(partitions.iter().map(configure)).await else {
                    return Ok(());
                };
                match self.node.current_directory().await {
                    // A later change has deleted the topic.
                    Ok(directory) if !directory.groups.contains_key(&partitions[0].id()) => Ok(()),
                    _ => Err(error),
                }
            };
            self.node.retry_until(BACKOFF, deadline).run(attempt, Failure::of_outage).await?;
        }
        Ok(())
    }

    async fn configure_queue(&self, name: &Name, revision: u64) -> Result<(), MessageError> {
        let Ok(queue) = self.node.directory().queue(name) else { return Ok(()) };
        let Err(error) = self.router.run(&queue, ConfigureQueue { revision }).await else {
            return Ok(());
        };
        match self.node.current_directory().await {
            // A later change has deleted or retired the queue.
            Ok(directory) if directory.queue_in(queue.id()).is_none() => Ok(()),
            _ => Err(error),
        }
    }

    /// Waits until the groups that `command` affects have applied the new settings.
    async fn configure_groups(
        &self,
        command: &CatalogCommand,
        revision: u64,
    ) -> Result<(), MessageError> {
        match command {
            CatalogCommand::PutQueue { name, .. } | CatalogCommand::PutQueueAs { name, .. } => {
                self.configure_queue(name, revision).await
            }
            CatalogCommand::PutTopic { name: topic, .. }
            | CatalogCommand::PutTopicAs { name: topic, .. }
            | CatalogCommand::PutSubscription { topic, .. }
            | CatalogCommand::DeleteSubscription { topic, .. } => {
                self.configure_topic(topic, revision).await
            }
            _ => Ok(()),
        }
    }
}

/// Returns the number of partitions that `command` deletes from `catalog`.
fn deleted_partitions(catalog: &Catalog, command: &CatalogCommand) -> usize {
    let CatalogCommand::DeleteTopic { name } = command else { return 0 };
    catalog.topics().get(name).map_or(0, |topic| topic.partitions.len())
}

/// Converts the error of a group that has not applied a committed change.
fn incomplete(error: MessageError) -> AdminError {
    if error.is_outage() { AdminError::Incomplete(error) } else { error.into() }
}

/// Rejects a command for a name that its kind of resource cannot have.
pub fn check_name(catalog: &Catalog, command: &CatalogCommand) -> Result<(), AdminError> {
    use CatalogCommand::{
        DeleteTopic, PutQueue, PutQueueAs, PutSubscription, PutTopic, PutTopicAs,
    };
    let invalid =
        |detail| Err(AdminError::Rejected(Rejection { code: Code::InvalidRequest, detail }));
    match command {
        PutQueue { name, .. } | PutQueueAs { name, seen: None, .. } if name.is_extended() => {
            invalid(format!(
                "invalid name `{name}`: a queue name has 1 to {} characters from A-Z, a-z, 0-9, `.`, \
                 `_` and `-`, unless the request allows extended names; choose another name, or \
                 allow this one by adding the field `\"options\": {{}}` to the body, as \
                 `quartet queue create` does",
                Name::MAX_BYTES
            ))
        }
        PutTopic { name, .. }
        | PutTopicAs { name, .. }
        | DeleteTopic { name }
        | PutSubscription { topic: name, .. }
            if is_coordinator_topic(name.as_str()) =>
        {
            invalid(format!("the topic name `{name}` is reserved"))
        }
        PutTopic { name, .. } | PutTopicAs { name, .. } if !name.is_plain() => {
            Feature::KafkaCatalog.check(catalog)
        }
        _ => Ok(()),
    }
}
