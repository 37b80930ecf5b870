//! The oracle: checks every committed entry and every response to a client.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{Entry, EntryKind, GroupId, Index};
use messaging::dispatch::Progress;
use messaging::frame::{self, Decoded};
use messaging::ids::{SubscriptionId, stable_hash};
use messaging::partition::{PartitionCommand, PartitionReply};
use messaging::queue::{QueueCommand, QueueReply, SettleReason};
use messaging::relocation::is_relocation;
use messaging::subscription::{self, SettleReply};
use sim::{Check, ensure};

use super::clients::{
    Backlog, CAPACITY, Clients, MAX_DELIVERIES, ReceivedMessage, Settlement, backlog,
};
use super::state_machine::{Reply, bodies};

/// A delivery that its consumer may still consider valid.
#[derive(Clone, Copy, Debug)]
struct Holder {
    epoch: u64,
    delivery: u32,
    /// The ack deadline, on the clock of that epoch's leader.
    until: u64,
}

/// The delivery history of one [`Backlog`].
#[derive(Default)]
struct BacklogLog {
    /// Messages that are settled in the log.
    settled: BTreeSet<u64>,
    /// Messages whose ack was acknowledged, with the time.
    acked: BTreeMap<u64, u64>,
    holders: BTreeMap<u64, Vec<Holder>>,
    /// Each message's newest delivery report in the log, with its index.
    reported: BTreeMap<u64, (u64, Progress)>,
    /// Each message's deliveries, not counting those released without an attempt.
    tries: BTreeMap<u64, u32>,
}

/// The committed history of one group.
#[derive(Default)]
struct GroupLog {
    /// A hash of each entry and its reply.
    hashes: Vec<u64>,
    /// Bodies by ID or offset. `orders` holds their ordering keys.
    stored: BTreeMap<u64, u64>,
    orders: BTreeMap<u64, u64>,
    /// IDs by body.
    ids: BTreeMap<u64, u64>,
    epoch: u64,
    seq: Option<u64>,
}

/// The global history: committed entries as first applied, and the responses to clients.
#[derive(Default)]
pub(super) struct Oracle {
    groups: BTreeMap<GroupId, GroupLog>,
    backlogs: BTreeMap<Backlog, BacklogLog>,
    /// The number of seeks of each subscription.
    generations: BTreeMap<(GroupId, SubscriptionId), u32>,
    /// The number of times each body was settled as dead-lettered.
    dead_lettered: BTreeMap<u64, usize>,
    denied: BTreeSet<u64>,
    /// Writes that [`Bug::EarlyResponse`](super::Bug) acknowledged.
    acknowledged_early: Vec<(GroupId, u64)>,
    pub(super) dead: Option<GroupId>,
    pub(super) small: Option<GroupId>,
}

impl Oracle {
    /// Checks an entry that a node has applied.
    pub(super) fn observe(
        &mut self,
        group: GroupId,
        entry: &Entry,
        reply: &Reply,
        clients: &Clients,
    ) -> Check {
        let of = self.groups.entry(group).or_default();
        let mut text = format!("{} {:?} {reply:?}", entry.term, entry.kind).into_bytes();
        text.extend_from_slice(&entry.payload);
        let hash = stable_hash(&text);
        let at = entry.index.0 as usize - 1;
        if let Some(recorded) = of.hashes.get(at) {
            ensure!(*recorded == hash, "{group}/{} is applied differently", entry.index);
            return Ok(());
        }
        ensure!(of.hashes.len() == at, "{group}/{} is applied before others", entry.index);
        of.hashes.push(hash);
        if entry.kind != EntryKind::Command || is_relocation(&entry.payload) {
            return Ok(());
        }
        match reply {
            Reply::Queue(reply) => self.queue(group, entry, reply, clients),
            Reply::Partition(reply) => self.partition(group, entry, reply, clients),
            Reply::Catalog(_) | Reply::Nothing => Ok(()),
        }
    }

