//! The simulated clients: producers and consumers of queues and topics.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use consensus::{GroupId, Term};
use messaging::catalog::{CATALOG, Kind};
use messaging::dispatch::{Dispatcher, LeasedMessage, PerGroup, Release, Verdict};
use messaging::frame::{self, Envelope, Records};
use messaging::ids::{Epoch, MessageId, SubscriptionId};
use messaging::partition::{PartitionCommand, Producer};
use messaging::queue::{Outgoing, QueueCommand, SettleReason, Source};
use messaging::subscription::{self, ScannedMessage, Settle};
use sim::Check;

use super::desired_state::setup_commands;
use super::host::{AfterRead, Outcome, Waiter};
use super::state_machine::{Machine, body_of, published, stored};
use super::world::{Event, World};

pub(super) const CAPACITY: u64 = 30;
pub(super) const MAX_DELIVERIES: u32 = 3;
pub(super) const ACK_TIMEOUT_MS: u64 = 400;
const KEYS: u64 = 3;
const MAX_BODIES: u64 = 900;
/// A request without a response after this long has an unknown outcome.
const REQUEST_TIMEOUT_MS: u64 = 3_000;

/// A queue, or one generation of a subscription in one partition, identified as in a dead letter's
/// source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Backlog {
    pub(super) group: GroupId,
    /// The subscription and its generation, or 0 for a queue.
    pub(super) subscription: u64,
}

impl Backlog {
    pub(super) const fn of_queue(group: GroupId) -> Self {
        Self { group, subscription: 0 }
    }
}

pub(super) const fn backlog(group: GroupId, id: SubscriptionId, generation: u32) -> Backlog {
    let subscription = Source::from_subscription(group.0, id, generation, 0).subscription;
    Backlog { group, subscription }
}

/// A delivered message, as held by its consumer.
#[derive(Clone, Debug)]
pub(super) struct ReceivedMessage {
    pub(super) backlog: Backlog,
    pub(super) generation: u32,
    pub(super) taken: LeasedMessage,
    pub(super) epoch: Epoch,
    pub(super) body: u64,
    /// The ordering key.
    pub(super) order: Option<u64>,
    /// The leader's wall clock and applied index at the time of the delivery.
    pub(super) wall: u64,
    pub(super) applied: u64,
}

