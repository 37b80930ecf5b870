//! Catalog entries for groups whose own entries a [salvage](crate::salvage) cannot recover.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::{GroupId, NodeId};

use super::{Catalog, Kind, Placement, QueueEntry, StreamsEntry, Topic};
use crate::config::{QueueConfig, Retention};
use crate::ids::Name;

impl Catalog {
    /// Returns true if the id was assigned in a part of the log that this catalog has not applied.
    #[must_use]
    pub fn predates(&self, group: GroupId) -> bool {
        group.0 >= self.state.next_group
    }

    pub(crate) fn adopt_partition(
        &mut self,
        group: GroupId,
        version: u64,
        retention: Retention,
        compacted: bool,
    ) {
        let name = self.adopt(group, |topic| Kind::Partition { topic, number: 0 });
        let partitions = vec![group];
        let subscriptions = BTreeMap::new();
        let created_ms = self.state.now;
        let topic = Topic {
            version,
            partitions,
            replicas: 1,
            retention,
            created_ms,
            subscriptions,
            compacted,
        };
        self.state.topics.insert(name, Arc::new(topic));
    }

    /// The queue gets no options, so that no lifetime or length limit removes salvaged messages.
    pub(crate) fn adopt_queue(&mut self, group: GroupId, version: u64, config: &QueueConfig) {
        let name = self.adopt(group, |name| Kind::Queue { name });
        let config = QueueConfig { dead_letter: None, ..config.clone() };
        let notes = Arc::default();
        let created_ms = self.state.now;
        let queue = QueueEntry { group, version, replicas: 1, config, notes, created_ms };
        self.state.queues.insert(name, Arc::new(queue));
    }

    /// Adds `count` stream groups with consecutive ids, whose creation is lost.
    pub fn adopt_streams(&mut self, first: GroupId, count: u32) {
        let groups: Vec<_> = (first.0..first.0 + u64::from(count)).map(GroupId).collect();
        for (group, number) in groups.iter().zip(0..) {
            self.adopt(*group, |_| Kind::Streams { number });
        }
        self.state.streams = Some(Arc::new(StreamsEntry { groups, replicas: 1 }));
    }

    /// Adds a placement without replicas, which [`into_restored`](Self::into_restored) completes.
    fn adopt(&mut self, group: GroupId, kind: impl Fn(Name) -> Kind) -> Name {
        let name: Name = format!("salvaged-{}", group.0).parse().expect("the name is valid");
        let placement = Placement {
            kind: kind(name.clone()),
            wanted: 1,
            founders: Vec::new(),
            replicas: Vec::new(),
            preferred: NodeId::default(),
            move_: None,
            generation: 0,
            left: Vec::new(),
        };
        self.state.groups.insert(group, Arc::new(placement));
        self.state.next_group = self.state.next_group.max(group.0 + 1);
        name
    }
}