    fn queue(
        &mut self,
        group: GroupId,
        entry: &Entry,
        reply: &QueueReply,
        clients: &Clients,
    ) -> Check {
        let decoded = frame::decode(&entry.payload).map_err(|error| error.to_string())?;
        let Decoded { command, records, .. } = decoded;
        match (command, reply) {
            (QueueCommand::Send { messages, .. }, QueueReply::Sent(replies)) => {
                let sizes: Vec<_> = messages.iter().map(|message| message.size).collect();
                let all = bodies(&entry.payload, &sizes, records);
                for ((body, reply), message) in all.into_iter().zip(replies).zip(&messages) {
                    if !reply.duplicate {
                        let order = message.group;
                        self.store(group, reply.id.0, body, order, message.dead_lettered, clients)?;
                    }
                }
                let backlog = self.backlogs.entry(Backlog::of_queue(group)).or_default();
                let len = self.groups[&group].stored.len() - backlog.settled.len();
                let is_full = self.small == Some(group) && len as u64 > CAPACITY;
                ensure!(!is_full, "{group} holds {len}, beyond its capacity");
            }
            (QueueCommand::Delivered { progress }, _) => {
                self.record_reports(Backlog::of_queue(group), entry.index, &progress);
            }
            (QueueCommand::Settle { why, items }, QueueReply::Settled(replies)) => {
                for ((id, _), _) in
                    items.iter().zip(replies).filter(|(_, reply)| **reply == SettleReply::Settled)
                {
                    self.settle(
                        Backlog::of_queue(group),
                        *id,
                        why == SettleReason::Acked,
                        clients,
                    )?;
                }
            }
            _ => (),
        }
        Ok(())
    }

    fn partition(
        &mut self,
        group: GroupId,
        entry: &Entry,
        reply: &PartitionReply,
        clients: &Clients,
    ) -> Check {
        let decoded = frame::decode(&entry.payload).map_err(|error| error.to_string())?;
        let Decoded { command, records, .. } = decoded;
        match (command, reply) {
            (PartitionCommand::Publish { sizes, .. }, PartitionReply::Published(published)) => {
                self.append(group, published.first.0, entry, records, &sizes, clients)?;
            }
            (
                PartitionCommand::PublishAs { producer, sizes },
                PartitionReply::Published(published),
            ) => {
                let of = self.groups.get_mut(&group).expect("the group is recorded");
                let expected =
                    if of.epoch == producer.epoch { of.seq.map_or(0, |seq| seq + 1) } else { 0 };
                let is_next = of.epoch <= producer.epoch && producer.seq == expected;
                ensure!(is_next, "{group} takes {producer:?}, expected was {expected}");
                of.epoch = producer.epoch;
                of.seq = Some(producer.seq);
                self.append(group, published.first.0, entry, records, &sizes, clients)?;
            }
            (PartitionCommand::Delivered { id, delivered }, _) => {
                let backlog = backlog(group, id, delivered.generation);
                self.record_reports(backlog, entry.index, &delivered.progress);
            }
            (PartitionCommand::Settle { id, settle }, PartitionReply::Settled(replies)) => {
                for ((offset, _), _) in settle
                    .items
                    .iter()
                    .zip(replies)
                    .filter(|(_, reply)| **reply == SettleReply::Settled)
                {
                    let is_ack = settle.why == subscription::SettleReason::Acked;
                    self.settle(backlog(group, id, settle.generation), *offset, is_ack, clients)?;
                }
            }
            (PartitionCommand::Seek { id, .. }, PartitionReply::Sought(_)) => {
                *self.generations.entry((group, id)).or_default() += 1;
            }
            _ => (),
        }
        Ok(())
    }

    fn append(
        &mut self,
        group: GroupId,
        first: u64,
        entry: &Entry,
        mut at: usize,
        sizes: &[frame::RecordSize],
        clients: &Clients,
    ) -> Check {
        let all = bodies(&entry.payload, sizes, at);
        for ((offset, body), size) in (first..).zip(all).zip(sizes) {
            let record = frame::record(&entry.payload, at, *size);
            at += usize::try_from(size.total()).expect("the record size fits in usize");
            let key = record.and_then(|record| record.envelope.key);
            let order = key.map(|key| stable_hash(key.as_bytes()));
            self.store(group, offset, body, order, false, clients)?;
        }
        Ok(())
    }

