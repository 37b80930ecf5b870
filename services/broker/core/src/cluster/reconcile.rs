//! The reconciler: one task that updates the directory and the local replicas to match the catalog.
//!
//! It follows the locally applied catalog and examines only the entries that changed. A replica
//! that cannot be started or removed does not block the others, and is retried until it succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chassis::problem::chain;
use consensus::{GroupId, NodeId};
use erased::InsertEach as _;
use futures_util::{StreamExt as _, stream};
use messaging::catalog::{
    BrokerRegistration, Catalog, CatalogCommand, ChangedItem, Placement, ReplicaStart, Topic,
};
use messaging::ids::Name;
use raft_node::{Group, InitialMembership, RemoveError, StartError};
use storage::SubmitError;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::catalog_startup::START_BYTES;
use crate::admission::BatchAdmission;
use crate::backup::{Sessions, continuous};
use crate::directory::{
    AnyGroup, BrokerView, Directory, GroupRoute, InitialGap, LocalReplica, PartitionHandle,
    QueueHandle, ReplicaFault, StreamsHandle, SubscriptionHandle, TopicHandle, WaitQueue,
};
use crate::error::AdminError;
use crate::exchanges::Exchanges;
use crate::maintenance::{Cleaner, PartitionMaintenance, QueueMaintenance, Relocator};
use crate::metrics::Metrics;
use crate::replicas::{self, LeaderTask};
use crate::retry::Backoff;
use crate::route::{GroupHandle as _, Router};
use crate::storage::state_machine::HostedMachine;
use crate::streams::StreamExpiry;
use crate::webhooks::Webhooks;

/// Interval between retries, for example while the disk is full.
const BACKOFF: Backoff = Backoff::constant_ms(1_000);
/// Maximum number of replicas that are started or removed concurrently. They share the WAL's fsyncs.
const CONCURRENCY: usize = 64;
/// Minimum interval between two checks of the deferred removals. A drain can defer thousands.
const DEFERRED_INTERVAL: Duration = Duration::from_millis(250);

/// A local replica that must be removed.
#[derive(Clone, Copy)]
struct Removal {
    group: GroupId,
    /// The generation that ordered the removal, or `None` for a stray replica.
    generation: Option<u64>,
    is_group_deleted: bool,
}

impl Removal {
    async fn execute(self, router: Arc<Router>) -> (Self, Result<(), RemoveError>) {
        let groups = &router.node.groups;
        let outcome = if self.is_group_deleted {
            groups.remove(self.group).await
        } else {
            // Keeps the replica's vote, because this node may host the group again.
            groups.leave(self.group).await
        };
        (self, outcome)
    }
}

/// Keeps the directory and the local replicas in line with the catalog.
pub(crate) struct Reconciler {
    router: Arc<Router>,
    /// The description of this broker that the catalog should have.
    announced: BrokerRegistration,
    metrics: Metrics,
    max_waiters: usize,
    webhooks: Arc<Webhooks>,
    exchanges: Arc<Exchanges>,
    relocator: Arc<Relocator>,
    cleaner: Arc<Cleaner>,
    backup_sessions: Arc<Sessions>,
    /// Groups whose replicas could not be started or removed.
    failed: BTreeSet<GroupId>,
    /// The failed groups that an outdated catalog restarted here after their removal.
    stray: BTreeSet<GroupId>,
    /// Groups whose replicas are removed once a backup or an archiver has read them.
    deferred: BTreeSet<GroupId>,
    deferred_checked_at: Instant,
}

impl Reconciler {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that has a leader task")]
    pub(crate) fn new(
        router: &Arc<Router>,
        announced: BrokerRegistration,
        metrics: Metrics,
        max_waiters: usize,
        webhooks: Arc<Webhooks>,
        exchanges: Arc<Exchanges>,
        cleaner: Arc<Cleaner>,
        backup_sessions: Arc<Sessions>,
    ) -> Self {
        Self {
            router: router.clone(),
            announced,
            metrics,
            max_waiters,
            webhooks,
            exchanges,
            relocator: cleaner.relocator.clone(),
            cleaner,
            backup_sessions,
            failed: BTreeSet::new(),
            stray: BTreeSet::new(),
            deferred: BTreeSet::new(),
            deferred_checked_at: Instant::now(),
        }
    }