impl ReceivedMessage {
    const fn subscription(&self) -> SubscriptionId {
        SubscriptionId(self.backlog.subscription & u32::MAX as u64)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Settlement {
    Ack,
    Fail,
    Free,
    Extend,
}

#[derive(Clone, Debug)]
pub(super) enum Request {
    Put,
    /// A send to a queue. With a dedup ID, it is retried until its outcome is known.
    Send {
        group: GroupId,
        body: u64,
        dedup: bool,
        order: Option<u64>,
    },
    Publish {
        group: GroupId,
        body: u64,
        producer: Option<Producer>,
        key: Option<String>,
    },
    Receive {
        lost: bool,
    },
    Settle {
        message: ReceivedMessage,
        act: Settlement,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Op {
    started: u64,
    pub(super) request: Request,
}

/// The state of an idempotent producer, which has one publish in flight at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct ProducerState {
    pub(super) epoch: u64,
    pub(super) seq: u64,
    /// The publish whose outcome is not known yet.
    pub(super) open: Option<Request>,
}

#[derive(Default)]
pub(super) struct Clients {
    next_op: u64,
    next_body: u64,
    pub(super) ops: BTreeMap<u64, Op>,
    in_flight: Vec<ReceivedMessage>,
    pub(super) retries: Vec<Request>,
    pub(super) producers: BTreeMap<GroupId, ProducerState>,
    /// The target group of every body that a client has tried to send.
    pub(super) tried: BTreeMap<u64, GroupId>,
    /// Messages that a client has tried to ack.
    pub(super) acked: BTreeSet<(Backlog, u64)>,
    pub(super) is_draining: bool,
    pub(super) done: ClientStats,
}

sim::counters! {
    /// Counters of client responses.
    pub(super) struct ClientStats {
        sends, publishes, deliveries, again, acks, refused, unknown,
    }
}

impl Clients {
    fn start(&mut self, now: u64, request: Request) -> u64 {
        self.next_op += 1;
        self.ops.insert(self.next_op, Op { started: now, request });
        self.next_op
    }

    /// Returns true if no write is in flight or waiting for a retry.
    pub(super) fn is_quiet(&self) -> bool {
        let sends = |op: &Op| matches!(op.request, Request::Send { .. } | Request::Publish { .. });
        self.retries.is_empty()
            && self.producers.values().all(|item| item.open.is_none())
            && !self.ops.values().any(sends)
    }
}

impl World {
    /// Runs one random client action.
    pub(super) fn client(&mut self) -> Check {
        let gap = if self.faults_stopped {
            5
        } else {
            self.rng.range(1..2 * self.plan.client_gap_ms + 1)
        };
        self.events.add(self.now + gap, Event::Client);
        let up: Vec<usize> = (0..self.nodes.len())
            .filter(|node| self.nodes[*node].up.is_some() && self.is_awake(*node))
            .collect();
        let Some(node) = self.rng.pick(&up).copied() else { return Ok(()) };
        let Some(catalog) = self.catalog(node) else { return Ok(()) };
        let groups: Vec<_> =
            catalog.groups().iter().map(|(id, at)| (*id, at.kind.clone())).collect();
        let subscriptions: Vec<_> = catalog
            .topics()
            .values()
            .flat_map(|topic| topic.subscriptions.values().map(|item| item.id.0))
            .collect();
        if groups.len() < 5 || subscriptions.len() < 2 {
            let enough = catalog.brokers().len() == self.nodes.len();
            let commands = setup_commands();
            let command = &commands[self.rng.index(commands.len())];
            if !enough {
                return Ok(());
            }
            let payload = frame::encode(self.wall(node), command, &Records::default());
            let op = self.clients.start(self.now, Request::Put);
            self.clients.ops.remove(&op);
            return self
                .propose(node, CATALOG, payload, Waiter::Client(op))
                .and_then(|()| self.settle(node));
        }
        let (group, kind) = self.rng.pick(&groups).cloned().expect("there are groups");
        let draining = self.clients.is_draining;
        match self.rng.range(0..10) {
            0..4 if !draining && self.clients.next_body < MAX_BODIES => {
                self.produce(node, group, &kind)?;
            }
            0 | 1 => self.retry(node)?,
            2..7 => self.consume(group, &kind, &subscriptions)?,
            _ => self.settle_one()?,
        }
        self.settle(node)
    }

    pub(super) fn is_awake(&self, node: usize) -> bool {
        self.nodes[node].paused_until <= self.now
    }

    fn produce(&mut self, node: usize, group: GroupId, kind: &Kind) -> Check {
        if self.rng.chance(1, 4) {
            return self.retry(node);
        }
        self.clients.next_body += 1;
        let body = self.clients.next_body;
        match kind {
            Kind::Streams { .. } => Ok(()),
            Kind::Queue { name } if name.as_str() == "dead" => Ok(()),
            Kind::Queue { name } => {
                let order = (name.as_str() == "fifo").then(|| self.rng.range(0..KEYS));
                let dedup = self.rng.chance(1, 2);
                self.request(node, Request::Send { group, body, dedup, order })
            }
            Kind::Partition { .. } => {
                let key = self.rng.chance(2, 3).then(|| format!("k{}", self.rng.range(0..KEYS)));
                if self.rng.chance(1, 2) {
                    let producer = None;
                    return self.request(node, Request::Publish { group, body, producer, key });
                }
                let renew = self.rng.chance(1, 20);
                let item = self.clients.producers.entry(group).or_default();
                if renew {
                    *item = ProducerState { epoch: item.epoch + 1, ..ProducerState::default() };
                }
                if item.open.is_some() {
                    return Ok(());
                }
                let id = format!("p{group}");
                let producer = Some(Producer { id, epoch: item.epoch, seq: item.seq });
                let request = Request::Publish { group, body, producer, key };
                item.open = Some(request.clone());
                self.request(node, request)
            }
        }
    }

    /// Retries a write whose outcome is unknown.
    fn retry(&mut self, node: usize) -> Check {
        if !self.clients.retries.is_empty() {
            let at = self.rng.index(self.clients.retries.len());
            let request = self.clients.retries.swap_remove(at);
            return self.request(node, request);
        }
        let open: Vec<_> =
            self.clients.producers.values().filter_map(|item| item.open.clone()).collect();
        match self.rng.pick(&open).cloned() {
            Some(request) => self.request(node, request),
            None => Ok(()),
        }
    }

    fn request(&mut self, node: usize, request: Request) -> Check {
        let wall = self.wall(node);
        let mut records = Records::default();
        let (group, payload) = match &request {
            Request::Send { group, body, dedup, order } => {
                self.clients.tried.insert(*body, *group);
                records.push(&Envelope::default(), body.to_string().as_bytes());
                let message = Outgoing {
                    size: records.sizes[0],
                    priority: (body % 3) as u8,
                    dedup_id: dedup.then(|| body.to_string()),
                    group: *order,
                    ..Outgoing::default()
                };
                let messages = vec![message];
                let command = QueueCommand::Send { idempotency_key: None, messages };
                (*group, frame::encode(wall, &command, &records))
            }
            Request::Publish { group, body, producer, key } => {
                self.clients.tried.insert(*body, *group);
                let envelope = Envelope { key: key.clone(), ..Envelope::default() };
                records.push(&envelope, body.to_string().as_bytes());
                let sizes = records.sizes.clone();
                let command = match producer.clone() {
                    Some(producer) => PartitionCommand::PublishAs { producer, sizes },
                    None => PartitionCommand::Publish { idempotency_key: None, sizes },
                };
                (*group, frame::encode(wall, &command, &records))
            }
            Request::Put | Request::Receive { .. } | Request::Settle { .. } => return Ok(()),
        };
        let op = self.clients.start(self.now, request);
        self.events.add(self.now + REQUEST_TIMEOUT_MS, Event::Timeout(op));
        self.propose(node, group, payload, Waiter::Client(op))
    }

    pub(super) fn timeout(&mut self, op: u64) -> Check {
        self.respond(op, Outcome::Unknown)
    }

    /// Picks a node that believes that it leads the group.
    fn leader_for(&mut self, group: GroupId) -> Option<(usize, Term)> {
        let led = (0..self.nodes.len()).filter(|node| self.is_awake(*node));
        let led: Vec<_> = led.filter_map(|node| Some((node, self.led(node, group)?))).collect();
        self.rng.pick(&led).copied()
    }

    fn consume(&mut self, group: GroupId, kind: &Kind, subscriptions: &[u64]) -> Check {
        let Some((node, term)) = self.leader_for(group) else { return Ok(()) };
        let lost = !self.faults_stopped && self.rng.chance(1, 15);
        let op = self.clients.start(self.now, Request::Receive { lost });
        self.events.add(self.now + REQUEST_TIMEOUT_MS, Event::Timeout(op));
        let deliveries = match kind {
            Kind::Streams { .. } => return Ok(()),
            Kind::Queue { .. } => self.receive_from_queue(node, group),
            Kind::Partition { .. } => {
                let id = subscriptions[self.rng.index(subscriptions.len())];
                self.pull_from_subscription(node, group, SubscriptionId(id))
            }
        };
        let deliveries = match deliveries {
            // The replica is being backfilled, and its host has not noticed the leader change yet.
            Err(_) if self.leads(node, group) != Some(term) => {
                return self.respond(op, Outcome::NotDone);
            }
            deliveries => deliveries?,
        };
        for item in &deliveries {
            self.log.attempted(item);
        }
        let action = AfterRead::Deliver { op, term, deliveries };
        if self.bug == super::Bug::NoBarrier {
            match action {
                AfterRead::Deliver { deliveries, .. } => {
                    self.deliver_to_consumer(node, group, op, deliveries)?
                }
                _ => unreachable!("the variant was just constructed"),
            }
        } else {
            self.read(node, group, action)
        }
        self.settle(node)
    }

    fn receive_from_queue(
        &mut self,
        node: usize,
        group: GroupId,
    ) -> Result<Vec<ReceivedMessage>, String> {
        let wall = self.wall(node);
        let max = 1 + self.rng.index(3);
        let at = &mut self.nodes[node];
        let replica = at
            .up
            .as_mut()
            .expect("the node leads the group")
            .replicas
            .get_mut(&group)
            .expect("the node leads the group");
        let Machine::Queue(queue) = &mut replica.machine else { return Ok(Vec::new()) };
        let Ok(received) = queue.receive(wall, max, None) else { return Ok(Vec::new()) };
        let epoch = received.epoch;
        let deliveries = received.receipts.into_iter().map(|receipt| {
            let record = stored(&at.disks[&group], &receipt.stored).ok_or_else(|| {
                format!("{} lacks message {} of {group}", at.id, receipt.taken.id)
            })?;
            Ok(ReceivedMessage {
                backlog: Backlog::of_queue(group),
                generation: 0,
                taken: receipt.taken,
                epoch,
                body: body_of(&record),
                order: receipt.stored.group,
                wall,
                applied: replica.applied.0,
            })
        });
        deliveries.collect()
    }

    fn pull_from_subscription(
        &mut self,
        node: usize,
        group: GroupId,
        id: SubscriptionId,
    ) -> Result<Vec<ReceivedMessage>, String> {
        let wall = self.wall(node);
        let max = 1 + self.rng.index(3);
        let at = &mut self.nodes[node];
        let disk = &at.disks[&group];
        let name = at.id;
        let replica = at
            .up
            .as_mut()
            .expect("the node leads the group")
            .replicas
            .get_mut(&group)
            .expect("the node leads the group");
        let Machine::Partition(partition) = &mut replica.machine else { return Ok(Vec::new()) };
        let read = |partition: &_, offset| {
            published(disk, partition, offset)
                .ok_or_else(|| format!("{name} lacks offset {offset} of {group}"))
        };
        let hash = |key: &String| messaging::ids::stable_hash(key.as_bytes());
        let Some(mut leading) = partition.subscription_mut(id) else { return Ok(Vec::new()) };
        let Ok(mut pulled) = leading.pull(wall, max, PerGroup::Many, None) else {
            return Ok(Vec::new());
        };
        if let Some(range) = pulled.feed.clone() {
            let mut found = Vec::new();
            for offset in range.clone() {
                let group = read(partition, offset)?.envelope.key.as_ref().map(hash);
                found.push(ScannedMessage { offset, wanted: true, group });
            }
            let mut leading = partition.subscription_mut(id).expect("the subscription exists");
            leading.feed(range, &found);
            let left = max - pulled.taken.len();
            let more =
                leading.pull(wall, left, PerGroup::Many, None).expect("the node leads the group");
            pulled.taken.extend(more.taken);
        }
        let subscription = partition.subscription(id).expect("the subscription exists");
        let generation = subscription.generation();
        let ordered = subscription.config().ordered_by_key;
        let deliveries = pulled.taken.into_iter().map(|taken| {
            let record = read(partition, taken.id)?;
            Ok(ReceivedMessage {
                backlog: backlog(group, id, generation),
                generation,
                taken,
                epoch: pulled.epoch,
                body: body_of(&record),
                order: record.envelope.key.as_ref().filter(|_| ordered).map(hash),
                wall,
                applied: replica.applied.0,
            })
        });
        deliveries.collect()
    }

    /// Delivers messages to their consumer, unless it has disconnected.
    pub(super) fn deliver_to_consumer(
        &mut self,
        node: usize,
        group: GroupId,
        op: u64,
        deliveries: Vec<ReceivedMessage>,
    ) -> Check {
        let request = self.clients.ops.remove(&op);
        let Some(Op { started, request: Request::Receive { lost: false } }) = request else {
            self.undo_deliveries(node, group, &deliveries);
            return Ok(());
        };
        for (at, item) in deliveries.iter().enumerate() {
            self.clients.done.deliveries += 1;
            self.clients.done.again += u64::from(item.taken.delivery > 1);
            self.log.delivered(started, item, &deliveries[..at], &self.clients)?;
        }
        self.clients.in_flight.extend(deliveries);
        Ok(())
    }

    /// Releases messages that did not reach their consumer, if the leader's term is unchanged.
    pub(super) fn undo_deliveries(
        &mut self,
        node: usize,
        group: GroupId,
        deliveries: &[ReceivedMessage],
    ) {
        let term = self.led(node, group);
        for item in deliveries {
            if term != Some(Term(item.epoch.0)) {
                continue;
            }
            let Some(replica) = self.replica(node, group) else { return };
            // A delivery that has timed out meanwhile stays counted as a failure.
            let holds = |dispatcher: &Dispatcher| {
                let held = dispatcher.held(item.taken.id);
                held.is_some_and(|held| held.delivery == item.taken.delivery)
            };
            let is_held = match &mut replica.machine {
                Machine::Queue(queue) => {
                    let is_held = holds(queue.dispatcher());
                    queue.untake(&[item.taken]);
                    is_held
                }
                Machine::Partition(partition) => {
                    let leading = partition.subscription_mut(item.subscription());
                    let Some(mut leading) = leading else { return };
                    let is_held = holds(leading.get().dispatcher());
                    leading.untake(&[item.taken]);
                    is_held
                }
                Machine::Catalog(_) => false,
            };
            if is_held {
                self.log.attempt_undone(item);
            }
        }
    }

    fn settle_one(&mut self) -> Check {
        if self.clients.in_flight.is_empty() {
            return Ok(());
        }
        let at = self.rng.index(self.clients.in_flight.len());
        // Some consumers settle twice, and some late.
        let message = if self.rng.chance(1, 6) && !self.faults_stopped {
            self.clients.in_flight[at].clone()
        } else {
            self.clients.in_flight.swap_remove(at)
        };
        let act = match self.rng.range(0..12) {
            _ if self.clients.is_draining => Settlement::Ack,
            0..7 => Settlement::Ack,
            7..9 => Settlement::Fail,
            9 => Settlement::Free,
            10 => Settlement::Extend,
            _ => return Ok(()),
        };
        let group = message.backlog.group;
        let Some((node, term)) = self.leader_for(group) else { return Ok(()) };
        let op = self
            .clients
            .start(self.now, Request::Settle { message: message.clone(), act: act.clone() });
        self.events.add(self.now + REQUEST_TIMEOUT_MS, Event::Timeout(op));
        self.log.released(&message, &act);
        let wall = self.wall(node);
        let replica = self.replica(node, group).expect("the node leads the group");
        let verdict = validate_settlement(&mut replica.machine, &message, &act, wall);
        if verdict != Some(Verdict::Held) {
            return self.respond(op, Outcome::NotDone).and_then(|()| self.settle(node));
        }
        match act {
            Settlement::Ack => {
                self.clients.acked.insert((message.backlog, message.taken.id));
                let payload = acked(wall, &message);
                self.propose_later(node, group, term, payload, Waiter::Client(op));
            }
            Settlement::Extend => {
                self.log.extended(&message, wall + ACK_TIMEOUT_MS);
                self.clients.in_flight.push(message);
                self.clients.ops.remove(&op);
            }
            Settlement::Free => {
                self.log.attempt_undone(&message);
                self.clients.ops.remove(&op);
            }
            Settlement::Fail => drop(self.clients.ops.remove(&op)),
        }
        self.settle(node)
    }
}

fn validate_settlement(
    machine: &mut Machine,
    message: &ReceivedMessage,
    act: &Settlement,
    wall: u64,
) -> Option<Verdict> {
    let ReceivedMessage { generation, taken, epoch, .. } = message;
    let release = match act {
        Settlement::Free => Release::Free { delay_ms: 20 },
        _ => Release::Failed { delay_ms: None, reason: None },
    };
    match machine {
        Machine::Queue(queue) => {
            queue.advance(wall);
            let id = MessageId(taken.id);
            let verdict = queue.verdict(id, taken.delivery, *epoch).ok()?;
            match act {
                _ if verdict != Verdict::Held => (),
                Settlement::Ack => queue.hold_for_ack(id, wall + 30_000),
                Settlement::Fail | Settlement::Free => queue.release(id, release),
                Settlement::Extend => queue.extend(id, wall + ACK_TIMEOUT_MS),
            }
            Some(verdict)
        }
        Machine::Partition(partition) => {
            let mut leading = partition.subscription_mut(message.subscription())?;
            leading.advance(wall);
            let verdict = leading.verdict(*generation, taken.id, taken.delivery, *epoch).ok()?;
            match act {
                _ if verdict != Verdict::Held => (),
                Settlement::Ack => leading.hold_for_ack(taken.id, wall + 30_000),
                Settlement::Fail | Settlement::Free => leading.release(taken.id, release),
                Settlement::Extend => leading.extend(taken.id, wall + ACK_TIMEOUT_MS),
            }
            Some(verdict)
        }
        Machine::Catalog(_) => None,
    }
}

fn acked(wall: u64, message: &ReceivedMessage) -> Bytes {
    let items = vec![(message.taken.id, message.taken.delivery)];
    match message.backlog.subscription {
        0 => {
            let command = QueueCommand::Settle { why: SettleReason::Acked, items };
            frame::encode(wall, &command, &Records::default())
        }
        _ => {
            let why = subscription::SettleReason::Acked;
            let settle = Settle { generation: message.generation, why, items };
            let command = PartitionCommand::Settle { id: message.subscription(), settle };
            frame::encode(wall, &command, &Records::default())
        }
    }
}