    fn store(
        &mut self,
        group: GroupId,
        id: u64,
        body: u64,
        order: Option<u64>,
        is_dead_letter: bool,
        clients: &Clients,
    ) -> Check {
        let tried = clients.tried.get(&body);
        ensure!(
            is_dead_letter || tried == Some(&group),
            "{group} stores {body}, which no client sent"
        );
        ensure!(is_dead_letter || !self.denied.contains(&body), "{body} is stored, and was denied");
        let of = self.groups.entry(group).or_default();
        let dead_letters = self.dead == Some(group);
        // A message that two subscriptions dead-letter is stored once for each.
        let is_new = of.ids.insert(body, id).is_none() || dead_letters;
        ensure!(is_new, "{body} is stored twice in {group}");
        let is_free = of.stored.insert(id, body).is_none();
        ensure!(is_free, "id {id} is assigned twice in {group}");
        if let Some(order) = order {
            of.orders.insert(id, order);
        }
        Ok(())
    }

    fn record_reports(&mut self, backlog: Backlog, index: Index, progress: &[(u64, Progress)]) {
        let backlog = self.backlogs.entry(backlog).or_default();
        for (id, progress) in progress {
            backlog.reported.insert(*id, (index.0, progress.clone()));
        }
    }

    fn settle(&mut self, backlog: Backlog, id: u64, is_ack: bool, clients: &Clients) -> Check {
        let body = self.groups[&backlog.group].stored.get(&id).copied();
        let tries = self.backlogs.entry(backlog).or_default().tries.get(&id).copied().unwrap_or(0);
        if is_ack {
            let requested = clients.acked.contains(&(backlog, id));
            ensure!(requested, "{backlog:?}/{id} is acked without a client's request");
        } else {
            let dead_letters = self.dead.and_then(|dead| self.groups.get(&dead));
            let copies = dead_letters.zip(body).map_or(0, |(of, body)| {
                of.stored.values().filter(|stored| **stored == body).count()
            });
            // Each dead-lettering needs its own copy in the dead-letter queue.
            let dead_lettered = self.dead_lettered.entry(body.unwrap_or_default()).or_default();
            *dead_lettered += 1;
            ensure!(
                *dead_lettered <= copies,
                "{backlog:?}/{id} is dead-lettered, and is in no other queue"
            );
            ensure!(
                tries >= MAX_DELIVERIES,
                "{backlog:?}/{id} is dead-lettered after {tries} tries"
            );
        }
        let backlog_log = self.backlogs.entry(backlog).or_default();
        ensure!(backlog_log.settled.insert(id), "{backlog:?}/{id} is settled twice");
        Ok(())
    }

    /// Checks an acknowledged send or publish.
    pub(super) fn sent(&self, group: GroupId, body: u64, id: u64) -> Check {
        let stored = self.groups.get(&group).and_then(|of| of.stored.get(&id));
        ensure!(stored == Some(&body), "{body} is not {id} in {group}, but {stored:?}");
        Ok(())
    }

    /// Checks a write that was reported as definitely not applied.
    pub(super) fn denied(&mut self, body: u64) -> Check {
        let is_stored = self.groups.values().any(|of| of.ids.contains_key(&body));
        ensure!(!is_stored, "{body} is denied, and is there");
        self.denied.insert(body);
        Ok(())
    }

    pub(super) fn acknowledged_early(&mut self, group: GroupId, body: u64) {
        self.acknowledged_early.push((group, body));
    }

    /// Records a delivery attempt by a leader, which may not reach its consumer.
    pub(super) fn attempted(&mut self, delivery: &ReceivedMessage) {
        let backlog = self.backlogs.entry(delivery.backlog).or_default();
        *backlog.tries.entry(delivery.taken.id).or_default() += 1;
    }

    /// Undoes an attempt that did not reach its consumer or was released untried.
    pub(super) fn attempt_undone(&mut self, delivery: &ReceivedMessage) {
        let backlog = self.backlogs.entry(delivery.backlog).or_default();
        *backlog.tries.entry(delivery.taken.id).or_default() -= 1;
    }