    /// Follows the catalog until the process stops.
    pub(crate) async fn run(mut self) {
        let node = self.router.node.clone();
        let mut applied = node.catalog.applied();
        let job = node.jobs.register("reconciler");
        loop {
            applied.borrow_and_update();
            job.start();
            let result = self.reconcile().await;
            job.finish(&node.behind.borrow().as_ref().map_or(Ok(()), Err));
            if let Err(error) = &result {
                tracing::debug!(%error, "cannot apply the catalog yet");
            }
            let retry = BACKOFF.sleep();
            let is_behind = result.is_err() || !self.failed.is_empty() || !self.deferred.is_empty();
            tokio::select! {
                () = node.stop.cancelled() => return,
                () = retry, if is_behind => (),
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Reconciles with the locally applied catalog, and reports any lag in `Node::behind`.
    pub(crate) async fn reconcile(&mut self) -> Result<(), AdminError> {
        let result = self.apply_catalog().await;
        let behind = match &result {
            Err(error) => Some(format!("cannot apply the catalog yet: {error}")),
            Ok(()) if self.failed.is_empty() => None,
            Ok(()) => Some(
                "some partition or queue replicas are still starting or being removed".to_owned(),
            ),
        };
        self.router.node.behind.send_replace(behind);
        result
    }

    async fn apply_catalog(&mut self) -> Result<(), AdminError> {
        let router = self.router.clone();
        let catalog = router.node.local_catalog().await?;
        if catalog.history().is_some() {
            router.node.time.make_causal();
        }
        let before = router.node.directory();
        let mut directory = Directory::clone(&before);
        let mut changes = changed_items(&catalog, &before);
        changes.extend(std::mem::take(&mut self.failed).into_iter().map(ChangedItem::Group));
        if self.deferred_checked_at.elapsed() >= DEFERRED_INTERVAL {
            self.deferred_checked_at = Instant::now();
            changes.extend(std::mem::take(&mut self.deferred).into_iter().map(ChangedItem::Group));
        }
        for item in &changes {
            match item {
                ChangedItem::Broker(node) => self.update_peer(&catalog, &mut directory, *node),
                ChangedItem::Topic(name) => self.update_topic(&catalog, &mut directory, name),
                ChangedItem::Queue(name) => self.update_queue(&catalog, &mut directory, name),
                ChangedItem::Streams => self.update_streams(&catalog, &mut directory),
                ChangedItem::Group(_) => (),
            }
        }
        if changes.iter().any(|item| matches!(item, ChangedItem::Broker(_))) {
            let brokers = catalog.brokers().iter();
            let urls = brokers.map(|(node, entry)| (*node, entry.announced.peer_url.clone()));
            directory.brokers = Arc::new(BrokerView::all(&catalog));
            router.node.groups.set_peer_urls(urls.collect()).await;
        }
        // A broker with only named Kafka listeners has the IDs assigned without a change of a broker.
        if directory.brokers.is_empty() && catalog.kafka_broker(router.node.id()).is_some() {
            directory.brokers = Arc::new(BrokerView::all(&catalog));
        }
        let groups = changes.iter().filter_map(|item| match item {
            ChangedItem::Group(group) => Some(*group),
            _ => None,
        });
        self.update_replicas(&catalog, &before, &directory, groups.collect()).await;
        directory.revision = catalog.revision();
        directory.next_subscription = catalog.next_subscription();
        directory.storage_limits = catalog.storage_limits().clone();
        directory.routing = catalog.routing().clone();
        directory.set_captures(catalog.captures());
        directory.min_version = catalog.min_version();
        directory.suspension = catalog.suspension();
        retire_metrics(&before, &directory, &changes);
        router.node.directory.send_replace(Arc::new(directory));
        self.mark_deleted_groups(&before, &changes);
        self.wake_leaders(&before, &changes);
        notify_subscribers(&before, &router.node.directory(), &changes);
        self.announce(&catalog).await
    }

    /// Marks deleted groups as gone. This follows the directory update, so that woken requests no
    /// longer find them.
    fn mark_deleted_groups(&self, before: &Directory, changes: &[ChangedItem]) {
        let directory = self.router.node.directory();
        for item in changes {
            let ChangedItem::Group(group) = item else { continue };
            if let Some(handle) = before.groups.get(group)
                && !directory.groups.contains_key(group)
            {
                handle.mark_deleted();
            } else if let Some(queue) = before.queue_in(*group)
                && directory.queue_in(*group).is_none()
            {
                queue.route.mark_deleted();
            }
        }
    }

    /// Wakes the leader tasks of changed resources, so that they apply the new settings.
    fn wake_leaders(&self, before: &Directory, changes: &[ChangedItem]) {
        let directory = self.router.node.directory();
        if directory.suspension != before.suspension {
            directory.groups.values().for_each(AnyGroup::wake_leader_task);
        }
        for item in changes {
            match item {
                ChangedItem::Topic(name) => {
                    let Some(topic) = directory.topics.get(name) else { continue };
                    for partition in &topic.partitions {
                        partition.route.maintenance.notify_one();
                        partition.route.wake();
                    }
                }
                ChangedItem::Queue(name) => {
                    if let Some(queue) = directory.queues.get(name) {
                        queue.route.maintenance.notify_one();
                    }
                }
                ChangedItem::Broker(_) | ChangedItem::Streams | ChangedItem::Group(_) => (),
            }
        }
    }

    fn update_peer(&self, catalog: &Catalog, directory: &mut Directory, node: NodeId) {
        let peers = &self.router.peers;
        if let Some(broker) = catalog.brokers().get(&node) {
            peers.insert(node, &broker.announced.name, &broker.announced.peer_url);
            return;
        }
        // A removal that is replayed after a start may be of any age.
        if self.router.node.complete_directory().is_ok() {
            directory.note_removal(node, peers.kafka_listeners(node), self.router.node.now_ms());
        }
        peers.remove(node);
    }

    fn update_topic(&self, catalog: &Catalog, directory: &mut Directory, name: &Name) {
        let before = directory.topics.get(name).cloned();
        let Some(entry) = catalog.topics().get(name) else {
            let removed = directory.topics.remove(name);
            for partition in removed.iter().flat_map(|topic| &topic.partitions) {
                directory.groups.remove(&partition.route.id);
            }
            return;
        };
        if before.as_ref().is_some_and(|before| before.entry == *entry) {
            return;
        }
        let me = self.router.node.id();
        let settings = catalog.topic_settings(name);
        let mut partitions = Vec::with_capacity(entry.partitions.len());
        for (number, id) in (0..).zip(&entry.partitions) {
            let partition = directory.partition_in(*id).or_else(|| {
                let placement = catalog.groups().get(id)?.clone();
                let route = Arc::new(GroupRoute::new(*id, me, placement));
                let topic = name.clone();
                let returned = Arc::default();
                let is_reused =
                    catalog.was_topic_deleted(name) || Catalog::follows_lost_history(*id);
                let needs_gap = is_reused && !settings.reuses_offsets();
                Some(Arc::new(PartitionHandle {
                    route,
                    topic,
                    number,
                    returned,
                    down_since: None.into(),
                    initial_gap: needs_gap.then(InitialGap::default),
                }))
            });
            let partition = partition.expect("every partition in the catalog has a placement");
            directory.groups.insert(*id, AnyGroup::Partition(partition.clone()));
            partitions.push(partition);
        }
        // The topic may have been deleted and re-created under the same name.
        if let Some(before) = &before
            && before.entry.partitions.first() != entry.partitions.first()
        {
            for partition in &before.partitions {
                directory.groups.remove(&partition.route.id);
            }
        }
        let mut topic = self.topic_handle(name, entry, partitions, before.as_ref());
        topic.key_hash = catalog.key_hash(name);
        topic.settings = settings;
        topic.growth = catalog.topic_growth(name);
        directory.topics.insert(name.clone(), Arc::new(topic));
    }

    fn topic_handle(
        &self,
        name: &Name,
        entry: &Arc<Topic>,
        partitions: Vec<Arc<PartitionHandle>>,
        before: Option<&Arc<TopicHandle>>,
    ) -> TopicHandle {
        let subscriptions = entry.subscriptions.iter().map(|(subscription, entry)| {
            let existing = before.and_then(|topic| topic.subscriptions.get(subscription));
            let handle = match existing.filter(|existing| existing.entry == *entry) {
                Some(existing) => existing.clone(),
                None => {
                    let metrics = existing.map_or_else(
                        || self.metrics.destination(name.as_str(), subscription.as_str()),
                        |existing| existing.metrics.clone(),
                    );
                    let max = self.max_waiters;
                    let name = subscription.clone();
                    let entry = entry.clone();
                    Arc::new(SubscriptionHandle::new(name, entry, max, metrics))
                }
            };
            (subscription.clone(), handle)
        });
        let subscriptions: BTreeMap<_, _> = subscriptions.insert_each();
        let metrics = before.map_or_else(
            || self.metrics.destination(name.as_str(), ""),
            |before| before.metrics.clone(),
        );
        let caught_up = self.router.node.directory().caught_up.clone();
        TopicHandle::new(name.clone(), entry.clone(), partitions, subscriptions, caught_up, metrics)
    }

    fn update_queue(&self, catalog: &Catalog, directory: &mut Directory, name: &Name) {
        let before = directory.queues.get(name).cloned();
        let entry = catalog.queues().get(name);
        if let Some(before) = &before
            && entry.is_none_or(|entry| entry.group != before.route.id)
        {
            directory.queues.remove(name);
            // The group of a queue that was just retired may already have its new handle.
            if !catalog.groups().contains_key(&before.route.id) {
                directory.groups.remove(&before.route.id);
            }
        }
        let Some(entry) = entry.cloned() else { return };
        let before = before.filter(|before| before.route.id == entry.group);
        if before.as_ref().is_some_and(|before| before.entry == entry) {
            return;
        }

        let metrics = before.as_ref().map_or_else(
            || self.metrics.destination(name.as_str(), ""),
            |before| before.metrics.clone(),
        );
        let (route, returned, wait_queue) = match before {
            Some(before) => {
                (before.route.clone(), before.returned.clone(), before.wait_queue.clone())
            }
            None => {
                let placement = catalog.groups().get(&entry.group).cloned();
                let placement = placement.expect("every queue in the catalog has a placement");
                let route =
                    Arc::new(GroupRoute::new(entry.group, self.router.node.id(), placement));
                (route, Arc::default(), Arc::new(WaitQueue::new(self.max_waiters)))
            }
        };
        let name = name.clone();
        let group = entry.group;
        let admission = BatchAdmission::default();
        let options = catalog.queue_options().get(&name).cloned().unwrap_or_default();
        let queue = Arc::new(QueueHandle {
            name,
            former_name: catalog.former_name(group).cloned(),
            entry,
            options,
            route,
            returned,
            wait_queue,
            metrics,
            admission,
        });
        directory.groups.insert(group, AnyGroup::Queue(queue.clone()));
        directory.queues.insert(queue.name.clone(), queue);
    }

    /// Adds the stream groups, which are created only once.
    fn update_streams(&self, catalog: &Catalog, directory: &mut Directory) {
        let Some(entry) = catalog.streams() else { return };
        if !directory.streams.is_empty() {
            return;
        }
        let me = self.router.node.id();
        let max = self.max_waiters;
        let handles = entry.groups.iter().map(|group| {
            let placement = catalog.groups().get(group).cloned();
            let placement = placement.expect("every stream group in the catalog has a placement");
            let route = Arc::new(GroupRoute::new(*group, me, placement));
            let permits = Arc::new(Semaphore::new(max));
            let handle = Arc::new(StreamsHandle { entry: entry.clone(), route, permits });
            directory.groups.insert(*group, AnyGroup::Streams(handle.clone()));
            handle
        });
        directory.streams = handles.collect();
    }

    /// Starts and removes local replicas.
    async fn update_replicas(
        &mut self,
        catalog: &Catalog,
        before: &Directory,
        directory: &Directory,
        groups: BTreeSet<GroupId>,
    ) {
        let me = self.router.node.id();
        let mut removals = Vec::new();
        let mut deferred = Vec::new();
        let mut starting = Vec::new();
        for id in groups {
            self.hand_over_if_retired(before, directory, id).await;
            let handle = directory.groups.get(&id);
            let placement = catalog.groups().get(&id);
            if let (Some(handle), Some(placement)) = (handle, placement) {
                handle.set_placement(placement.clone());
            }
            let leaving = catalog.leaving().get(&id).and_then(|nodes| nodes.get(&me));
            let existing = handle.or_else(|| before.groups.get(&id));
            let is_running = existing.is_some_and(AnyGroup::is_here) || self.stray.contains(&id);
            let is_stray = is_running && catalog.has_no_copy(id, me);
            if leaving.is_some() || is_stray {
                if let Some(handle) = existing {
                    handle.detach_replica();
                }
                if !is_stray && self.is_pinned_by_backup(catalog, id) {
                    deferred.push(id);
                    continue;
                }
                removals.push(Removal {
                    group: id,
                    generation: leaving.copied(),
                    is_group_deleted: placement.is_none(),
                });
            } else if let (Some(handle), Some(placement)) = (handle, placement)
                && let Some(start_mode) = placement.start_mode(me)
            {
                starting.push(self.start(handle.clone(), placement.clone(), start_mode));
            }
        }
        self.defer_removals(catalog, deferred).await;
        let removed_replicas = self.remove_replicas(removals).await;
        let started = stream::iter(starting).buffer_unordered(CONCURRENCY);
        self.failed.extend(started.filter_map(std::future::ready).collect::<Vec<_>>().await);
        self.report_removed(removed_replicas).await;
    }

    /// Keeps replicas for a backup. A replica that has moved away receives no more entries, so its
    /// proposers would wait until the backup ends.
    async fn defer_removals(&mut self, catalog: &Catalog, mut groups: Vec<GroupId>) {
        self.deferred.extend(&groups);
        groups.retain(|group| catalog.groups().contains_key(group));
        if !groups.is_empty() {
            self.router.node.groups.abandon_proposals(groups).await;
        }
    }

    /// Removes local replicas, and returns those whose removal the catalog awaits, with their generations.
    async fn remove_replicas(&mut self, removals: Vec<Removal>) -> Vec<(GroupId, u64)> {
        let router = self.router.clone();
        let removing = stream::iter(removals).map(move |removal| removal.execute(router.clone()));
        let mut outcomes = removing.buffer_unordered(CONCURRENCY);
        let mut removed = Vec::new();
        while let Some((Removal { group, generation, .. }, outcome)) = outcomes.next().await {
            if let Err(error) = outcome {
                tracing::warn!(group = group.0, %error, "cannot remove a replica yet");
                self.failed.insert(group);
                if generation.is_none() {
                    self.stray.insert(group);
                }
                continue;
            }
            self.stray.remove(&group);
            if let Some(generation) = generation {
                removed.push((group, generation));
            }
        }
        removed
    }

    /// Passes the local replica of a queue that was just retired to its new handle. For the clients that
    /// hold the former handle, the queue is deleted.
    async fn hand_over_if_retired(&self, before: &Directory, directory: &Directory, id: GroupId) {
        let Some(retired) = directory.hosted_queue(id).filter(|queue| queue.is_retired()) else {
            return;
        };
        let Some(former) = before.queue_in(id) else { return };
        let group = match former.route.replace_replica(LocalReplica::Absent) {
            LocalReplica::Running { group, .. } => group,
            other => return retired.route.set_replica(other),
        };
        // The new task reports a group that has stopped.
        let _ = group.local(HostedMachine::follow).await;
        let end = CancellationToken::new();
        retired.route.set_replica(LocalReplica::Running { group: group.clone(), end: end.clone() });
        let relocator = self.relocator.clone();
        let exchanges = self.exchanges.clone();
        replicas::spawn(&self.router, retired, group, end, move || {
            QueueMaintenance::new(&relocator, &exchanges)
        });
    }

    /// A backup delays the removal of a replica, unless the disk is full and needs the space.
    fn is_pinned_by_backup(&self, catalog: &Catalog, group: GroupId) -> bool {
        let node = &self.router.node;
        let is_unarchived = continuous::needs_replica(node, catalog, group);
        if !is_unarchived && !self.backup_sessions.needs(group) {
            return false;
        }
        let is_full =
            matches!(node.groups.wal().room_for(START_BYTES, false), Err(SubmitError::DiskFull));
        if is_full && is_unarchived {
            // An archiver relies on every replica of a broker whose pin was not interrupted.
            node.groups.drop_log_pins();
        }
        !is_full
    }

    /// Starts a replica unless it is running. Returns the group's id if the start must be retried.
    fn start(
        &self,
        handle: AnyGroup,
        placement: Arc<Placement>,
        start_mode: ReplicaStart,
    ) -> impl Future<Output = Option<GroupId>> + use<> {
        let router = self.router.clone();
        let webhooks = self.webhooks.clone();
        let exchanges = self.exchanges.clone();
        let relocator = self.relocator.clone();
        let cleaner = self.cleaner.clone();
        async move {
            match handle {
                AnyGroup::Queue(queue) => {
                    let new_task = move || QueueMaintenance::new(&relocator, &exchanges);
                    start_replica(&router, queue, &placement, start_mode, new_task).await
                }
                AnyGroup::Partition(partition) => {
                    let new_task = move || {
                        PartitionMaintenance::new(&webhooks, &exchanges, &relocator, &cleaner)
                    };
                    start_replica(&router, partition, &placement, start_mode, new_task).await
                }
                AnyGroup::Streams(streams) => {
                    start_replica(&router, streams, &placement, start_mode, || StreamExpiry).await
                }
            }
        }
    }

    /// Confirms removed replicas to the catalog, which lists them as leaving until then.
    async fn report_removed(&mut self, copies: Vec<(GroupId, u64)>) {
        if copies.is_empty() {
            return;
        }
        let groups: Vec<_> = copies.iter().map(|(group, _)| *group).collect();
        let node = &self.router.node;
        if let Err(error) = node.manage(&CatalogCommand::Left { node: node.id(), copies }).await {
            self.failed.extend(groups);
            tracing::debug!(%error, "cannot report removed replicas to the catalog; will retry");
        }
    }

    /// Registers this broker in the catalog, or updates its entry. Replicas are placed only on
    /// registered brokers.
    async fn announce(&self, catalog: &Catalog) -> Result<(), AdminError> {
        let node = self.router.node.id();
        let announced = &self.announced;
        if catalog
            .brokers()
            .get(&node)
            .is_some_and(|existing| existing.up && existing.announced == *announced)
        {
            return Ok(());
        }
        let announced = announced.clone();
        let command = self.router.node.payload(&CatalogCommand::Announce { node, announced });
        self.router.node.catalog.propose(command).await?.reply?;
        Ok(())
    }
}

/// Wakes the live subscribers of the topics that were created, changed or deleted.
fn notify_subscribers(before: &Directory, after: &Directory, changes: &[ChangedItem]) {
    for item in changes {
        let ChangedItem::Topic(name) = item else { continue };
        let old = before.topics.get(name);
        if old.map(Arc::as_ptr) == after.topics.get(name).map(Arc::as_ptr) {
            continue;
        }
        if let Some(old) = old {
            old.replaced.cancel();
        }
        after.topic_watchers.notify(name);
    }
}

/// Removes the series of the topics, subscriptions and queues that were deleted.
fn retire_metrics(before: &Directory, after: &Directory, changes: &[ChangedItem]) {
    for item in changes {
        match item {
            ChangedItem::Topic(name) => {
                let Some(old) = before.topics.get(name) else { continue };
                let new = after.topics.get(name);
                for (name, subscription) in &old.subscriptions {
                    let new = new.and_then(|topic| topic.subscriptions.get(name));
                    subscription.metrics.retire_unless(new.map(|new| &new.metrics));
                }
                old.metrics.retire_unless(new.map(|new| &new.metrics));
            }
            ChangedItem::Queue(name) => {
                let Some(old) = before.queues.get(name) else { continue };
                old.metrics.retire_unless(after.queues.get(name).map(|new| &new.metrics));
            }
            ChangedItem::Broker(_) | ChangedItem::Streams | ChangedItem::Group(_) => (),
        }
    }
}

/// Returns the items that changed since `before`, or all items if the catalog's change history is
/// too short.
fn changed_items(catalog: &Catalog, before: &Directory) -> Vec<ChangedItem> {
    // The first pass must examine everything, whatever the history contains.
    if before.revision != 0
        && let Some(changes) = catalog.since(before.revision)
    {
        return changes;
    }
    let brokers = catalog.brokers().keys().copied().map(ChangedItem::Broker);
    // The items of `before` are included, because they may have been deleted since.
    let topics = before.topics.keys().chain(catalog.topics().keys());
    let topics = topics.cloned().map(ChangedItem::Topic);
    let queues = before.queues.keys().chain(catalog.queues().keys());
    let queues = queues.cloned().map(ChangedItem::Queue);
    let groups = catalog.groups().keys().chain(catalog.leaving().keys());
    let groups = groups.chain(before.groups.keys()).copied().map(ChangedItem::Group);
    let mut all: BTreeSet<_> = brokers.chain(topics).chain(queues).chain(groups).collect();
    if catalog.streams().is_some() {
        all.insert(ChangedItem::Streams);
    }
    all.into_iter().collect()
}

/// Starts a replica and its leader task. Returns the group's id if the start must be retried.
async fn start_replica<T: LeaderTask>(
    router: &Arc<Router>,
    handle: Arc<T::On>,
    placement: &Placement,
    start_mode: ReplicaStart,
    new_task: impl Fn() -> T + Send + 'static,
) -> Option<GroupId> {
    let route = handle.route().clone();
    if route.is_here() && !route.is_start_pending() {
        return None;
    }
    match start_group(router, route.id, placement, start_mode).await {
        Ok(group) => {
            let end = CancellationToken::new();
            route.set_replica(LocalReplica::Running { group: group.clone(), end: end.clone() });
            replicas::spawn(router, handle, group, end, new_task);
            None
        }
        Err(fault) => {
            route.set_replica(LocalReplica::Faulted(fault));
            if route.is_start_pending() {
                return Some(route.id);
            }
            replicas::report_corrupt(&router.node, &route);
            None
        }
    }
}

/// Starts the Raft group of a replica. A failure becomes a fault that requests for this group
/// report, and the other groups are still served.
async fn start_group<M: HostedMachine>(
    router: &Arc<Router>,
    id: GroupId,
    placement: &Placement,
    start_mode: ReplicaStart,
) -> Result<Group<M>, ReplicaFault> {
    let groups = &router.node.groups;
    let initial = match start_mode {
        ReplicaStart::Found => {
            let members = placement.founders.clone();
            let preferred = members.iter().find(|node| **node == placement.preferred);
            let first =
                *preferred.or(members.first()).expect("a group has at least one initial member");
            InitialMembership::Founders { of: members, first }
        }
        ReplicaStart::Join => InitialMembership::Member,
    };
    let started = match groups.wal().room_for(START_BYTES, true) {
        Ok(()) => {
            groups.start_with(id, M::new(&router.node.time, &router.node.memory), initial).await
        }
        Err(_) => Err(StartError::DiskFull),
    };
    started.map_err(|error| match error {
        // The WAL reports `Overloaded` while it reclaims space.
        StartError::DiskFull | StartError::Overloaded | StartError::Stopped => {
            let title = &placement.kind;
            tracing::warn!(group = id.0, %title, %error, "cannot start a replica yet");
            ReplicaFault::NotReady(error.to_string())
        }
        error => {
            tracing::error!(group = id.0, title = %placement.kind, %error, "cannot start a replica");
            ReplicaFault::Corrupt(chain(&error))
        }
    })
}
