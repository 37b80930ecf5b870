//! Creating, changing and deleting.
//!
//! Every change goes through the catalog's log first. Every broker follows the catalog
//! ([`crate::cluster`]); the leader of a group gives it the settings that it does not have yet, by
//! version. A crash between two of these steps is mended by whoever leads then.

pub(crate) mod sequencer;
pub(crate) mod upgrade;

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::GroupId;
use futures_util::future::try_join_all;
use messaging::catalog::{Catalog, CatalogCommand, CatalogRefused, Changed, Copies, Secret};
use messaging::config::{QueueConfig, Start};
use messaging::ids::{Name, SubscriptionId};
use messaging::partition::PartitionCommand;
use messaging::queue::QueueCommand;
use messaging::subscription::Position;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::catalog::upgrade;
use crate::cluster::{CatalogWrite, SettingsVersion};
use crate::directory::{PartitionHandle, QueueHandle};
use crate::error::{AdminError, LogError, MessageError};
use crate::route::{At, By, Kind, Op, propose_leading};
use crate::sqs::check_queue_type;
use crate::storage::log;
use crate::storage::state_machine::{PartitionMachine, QueueMachine};

/// How long this broker may take to see what the catalog holds.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often settings are put once more when others change the same queue.
const PUT_TRIES: u32 = 20;
/// Between two of these.
const PUT_PAUSE: Duration = Duration::from_millis(25);
/// An update attempt fails only if another change of the same resource succeeds, so this is also the
/// number of concurrent updates that are sure to succeed.
const MAX_UPDATE_ATTEMPTS: u32 = 64;

impl Broker {
    /// The replica count that a request asks for, with the configured default.
    pub(crate) fn replica_request(&self, asked: Option<u8>) -> Copies {
        Copies { asked, default: self.limits().default_replicas }
    }

