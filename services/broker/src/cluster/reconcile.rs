//! The reconciler: one task that updates the directory and the local replicas to match the catalog.
//!
//! It follows the locally applied catalog and examines only the entries that changed. A replica
//! that cannot be started or removed does not block the others, and is retried until it succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chassis::problem::chain;
use consensus::{GroupId, NodeId};
use futures_util::{StreamExt as _, stream};
use messaging::catalog::{Announced, Catalog, CatalogCommand, Duty, Placement, Topic, Touched};
use messaging::ids::Name;
use raft_node::{Beginning, Group, StartError};
use storage::SubmitError;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::backup::Sessions;
use crate::directory::{
    AnyGroup, Directory, GroupRoute, LocalReplica, PartitionHandle, QueueHandle, ReplicaFault,
    StreamsHandle, SubscriptionHandle, TopicHandle, WaitQueue,
};
use crate::error::AdminError;
use crate::maintenance::{PartitionMaintenance, QueueMaintenance};
use crate::metrics::Metrics;
use crate::replicas::{self, LeaderTask};
use crate::route::{GroupHandle as _, Router};
use crate::storage::state_machine::HostedMachine;
use crate::streams::StreamExpiry;
use crate::webhooks::Webhooks;

/// Between two attempts. Space comes back when somebody makes some, which nobody tells.
const RETRY: Duration = Duration::from_secs(1);
/// Groups started at the same time.
const STARTING: usize = 64;
/// What a group writes before it is of use, in bytes.
const START_BYTES: usize = 1024;

/// Keeps the directory and the local replicas in line with the catalog.
pub(crate) struct Reconciler {
    router: Arc<Router>,
    /// The description of this broker that the catalog should have.
    announced: Announced,
    metrics: Metrics,
    max_waiters: usize,
    webhooks: Arc<Webhooks>,
    backup_sessions: Arc<Sessions>,
    /// Groups whose copies could not be started or removed.
    again: BTreeSet<GroupId>,
    /// Of those, the ones that an old catalog had started here once more.
    stray: BTreeSet<GroupId>,
    /// Groups whose replicas are removed once a backup has read them.
    deferred: BTreeSet<GroupId>,
}

impl Reconciler {
    pub(crate) fn new(
        router: &Arc<Router>,
        announced: Announced,
        metrics: Metrics,
        max_waiters: usize,
        webhooks: Arc<Webhooks>,
        backup_sessions: Arc<Sessions>,
    ) -> Self {
        let (again, stray, deferred) = Default::default();
        Self {
            router: router.clone(),
            announced,
            metrics,
            max_waiters,
            webhooks,
            backup_sessions,
            again,
            stray,
            deferred,
        }
    }