    /// Checks a delivery for a request that started at `started`. `others` are the earlier messages
    /// of the batch.
    pub(super) fn delivered(
        &mut self,
        started: u64,
        delivered: &ReceivedMessage,
        others: &[ReceivedMessage],
        clients: &Clients,
    ) -> Check {
        let ReceivedMessage { backlog, taken, epoch, body, order, wall, applied, .. } = delivered;
        let name = format!("{backlog:?}/{}", taken.id);
        let id = taken.id;
        let of = self.groups.get(&backlog.group);
        let recorded = of.and_then(|of| of.stored.get(&id));
        ensure!(recorded == Some(body), "{name} is delivered with {body}, stored is {recorded:?}");
        ensure!(clients.tried.contains_key(body), "{name} holds {body}, which no client sent");
        let log = self.backlogs.entry(*backlog).or_default();
        if let Some(acked) = log.acked.get(&id) {
            ensure!(
                started < *acked,
                "{name} was acked at {acked} and is delivered, requested at {started}"
            );
        }
        let holders = log.holders.entry(id).or_default();
        let valid = holders.iter().find(|other| other.epoch == epoch.0 && *wall < other.until);
        ensure!(valid.is_none(), "{name} is delivered at {wall}, held by {valid:?}");
        if let Some((index, progress)) = log.reported.get(&id)
            && index <= applied
            && progress.held
            && progress.epoch < *epoch
            && *wall < progress.until
        {
            let holds = |other: &&Holder| {
                (other.epoch, other.delivery) == (progress.epoch.0, progress.attempts)
            };
            let holder = holders.iter().find(holds);
            ensure!(holder.is_none(), "{name} goes out at {wall}; {holder:?} was reported");
        }
        holders.push(Holder { epoch: epoch.0, delivery: taken.delivery, until: taken.until });
        if let Some(order) = order {
            let of = &self.groups[&backlog.group];
            let in_batch =
                |other: &u64| others.iter().any(|delivered| delivered.taken.id == *other);
            let earlier = of.orders.range(..id).find(|(other, its)| {
                *its == order && !log.settled.contains(other) && !in_batch(other)
            });
            ensure!(earlier.is_none(), "{name} overtook {earlier:?}");
        }
        Ok(())
    }

    /// Records that a consumer has acked or released a message, which may then be delivered again.
    pub(super) fn released(&mut self, delivered: &ReceivedMessage, act: &Settlement) {
        if *act == Settlement::Extend {
            return;
        }
        let holders =
            self.backlogs.entry(delivered.backlog).or_default().holders.entry(delivered.taken.id);
        let epoch = delivered.epoch.0;
        let delivery = delivered.taken.delivery;
        holders.or_default().retain(|other| (other.epoch, other.delivery) != (epoch, delivery));
    }

    pub(super) fn extended(&mut self, delivery: &ReceivedMessage, until: u64) {
        let holders =
            self.backlogs.entry(delivery.backlog).or_default().holders.entry(delivery.taken.id);
        for holder in holders.or_default() {
            if (holder.epoch, holder.delivery) == (delivery.epoch.0, delivery.taken.delivery) {
                holder.until = until;
            }
        }
    }

    /// Checks an acknowledged ack.
    pub(super) fn acked(&mut self, delivery: &ReceivedMessage, now: u64) -> Check {
        let backlog = self.backlogs.entry(delivery.backlog).or_default();
        let id = delivery.taken.id;
        ensure!(
            backlog.settled.contains(&id),
            "{:?}/{id} is acked, and not in the log",
            delivery.backlog
        );
        backlog.acked.entry(id).or_insert(now);
        Ok(())
    }

    /// Returns the messages that are not settled yet.
    pub(super) fn unsettled(&self, subscriptions: &[u64]) -> Vec<(Backlog, u64)> {
        let mut left = Vec::new();
        for (group, of) in &self.groups {
            let is_topic = self
                .backlogs
                .keys()
                .any(|backlog| backlog.group == *group && backlog.subscription != 0);
            let backlogs = if is_topic { subscriptions } else { &[0][..] };
            for id in backlogs.iter().map(|backlog| SubscriptionId(*backlog)) {
                let generation = self.generations.get(&(*group, id)).copied().unwrap_or_default();
                let backlog = backlog(*group, id, generation);
                let settled = self.backlogs.get(&backlog).map(|backlog| &backlog.settled);
                let open = of
                    .stored
                    .keys()
                    .filter(|id| settled.is_none_or(|settled| !settled.contains(id)));
                left.extend(open.map(|id| (backlog, *id)));
            }
        }
        left
    }

    pub(super) fn ended(&self) -> Check {
        for (group, body) in &self.acknowledged_early {
            let of = self.groups.get(group);
            let is_stored = of.is_some_and(|of| of.ids.contains_key(body));
            ensure!(is_stored, "{body} was acknowledged by {group}, and is not there");
        }
        Ok(())
    }
}
