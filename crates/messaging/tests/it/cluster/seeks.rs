//! Periodic subscription seeks, which redeliver settled messages.

use messaging::frame::{self, Records};
use messaging::partition::PartitionCommand;
use messaging::subscription::Position;
use sim::Check;

use super::host::Waiter;
use super::world::{Event, World};

pub(super) const SEEK_INTERVAL_MS: u64 = 10_000;

impl World {
    /// Rewinds a random subscription in one partition to its earliest message.
    pub(super) fn seek(&mut self) -> Check {
        if self.faults_stopped {
            return Ok(());
        }
        self.events.add(self.now + SEEK_INTERVAL_MS, Event::Seek);
        let node = self.rng.index(self.nodes.len());
        let Some(catalog) = self.catalog(node) else { return Ok(()) };
        let topics = catalog.topics().values();
        let targets = topics.flat_map(|topic| {
            let ids = topic.subscriptions.values().map(|one| one.id);
            ids.flat_map(move |id| topic.partitions.iter().map(move |group| (*group, id)))
        });
        let targets: Vec<_> = targets.collect();
        let Some((group, id)) = self.rng.pick(&targets).copied() else { return Ok(()) };
        let command = PartitionCommand::Seek { id, to: Position::Earliest };
        let payload = frame::encode(self.wall(node), &command, &Records::default());
        self.propose(node, group, payload, Waiter::Ignore)?;
        self.counts.seeks += 1;
        self.settle(node)
    }
}