    /// Follows the catalog for as long as the process lives.
    pub(crate) async fn run(mut self) {
        let node = self.router.node.clone();
        let mut applied = node.catalog.applied();
        loop {
            applied.borrow_and_update();
            let result = self.follow().await;
            if let Err(error) = &result {
                tracing::debug!(%error, "cannot apply the catalog yet");
            }
            let retry = tokio::time::sleep(RETRY);
            let is_behind = result.is_err() || !self.again.is_empty() || !self.deferred.is_empty();
            tokio::select! {
                () = node.stop.cancelled() => return,
                () = retry, if is_behind => (),
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Serves the catalog as it is applied here now.
    pub(crate) async fn follow(&mut self) -> Result<(), AdminError> {
        let followed = self.serve().await;
        let behind = match &followed {
            Err(error) => Some(format!("cannot apply the catalog yet: {error}")),
            Ok(()) if self.again.is_empty() => None,
            Ok(()) => Some(
                "some partition or queue replicas are still starting or being removed".to_owned(),
            ),
        };
        self.router.node.behind.send_if_modified(|known| {
            let changed = *known != behind;
            *known = behind;
            changed
        });
        followed
    }

    async fn serve(&mut self) -> Result<(), AdminError> {
        let router = self.router.clone();
        let catalog = router.node.catalog.local(|machine| machine.0.clone()).await?;
        let before = router.node.directory();
        let mut directory = Directory::clone(&before);
        let mut touched = touched(&catalog, &before);
        touched.extend(std::mem::take(&mut self.again).into_iter().map(Touched::Group));
        touched.extend(std::mem::take(&mut self.deferred).into_iter().map(Touched::Group));
        for touched in &touched {
            match touched {
                Touched::Broker(node) => self.update_peer(&catalog, *node),
                Touched::Topic(name) => self.topic(&catalog, &mut directory, name),
                Touched::Queue(name) => self.queue(&catalog, &mut directory, name),
                Touched::Streams => self.streams(&catalog, &mut directory),
                Touched::Group(_) => (),
            }
        }
        if touched.iter().any(|touched| matches!(touched, Touched::Broker(_))) {
            let brokers = catalog.brokers().iter();
            let urls = brokers.map(|(node, entry)| (*node, entry.announced.peer_url.clone()));
            router.node.groups.know(urls.collect()).await;
        }
        let groups = touched.iter().filter_map(|touched| match touched {
            Touched::Group(group) => Some(*group),
            _ => None,
        });
        self.groups(&catalog, &before, &directory, groups.collect()).await?;
        directory.revision = catalog.revision();
        directory.next_subscription = catalog.next_subscription();
        retire_metrics(&before, &directory, &touched);
        router.node.directory.send_replace(Arc::new(directory));
        self.end(&before, &touched);
        self.wake(&touched);
        self.announce(&catalog).await
    }

    /// What exists no more ends, now that nobody finds it any longer.
    fn end(&self, before: &Directory, touched: &[Touched]) {
        let directory = self.router.node.directory();
        for touched in touched {
            let Touched::Group(group) = touched else { continue };
            if let Some(home) = before.groups.get(group)
                && !directory.groups.contains_key(group)
            {
                home.end();
            }
        }
    }

    /// Leaders look whether their groups have all their settings.
    fn wake(&self, touched: &[Touched]) {
        let directory = self.router.node.directory();
        for touched in touched {
            match touched {
                Touched::Topic(name) => {
                    for partition in directory.topics.get(name).iter().flat_map(|t| &t.partitions) {
                        partition.route.maintenance.notify_one();
                        partition.route.wake();
                    }
                }
                Touched::Queue(name) => {
                    if let Some(queue) = directory.queues.get(name) {
                        queue.route.maintenance.notify_one();
                    }
                }
                Touched::Broker(_) | Touched::Streams | Touched::Group(_) => (),
            }
        }
    }

    fn update_peer(&self, catalog: &Catalog, node: NodeId) {
        let peers = &self.router.peers;
        match catalog.brokers().get(&node) {
            Some(broker) => peers.insert(node, &broker.announced.name, &broker.announced.peer_url),
            None => peers.remove(node),
        }
    }

    fn topic(&self, catalog: &Catalog, directory: &mut Directory, name: &Name) {
        let before = directory.topics.get(name).cloned();
        let Some(entry) = catalog.topics().get(name) else {
            if let Some(before) = directory.topics.remove(name) {
                for partition in &before.partitions {
                    directory.groups.remove(&partition.route.id);
                }
            }
            return;
        };
        if before.as_ref().is_some_and(|before| before.entry == *entry) {
            return;
        }
        let me = self.router.node.id();
        let mut partitions = Vec::with_capacity(entry.partitions.len());
        for (number, id) in (0..).zip(&entry.partitions) {
            let partition = directory.partition_in(*id).or_else(|| {
                let placement = catalog.groups().get(id)?.clone();
                let route = Arc::new(GroupRoute::new(*id, me, placement));
                let (topic, returned) = (name.clone(), Arc::default());
                Some(Arc::new(PartitionHandle { route, topic, number, returned }))
            });
            let partition = partition.expect("every partition in the catalog has a placement");
            directory.groups.insert(*id, AnyGroup::Partition(partition.clone()));
            partitions.push(partition);
        }
        if let Some(before) = &before {
            // The name was given to another topic meanwhile.
            let is_gone = |id: &GroupId| !entry.partitions.contains(id);
            for partition in before.partitions.iter().filter(|one| is_gone(&one.route.id)) {
                directory.groups.remove(&partition.route.id);
            }
        }
        let topic = self.topic_handle(name, entry, partitions, before.as_ref());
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
            let known = before.and_then(|topic| topic.subscriptions.get(subscription));
            let handle = match known.filter(|known| known.entry == *entry) {
                Some(known) => known.clone(),
                None => {
                    let metrics = known.map_or_else(
                        || self.metrics.destination(name.as_str(), subscription.as_str()),
                        |known| known.metrics.clone(),
                    );
                    let max = self.max_waiters;
                    let (name, entry) = (subscription.clone(), entry.clone());
                    Arc::new(SubscriptionHandle::new(name, entry, max, metrics))
                }
            };
            (subscription.clone(), handle)
        });
        let subscriptions: BTreeMap<_, _> = subscriptions.collect();
        let metrics = before.map_or_else(
            || self.metrics.destination(name.as_str(), ""),
            |before| before.metrics.clone(),
        );
        let caught_up = self.router.node.directory().caught_up.clone();
        TopicHandle::new(name.clone(), entry.clone(), partitions, subscriptions, caught_up, metrics)
    }

    fn queue(&self, catalog: &Catalog, directory: &mut Directory, name: &Name) {
        let before = directory.queues.get(name).cloned();
        let entry = catalog.queues().get(name);
        if let Some(before) = &before
            && entry.is_none_or(|entry| entry.group != before.route.id)
        {
            directory.queues.remove(name);
            directory.groups.remove(&before.route.id);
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
        let (route, returned, line) = match before {
            Some(before) => (before.route.clone(), before.returned.clone(), before.line.clone()),
            None => {
                let placement = catalog.groups().get(&entry.group).cloned();
                let placement = placement.expect("every queue in the catalog has a placement");
                let route =
                    Arc::new(GroupRoute::new(entry.group, self.router.node.id(), placement));
                (route, Arc::default(), Arc::new(WaitQueue::new(self.max_waiters)))
            }
        };
        let (name, group) = (name.clone(), entry.group);
        let queue = Arc::new(QueueHandle { name, entry, route, returned, line, metrics });
        directory.groups.insert(group, AnyGroup::Queue(queue.clone()));
        directory.queues.insert(queue.name.clone(), queue);
    }

    /// They are founded once.
    fn streams(&self, catalog: &Catalog, directory: &mut Directory) {
        let Some(entry) = catalog.streams() else { return };
        if !directory.streams.is_empty() {
            return;
        }
        let (me, max) = (self.router.node.id(), self.max_waiters);
        let handles = entry.groups.iter().map(|group| {
            let placement = catalog.groups().get(group).cloned();
            let placement = placement.expect("every stream group in the catalog has a placement");
            let route = Arc::new(GroupRoute::new(*group, me, placement));
            let places = Arc::new(Semaphore::new(max));
            let handle = Arc::new(StreamsHandle { entry: entry.clone(), route, places });
            directory.groups.insert(*group, AnyGroup::Streams(handle.clone()));
            handle
        });
        directory.streams = handles.collect();
    }

    /// Starts and removes copies.
    async fn groups(
        &mut self,
        catalog: &Catalog,
        before: &Directory,
        directory: &Directory,
        groups: Vec<GroupId>,
    ) -> Result<(), AdminError> {
        let me = self.router.node.id();
        let mut left = Vec::new();
        let mut starting = Vec::new();
        for id in groups {
            let home = directory.groups.get(&id);
            let placement = catalog.groups().get(&id);
            if let (Some(home), Some(placement)) = (home, placement) {
                home.set_placement(placement.clone());
            }
            let leaving = catalog.leaving().get(&id).and_then(|nodes| nodes.get(&me));
            let known = home.or_else(|| before.groups.get(&id));
            let runs = known.is_some_and(AnyGroup::is_here) || self.stray.contains(&id);
            let is_stray = runs && catalog.has_no_copy(id, me);
            if leaving.is_some() || is_stray {
                if let Some(home) = known {
                    home.leave();
                }
                if !is_stray && self.is_kept_for_backup(id) {
                    self.deferred.insert(id);
                    continue;
                }
                let groups = &self.router.node.groups;
                let removed = match placement {
                    // This node may get another copy later.
                    Some(_) => groups.leave(id).await,
                    None => groups.remove(id).await,
                };
                match removed {
                    Ok(()) => {
                        self.stray.remove(&id);
                        left.extend(leaving.map(|generation| (id, *generation)));
                    }
                    Err(error) => {
                        if is_stray {
                            self.stray.insert(id);
                        }
                        tracing::warn!(group = id.0, %error, "cannot remove a replica yet");
                        self.again.insert(id);
                    }
                }
            } else if let (Some(home), Some(placement)) = (home, placement)
                && let Some(duty) = placement.duty(me)
            {
                starting.push(self.start(home.clone(), placement.clone(), duty));
            }
        }
        let started = stream::iter(starting).buffer_unordered(STARTING);
        self.again.extend(started.filter_map(std::future::ready).collect::<Vec<_>>().await);
        self.report_removed(left).await
    }

    /// A backup delays the removal of a replica, unless the disk is full and needs the space.
    fn is_kept_for_backup(&self, group: GroupId) -> bool {
        self.backup_sessions.needs(group)
            && !matches!(
                self.router.node.groups.wal().room_for(START_BYTES, false),
                Err(SubmitError::DiskFull)
            )
    }

    /// Starts a copy, unless it runs. What it answers is to be tried again.
    fn start(
        &self,
        home: AnyGroup,
        placement: Arc<Placement>,
        duty: Duty,
    ) -> impl Future<Output = Option<GroupId>> + use<> {
        let (router, webhooks) = (self.router.clone(), self.webhooks.clone());
        async move {
            match home {
                AnyGroup::Queue(queue) => {
                    start(&router, queue, &placement, duty, || QueueMaintenance).await
                }
                AnyGroup::Partition(partition) => {
                    let new_task = move || PartitionMaintenance::new(&webhooks);
                    start(&router, partition, &placement, duty, new_task).await
                }
                AnyGroup::Streams(streams) => {
                    start(&router, streams, &placement, duty, || StreamExpiry).await
                }
            }
        }
    }

    /// Only the catalog knows that copies are to go, and only from here that they are gone.
    async fn report_removed(&mut self, copies: Vec<(GroupId, u64)>) -> Result<(), AdminError> {
        if copies.is_empty() {
            return Ok(());
        }
        let node = self.router.node.id();
        let groups: Vec<_> = copies.iter().map(|(group, _)| *group).collect();
        let left = self.router.node.payload(&CatalogCommand::Left { node, copies });
        let said = self.router.node.catalog.propose_freeing(left).await;
        match said.map_err(AdminError::from).and_then(|said| Ok(said.reply?)) {
            Ok(_) => Ok(()),
            Err(error) => {
                self.again.extend(groups);
                tracing::debug!(%error, "cannot report removed replicas to the catalog; will retry");
                Ok(())
            }
        }
    }

    /// Tells the catalog of this broker, if it does not know it like this: nothing is placed on
    /// a broker before.
    async fn announce(&self, catalog: &Catalog) -> Result<(), AdminError> {
        let node = self.router.node.id();
        let announced = &self.announced;
        if catalog
            .brokers()
            .get(&node)
            .is_some_and(|known| known.up && known.announced == *announced)
        {
            return Ok(());
        }
        let announced = announced.clone();
        let command = self.router.node.payload(&CatalogCommand::Announce { node, announced });
        self.router.node.catalog.propose(command).await?.reply?;
        Ok(())
    }
}

/// Removes the series of the topics, subscriptions and queues that were deleted.
fn retire_metrics(before: &Directory, after: &Directory, touched: &[Touched]) {
    for touched in touched {
        match touched {
            Touched::Topic(name) => {
                let Some(old) = before.topics.get(name) else { continue };
                let new = after.topics.get(name);
                for (name, subscription) in &old.subscriptions {
                    let new = new.and_then(|topic| topic.subscriptions.get(name));
                    subscription.metrics.retire_unless(new.map(|new| &new.metrics));
                }
                old.metrics.retire_unless(new.map(|new| &new.metrics));
            }
            Touched::Queue(name) => {
                let Some(old) = before.queues.get(name) else { continue };
                old.metrics.retire_unless(after.queues.get(name).map(|new| &new.metrics));
            }
            Touched::Broker(_) | Touched::Streams | Touched::Group(_) => (),
        }
    }
}

/// What has to be looked at: all, if what changed is not remembered.
fn touched(catalog: &Catalog, before: &Directory) -> Vec<Touched> {
    // At the beginning nothing is known, whatever the catalog remembers.
    let since = (before.revision != 0).then(|| catalog.since(before.revision)).flatten();
    since.unwrap_or_else(|| {
        let brokers = catalog.brokers().keys().copied().map(Touched::Broker);
        let names = |names: Vec<Name>, touch: fn(Name) -> Touched| names.into_iter().map(touch);
        let known = before.topics.keys().chain(catalog.topics().keys()).cloned().collect();
        let topics = names(known, Touched::Topic);
        let known = before.queues.keys().chain(catalog.queues().keys()).cloned().collect();
        let queues = names(known, Touched::Queue);
        let groups = catalog.groups().keys().chain(catalog.leaving().keys());
        let groups = groups.chain(before.groups.keys());
        let groups = groups.copied().map(Touched::Group);
        let streams = catalog.streams().map(|_| Touched::Streams);
        let named = topics.chain(queues).chain(streams);
        let all: BTreeSet<_> = brokers.chain(named).chain(groups).collect();
        all.into_iter().collect()
    })
}

async fn start<T: LeaderTask>(
    router: &Arc<Router>,
    handle: Arc<T::On>,
    placement: &Placement,
    duty: Duty,
    new_task: impl Fn() -> T + Send + 'static,
) -> Option<GroupId> {
    let route = handle.route().clone();
    if route.is_here() && !route.is_start_pending() {
        return None;
    }
    match begin(router, route.id, placement, duty).await {
        Ok(group) => {
            let end = CancellationToken::new();
            route.set_replica(LocalReplica::Running { group: group.clone(), end: end.clone() });
            replicas::spawn(router, handle, group, end, new_task);
            None
        }
        Err(unserved) => {
            let again = matches!(unserved, ReplicaFault::NotYet(_)).then_some(route.id);
            if again.is_none() {
                replicas::report_corrupt(&router.node, &route);
            }
            route.set_replica(LocalReplica::Faulted(unserved));
            again
        }
    }
}

/// A group that does not start is kept as such: the others are served, and requests for this one
/// are told what is wrong with it.
async fn begin<M: HostedMachine>(
    router: &Arc<Router>,
    id: GroupId,
    placement: &Placement,
    duty: Duty,
) -> Result<Group<M>, ReplicaFault> {
    let groups = &router.node.groups;
    let beginning = match duty {
        Duty::Found => {
            let of = placement.founders.clone();
            let first = of.iter().find(|node| **node == placement.preferred).or(of.first());
            let first = *first.expect("a group has at least one initial member");
            Beginning::Founders { of, first }
        }
        Duty::Join => Beginning::Member,
    };
    let started = match groups.wal().room_for(START_BYTES, true) {
        Ok(()) => groups.start_with(id, M::default(), beginning).await,
        Err(_) => Err(StartError::DiskFull),
    };
    started.map_err(|error| match error {
        // Also what a log with too much to do answers.
        StartError::DiskFull | StartError::Overloaded | StartError::Stopped => {
            let title = &placement.kind;
tracing::warn!(group = id.0, %title, %error, "cannot start a replica yet");
            ReplicaFault::NotYet(error.to_string())
        }
        error => {
            tracing::error!(group = id.0, title = %placement.kind, %error, "cannot start a replica");
            ReplicaFault::Damaged(chain(&error))
        }
    })
}
