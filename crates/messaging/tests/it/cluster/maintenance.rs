//! The leader's periodic maintenance: configuration updates, delivery reports, dead-lettering and
//! relocation.

use consensus::{EntryKind, GroupId, Term};
use messaging::catalog::Kind;
use messaging::frame;
use messaging::partition::PartitionCommand;
use messaging::queue::QueueCommand;
use messaging::relocation::MessageStore;
use sim::Check;

use super::Bug;
use super::host::{Report, Waiter};
use super::state_machine::Machine;
use super::world::{NodeEvent, World};
use crate::relocation;

impl World {
    /// Runs one maintenance pass and schedules the next.
    pub(super) fn maintain(&mut self, node: usize, group: GroupId) -> Check {
        let Some(term) = self.led(node, group) else { return Ok(()) };
        self.schedule(node, 50, NodeEvent::Maintain(group));
        let wall = self.wall(node);
        // The runs with an injected bug depend on the order of their events.
        if self.bug == Bug::None && self.rng.chance(1, 10) {
            self.relocate(node, group, term);
        }
        let Some(catalog) = self.catalog(node) else { return Ok(()) };
        let entry = catalog.groups().get(&group).map(|placement| placement.kind.clone());
        let result = match entry {
            Some(Kind::Queue { name }) => {
                let Some(entry) = catalog.queues().get(&name).cloned() else { return Ok(()) };
                self.maintain_queue(node, group, term, wall, &entry)
            }
            Some(Kind::Partition { topic, number }) => {
                let Some(entry) = catalog.topics().get(&topic).cloned() else { return Ok(()) };
                self.maintain_partition(node, group, term, wall, &entry, number)
            }
            Some(Kind::Streams { .. }) | None => Ok(()),
        };
        // A deposed leader may lack the messages to dead-letter: see `World::consume`.
        result.or_else(
            |violation| if self.leads(node, group) == Some(term) { Err(violation) } else { Ok(()) },
        )
    }

    /// Proposes a relocation pass. Its entries reach the log late and in any order.
    fn relocate(&mut self, node: usize, group: GroupId, term: Term) {
        let wall = self.wall(node);
        let host = &self.nodes[node];
        let up = host.up.as_ref().expect("the node leads the group");
        let store = match &up.replicas[&group].machine {
            Machine::Queue(queue) => MessageStore::Queue(queue),
            Machine::Partition(partition) => MessageStore::Partition(partition),
            Machine::Catalog(_) => return,
        };
        let read = |index| {
            let entry = host.disks[&group].log.get(&index)?;
            (entry.kind == EntryKind::Command).then(|| entry.payload.clone())
        };
        for payload in relocation::plan_with(store, read, wall) {
            self.counts.relocations += 1;
            self.propose_later(node, group, term, payload, Waiter::Ignore);
        }
    }

    fn maintain_queue(
        &mut self,
        node: usize,
        group: GroupId,
        term: Term,
        wall: u64,
        entry: &messaging::catalog::QueueEntry,
    ) -> Check {
        let now = self.now;
        let at = &mut self.nodes[node];
        let replica = at
            .up
            .as_mut()
            .expect("the node leads the group")
            .replicas
            .get_mut(&group)
            .expect("the node leads the group");
        let Machine::Queue(queue) = &mut replica.machine else { return Ok(()) };
        let mut commands = Vec::new();
        if queue.version() < entry.version {
            let version = entry.version;
            let config = entry.config.clone();
            commands.push((QueueCommand::Configure { version, config }, Waiter::Ignore));
        }
        queue.advance(wall);
        let progress = queue.take_progress(1_000);
        if !progress.is_empty() {
            let tag = Waiter::Progress(group, term, Report::Queue(progress.clone()));
            commands.push((QueueCommand::Delivered { progress }, tag));
        }
        let led = replica.led.as_mut().expect("the node leads the group");
        let mut dead_letters = Vec::new();
        if led.busy_until < now {
            for (pending, stored) in queue.doomed(64) {
                let Some(record) = super::state_machine::stored(&at.disks[&group], &stored) else {
                    return Err(format!("{} lacks message {} of {group}", at.id, pending.id));
                };
                dead_letters.push((pending, 0, record));
            }
            if !dead_letters.is_empty() {
                led.busy_until = now + 3_000;
            }
        }
        for (command, tag) in commands {
            let payload = frame::encode(wall, &command, &Default::default());
            self.propose_later(node, group, term, payload, tag);
        }
        if dead_letters.is_empty() {
            Ok(())
        } else {
            self.dead_letter(node, group, term, 0, 0, dead_letters)
        }
    }

