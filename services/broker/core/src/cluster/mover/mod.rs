//! Replica reassignment: executes the catalog's placement for the groups that this broker leads.
//!
//! A group is examined when this broker is elected in it, and when its placement or a broker changes.
//! It then has its own [`GroupMover`] until it matches its placement, so no group waits for another.

mod group_mover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chassis::jobs::Job;
use consensus::GroupId;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use messaging::catalog::{Catalog, ChangedItem};
use tokio::sync::Notify;

use super::ClusterAdmin;
use super::move_progress::MoveProgress;
use crate::directory::{AnyGroup, Directory};
use crate::node::Node;
use group_mover::{GroupMover, Shared};

/// Starts and wakes the movers of the groups that this broker leads.
pub(crate) struct ReplicaMover {
    node: Arc<Node>,
    shared: Arc<Shared>,
    progress: Arc<MoveProgress>,
    /// The directory's revision at the last pass.
    revision: u64,
    /// The catalog at the last pass, which may have been ahead of the directory.
    catalog: Catalog,
    /// One for each future in `movers`.
    wakeups: BTreeMap<GroupId, Arc<Notify>>,
    /// They run on this task, so no wakeup can come between the end of one and its removal.
    movers: FuturesUnordered<BoxFuture<'static, GroupId>>,
}

impl ReplicaMover {
    pub(crate) fn new(admin: &ClusterAdmin, job: Job) -> Self {
        Self {
            node: admin.node.clone(),
            shared: Arc::new(Shared::new(admin.router.clone(), job)),
            progress: admin.moves.clone(),
            revision: 0,
            catalog: Catalog::default(),
            wakeups: BTreeMap::new(),
            movers: FuturesUnordered::new(),
        }
    }

    /// Runs until the process stops.
    pub(crate) async fn run(mut self) {
        let node = self.node.clone();
        let mut directories = node.directory.subscribe();
        let mut elections = node.elections.subscribe();
        directories.mark_changed();
        loop {
            tokio::select! {
                Some(group) = self.movers.next() => {
                    self.wakeups.remove(&group);
                    continue;
                }
                // These cannot fail, because the node owns the senders.
                _ = directories.changed() => (),
                _ = elections.changed() => (),
            }
            let mut groups = BTreeSet::new();
            node.elections.send_if_modified(|elected| {
                groups = std::mem::take(elected);
                false
            });
            // An elected group that this directory lacks is among the changes of a later one.
            let directory = node.directory();
            let Ok(catalog) = node.local_catalog().await else { return };
            groups.extend(self.changed_groups(&catalog, &directory));
            self.examine(&groups, &catalog, &directory);
            self.revision = directory.revision;
            self.catalog = catalog;
        }
    }

    fn changed_groups(&self, catalog: &Catalog, directory: &Directory) -> Vec<GroupId> {
        let all = || -> Vec<GroupId> { directory.groups.keys().copied().collect() };
        let Some(changes) = catalog.since(self.revision) else { return all() };
        let mut groups = Vec::new();
        for item in changes {
            match item {
                ChangedItem::Broker(_) => return all(),
                ChangedItem::Group(group) => groups.push(group),
                ChangedItem::Topic(_) | ChangedItem::Queue(_) | ChangedItem::Streams => (),
            }
        }
        groups
    }

    fn examine(&mut self, groups: &BTreeSet<GroupId>, catalog: &Catalog, directory: &Directory) {
        if catalog.brokers().len() < 2 {
            return;
        }
        // The moves that are replayed after a start may be of any age.
        let is_current = directory.check_caught_up().is_ok();
        for group in groups {
            if is_current && self.has_moved(*group, catalog) {
                self.progress.record_finished();
            }
            if let Some(wakeup) = self.wakeups.get(group) {
                wakeup.notify_one();
            } else if directory.groups.get(group).is_some_and(AnyGroup::is_led) {
                let wakeup = Arc::new(Notify::new());
                let mover = GroupMover::new(self.shared.clone(), *group, wakeup.clone());
                self.wakeups.insert(*group, wakeup);
                self.movers.push(Box::pin(mover.run()));
            }
        }
    }

    /// Returns true if the replicas of a group have changed since the last pass.
    fn has_moved(&self, group: GroupId, catalog: &Catalog) -> bool {
        let placements = self.catalog.groups().get(&group).zip(catalog.groups().get(&group));
        placements.is_some_and(|(before, after)| before.nodes().ne(after.nodes()))
    }
}