    /// Deletes a topic with everything in it.
    pub(crate) async fn delete_topic(&self, name: Name) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::DeleteTopic { name }).await
    }

    /// Stops pushing, with a reason, or goes on: if it still pushes there.
    pub(crate) async fn pause_push(
        &self,
        (topic, name): (Name, Name),
        url: String,
        reason: Option<String>,
    ) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::SetPaused { topic, name, url, reason }).await
    }

    /// Signs with another secret, and for a while with the former too.
    pub(crate) async fn rotate_secret(
        &self,
        (topic, name): (Name, Name),
        secret: Secret,
        keep_ms: u64,
    ) -> Result<Changed, AdminError> {
        self.change(CatalogCommand::RotateSecret { topic, name, secret, keep_ms }).await
    }

    /// Deletes a subscription.
    pub(crate) async fn delete_subscription(
        &self,
        (topic, name): (Name, Name),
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
            let known = self.directory().queues.get(&name).map(|queue| queue.entry.clone());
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
                    let revision =
                        self.shared.catalog.local(|machine| machine.0.revision()).await?;
                    self.reach(revision).await?;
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
            let catalog = self.shared.catalog.query(|machine| machine.0.clone()).await;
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
        let Ok(_permit) = self.shared.admin_places.try_acquire() else {
            return Err(AdminError::Overloaded);
        };
        let applied = Box::pin(self.write_catalog(&write)).await?;
        self.reach(applied.revision).await?;
        self.ready(&write.command, applied.revision).await?;
        Ok(applied.changed)
    }

    /// Waits until this broker serves what the catalog held at this revision.
    pub(crate) async fn reach(&self, revision: u64) -> Result<(), LogError> {
        let mut directory = self.shared.directory.subscribe();
        let reached = directory.wait_for(|directory| revision <= directory.revision);
        match tokio::time::timeout(PATIENCE, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(LogError::Stopped),
            Err(_) => {
                let reason = self.shared.behind.borrow().clone();
                let reason = reason
                    .unwrap_or_else(|| "this broker has not caught up with the catalog".to_owned());
                Err(LogError::NotYet { reason })
            }
        }
    }

    /// Waits until the groups that a change is about have what it says.
    async fn ready(&self, command: &CatalogCommand, revision: u64) -> Result<(), MessageError> {
        let directory = self.directory();
        match command {
            CatalogCommand::PutQueue { name, .. } | CatalogCommand::PutQueueAs { name, .. } => {
                let Ok(queue) = directory.queue(name) else { return Ok(()) };
                self.run(&queue, ConfigureQueue { revision }).await
            }
            CatalogCommand::PutTopic { name: topic, .. }
            | CatalogCommand::PutTopicAs { name: topic, .. }
            | CatalogCommand::PutSubscription { topic, .. }
            | CatalogCommand::DeleteSubscription { topic, .. } => {
                let Ok(topic) = directory.topic(topic) else { return Ok(()) };
                let ready = ConfigurePartition { revision };
                let partitions = topic.partitions.iter();
                try_join_all(partitions.map(|partition| self.run(partition, ready))).await?;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// The leader gives a queue the settings it has at this revision of the catalog.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ConfigureQueue {
    revision: u64,
}

impl Op for ConfigureQueue {
    const KIND: Kind = Kind::ConfigureQueue;
    const BY: By = By::Leader;
    type On = QueueHandle;
    type Answer = ();

    async fn run(self, at: At<QueueHandle>) -> Result<(), MessageError> {
        at.broker.reach(self.revision).await?;
        configure_queue(&at).await
    }
}

/// The same for a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ConfigurePartition {
    revision: u64,
}

impl Op for ConfigurePartition {
    const KIND: Kind = Kind::ConfigurePartition;
    const BY: By = By::Leader;
    type On = PartitionHandle;
    type Answer = ();

    async fn run(self, at: At<PartitionHandle>) -> Result<(), MessageError> {
        at.broker.reach(self.revision).await?;
        configure_partition(&at).await
    }
}

/// Gives a queue the settings it does not have yet.
pub(crate) async fn configure_queue(at: &At<QueueHandle>) -> Result<(), MessageError> {
    let At { broker, group, .. } = at;
    let Some(queue) = broker.directory().queue_in(group.id()) else { return Ok(()) };
    let entry = &queue.entry;
    let read = group.local(|machine: &mut QueueMachine| {
        let queue = &machine.0;
        (queue.version(), queue.config().ttl_ms, queue.is_upgraded())
    });
    let (version, ttl_ms, is_upgraded) = read.await?;
    if !is_upgraded && ttl_ms.or(entry.config.ttl_ms).is_some() {
        upgrade::propose(at).await?;
    }
    if version < entry.version {
        let (version, config) = (entry.version, entry.config.clone());
        let configure = broker.payload(&QueueCommand::Configure { version, config });
        propose_leading(group, at.term()?, (configure, true)).await?;
    }
    Ok(())
}

/// Gives a partition the settings and subscriptions it does not have yet.
pub(crate) async fn configure_partition(at: &At<PartitionHandle>) -> Result<(), MessageError> {
    let At { broker, handle: partition, group, .. } = at;
    let term = at.term()?;
    let directory = broker.directory();
    let Some(topic) = partition.topic_in(&directory) else { return Ok(()) };
    let entry = &topic.entry;
    let look = |machine: &mut PartitionMachine| {
        let subscriptions = machine.0.subscriptions();
        let versions = subscriptions.map(|(id, subscription)| (id, subscription.version()));
        let versions: BTreeMap<SubscriptionId, u64> = versions.collect();
        (machine.0.version(), versions, machine.0.is_upgraded())
    };
    let (version, has, is_upgraded) = group.local(look).await?;
    if !is_upgraded && !entry.subscriptions.is_empty() {
        upgrade::propose(at).await?;
    }
    if version < entry.version {
        let (version, retention) = (entry.version, entry.retention);
        let configure = broker.payload(&PartitionCommand::Configure { version, retention });
        propose_leading(group, term, (configure, true)).await?;
    }
    for (name, subscription) in &entry.subscriptions {
        if has.get(&subscription.id).is_none_or(|has| *has < subscription.version) {
            let start = position(at, subscription.start_in(partition.number)).await?;
            let command = PartitionCommand::PutSubscription {
                id: subscription.id,
                name: name.clone(),
                version: subscription.version,
                config: subscription.config.clone(),
                start,
            };
            propose_leading(group, term, (broker.payload(&command), false)).await?;
        }
    }
    let wanted: Vec<_> = entry.subscriptions.values().map(|entry| entry.id).collect();
    // One that is newer than the catalog as it is known here is not gone, but about to be known.
    let is_gone = |id: &SubscriptionId| *id < directory.next_subscription && !wanted.contains(id);
    for id in has.into_keys().filter(is_gone) {
        let delete = broker.payload(&PartitionCommand::DeleteSubscription { id });
        propose_leading(group, term, (delete, true)).await?;
    }
    Ok(())
}

/// A start as it is logged: times are looked up here, as only the log knows them.
pub(crate) async fn position(at: &At<PartitionHandle>, start: Start) -> Result<Position, LogError> {
    Ok(match start {
        Start::Earliest => Position::Earliest,
        Start::Latest => Position::Latest,
        Start::Offset(offset) => Position::Offset(offset),
        Start::Time(time) => {
            let time = at.broker.skew().to_service(time);
            Position::Offset(log::offset_at(&at.group, time).await?.0)
        }
    })
}