    fn maintain_partition(
        &mut self,
        node: usize,
        group: GroupId,
        term: Term,
        wall: u64,
        entry: &messaging::catalog::Topic,
        number: u32,
    ) -> Check {
        let now = self.now;
        let at = &mut self.nodes[node];
        let replica = at
            .up
            .as_mut()
            .expect("the node leads the group")
            .replicas
            .get_mut(&group)
            .expect("the node leads the group");
        let Machine::Partition(partition) = &mut replica.machine else { return Ok(()) };
        let mut commands = Vec::new();
        if partition.version() < entry.version {
            let version = entry.version;
            let retention = entry.retention;
            commands.push((PartitionCommand::Configure { version, retention }, Waiter::Ignore));
        }
        let mut dead_letters = None;
        for (name, subscription) in &entry.subscriptions {
            let id = subscription.id;
            let has = partition.subscription(id).map(|has| has.version());
            if has.is_none_or(|has| has < subscription.version) {
                assert_eq!(subscription.start_in(number), messaging::config::Start::Earliest);
                let command = PartitionCommand::PutSubscription {
                    id,
                    name: name.clone(),
                    version: subscription.version,
                    config: subscription.config.clone(),
                    start: messaging::subscription::Position::Earliest,
                };
                commands.push((command, Waiter::Ignore));
                continue;
            }
            let Some(mut leading) = partition.subscription_mut(id) else { continue };
            leading.advance(wall);
            if let Some(delivered) = leading.take_progress(1_000) {
                let report = Report::Subscription(id, delivered.clone());
                let command = PartitionCommand::Delivered { id, delivered };
                commands.push((command, Waiter::Progress(group, term, report)));
            }
            let pending = leading.doomed(64);
            let generation = leading.get().generation();
            let led = replica.led.as_mut().expect("the node leads the group");
            if pending.is_empty() || now <= led.busy_until {
                continue;
            }
            led.busy_until = now + 3_000;
            let mut found = Vec::new();
            for pending in pending {
                let record =
                    super::state_machine::published(&at.disks[&group], partition, pending.id);
                let Some(record) = record else {
                    return Err(format!("{} lacks offset {} of {group}", at.id, pending.id));
                };
                found.push((pending, id.0, record));
            }
            dead_letters = Some(((id.0, generation), found));
        }
        for (command, tag) in commands {
            let payload = frame::encode(wall, &command, &Default::default());
            self.propose_later(node, group, term, payload, tag);
        }
        match dead_letters {
            None => Ok(()),
            Some(((id, generation), dead_letters)) => {
                self.dead_letter(node, group, term, id, generation, dead_letters)
            }
        }
    }

    /// Sends messages to the dead-letter queue. They are settled at their source once that send
    /// succeeds.
    fn dead_letter(
        &mut self,
        node: usize,
        group: GroupId,
        term: Term,
        subscription: u64,
        generation: u32,
        dead_letters: Vec<(messaging::dispatch::PendingDeadLetter, u64, frame::Record)>,
    ) -> Check {
        use messaging::queue::{Outgoing, SettleReason, Source};
        let wall = self.wall(node);
        let items: Vec<_> =
            dead_letters.iter().map(|(pending, ..)| (pending.id, pending.attempts)).collect();
        let settle = match subscription {
            0 => {
                let command = QueueCommand::Settle { why: SettleReason::DeadLettered, items };
                frame::encode(wall, &command, &Default::default())
            }
            id => {
                let why = messaging::subscription::SettleReason::DeadLettered;
                let settle = messaging::subscription::Settle { generation, why, items };
                let id = messaging::ids::SubscriptionId(id);
                let command = PartitionCommand::Settle { id, settle };
                frame::encode(wall, &command, &Default::default())
            }
        };
        let generation = if self.bug == Bug::DeadLettersOnce { 0 } else { generation };
        let subscription = messaging::ids::SubscriptionId(subscription);
        let mut records = frame::Records::default();
        for (.., record) in dead_letters.iter() {
            records.push(&record.envelope, &record.body);
        }
        let messages =
            dead_letters.iter().zip(&records.sizes).map(|((pending, ..), size)| Outgoing {
                size: *size,
                source: Some(Source::from_subscription(
                    group.0,
                    subscription,
                    generation,
                    pending.id,
                )),
                dead_lettered: true,
                ..Outgoing::default()
            });
        let command = QueueCommand::Send { idempotency_key: None, messages: messages.collect() };
        let payload = frame::encode(wall, &command, &records);
        if self.bug == Bug::SettlesFirst {
            self.propose_later(node, group, term, settle, Waiter::DeadLettersSettled(group));
            return Ok(());
        }
        let dead = self.catalog(node).and_then(|catalog| catalog.queues().get("dead").cloned());
        let Some(dead) = dead else { return Ok(()) };
        self.propose(node, dead.group, payload, Waiter::DeadLetter { group, term, settle })
    }
}
