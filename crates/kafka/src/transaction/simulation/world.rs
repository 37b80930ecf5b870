//! The coordinator's log and instances, the network, and the faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use sim::Rng;

use super::participant::ModelParticipant;
use super::producer::{ModelProducer, Surroundings};
use super::{Attempt, Bug};
use crate::group::{Marker, StoredRecord, Ticket, TransactionRef};
use crate::transaction::{
    Change, Coordinator, Ending, OpenError, Outcome, Participants, Producer, Reply, Request,
    Verdict, Write,
};

const IDS: [&str; 2] = ["a", "b"];
const PARTICIPANTS: usize = 3;
/// The number of instances of the coordinator that run, including the leader.
const RUNNING_INSTANCES: usize = 3;

/// The sender of a request to the coordinator.
#[derive(Clone, Debug)]
enum Caller {
    Producer(usize),
    Sweeper {
        participant: usize,
        open: Vec<TransactionRef>,
    },
    Backup,
    /// A connection that its producer has closed.
    Closed,
    Test,
}

/// A message to a participant.
#[derive(Clone, Copy, Debug)]
struct Message {
    /// The instance that waits for the response.
    from: Option<usize>,
    to: usize,
    transaction: TransactionRef,
    kind: MessageKind,
}

#[derive(Clone, Copy, Debug)]
enum MessageKind {
    Open(Ticket),
    End(Marker),
}

/// The coordinator of one term. The last instance is the leader.
#[derive(Default)]
struct Instance {
    coordinator: Coordinator,
    writes: VecDeque<Write>,
    callers: BTreeMap<Ticket, Caller>,
    openings: BTreeSet<Ticket>,
    /// Each with the participants that have not acknowledged their marker.
    endings: Vec<(Ending, BTreeSet<usize>)>,
}

#[derive(Clone, Default)]
pub(super) struct Backup {
    pub(super) started_at: usize,
    hold: u64,
    is_held: bool,
    log: Option<Vec<StoredRecord>>,
    participants: BTreeMap<usize, ModelParticipant>,
    awaited: Option<Ticket>,
}

pub(super) struct World {
    rng: Rng,
    bug: Option<Bug>,
    step: usize,
    now_ms: u64,
    last_ticket: Ticket,
    log: Vec<StoredRecord>,
    instances: Vec<Instance>,
    network: Vec<Message>,
    /// Messages that arrive much later.
    delayed: Vec<Message>,
    /// Copies of the requests of producers, which arrive much later.
    delayed_requests: Vec<Request>,
    producers: Vec<ModelProducer>,
    running_backup: Option<Backup>,
    test_outcome: Option<Outcome>,
    pub(super) participants: Vec<ModelParticipant>,
    pub(super) history: Vec<Attempt>,
    pub(super) backups: Vec<Backup>,
}

fn indexes(participants: &Participants) -> BTreeSet<usize> {
    participants.groups.iter().map(|name| name.parse().unwrap()).collect()
}

impl World {
    pub(super) fn new(rng: Rng, bug: Option<Bug>) -> Self {
        let participant = ModelParticipant::new(bug == Some(Bug::NoNumbers));
        Self {
            rng,
            bug,
            step: 0,
            now_ms: 1,
            last_ticket: 0,
            log: Vec::new(),
            instances: vec![Instance::default()],
            network: Vec::new(),
            delayed: Vec::new(),
            delayed_requests: Vec::new(),
            producers: Vec::new(),
            running_backup: None,
            test_outcome: None,
            participants: vec![participant; PARTICIPANTS],
            history: Vec::new(),
            backups: Vec::new(),
        }
    }

    pub(super) fn restore(&self, backup: &Backup) -> Self {
        let mut world = Self::new(Rng::new(backup.hold), self.bug);
        world.now_ms = self.now_ms;
        world.last_ticket = self.last_ticket;
        world.log = backup.log.clone().unwrap();
        world.participants = backup.participants.values().cloned().collect();
        world.load_instance().start_after_recovery();
        world.collect_outputs(world.leader());
        world.complete_write(world.leader());
        // The fence must outlast the instance that has noticed the restore.
        world.fail_over();
        world
    }

    pub(super) fn acknowledged_commits(&self) -> usize {
        let commits =
            self.history.iter().filter(|attempt| attempt.requested == Some(Marker::Commit));
        commits.filter(|attempt| attempt.acknowledged_at.is_some()).count()
    }

    pub(super) fn producer_instances(&self) -> Vec<(String, Producer)> {
        self.producers
            .iter()
            .filter_map(|model| Some((model.id.clone(), model.producer?)))
            .collect()
    }

    fn leader(&self) -> usize {
        self.instances.len() - 1
    }

    /// Usually returns the leader.
    fn any_instance(&mut self) -> usize {
        let age = if self.rng.chance(1, 6) { self.rng.index(RUNNING_INSTANCES) } else { 0 };
        self.leader().saturating_sub(age)
    }

    pub(super) fn step_with_faults(&mut self) {
        self.step += 1;
        let instance = self.any_instance();
        let participant = self.rng.index(PARTICIPANTS);
        match self.rng.range(0..1_000) {
            0..250 => self.complete_write(instance),
            250..520 => self.deliver_with_faults(),
            520..535 if !self.delayed_requests.is_empty() => {
                let index = self.rng.index(self.delayed_requests.len());
                let request = self.delayed_requests.swap_remove(index);
                self.send(instance, Caller::Closed, request);
            }
            535..740 => self.run_any_producer(instance),
            740..840 => self.send_markers(instance),
            840..880 => self.run_backup(instance),
            880..930 => {
                self.now_ms += self.rng.range(0..150);
                self.tick(instance);
            }
            930..950 => self.sweep(instance, participant),
            950..970 if !self.delayed.is_empty() => {
                let message = self.delayed.swap_remove(self.rng.index(self.delayed.len()));
                self.deliver(message);
            }
            970..985 => self.time_out_openings(instance),
            985..991 => self.participants[participant].forget_ended(),
            991..996 => self.fail_over(),
            996..998 => self.producers.push(ModelProducer::new(self.rng.one_of(&IDS).to_owned())),
            998 => {
                self.instances[instance].coordinator.expire(self.now_ms.saturating_sub(200));
                self.collect_outputs(instance);
            }
            _ => (),
        }
    }

    /// Stops all producers, and runs without faults until every timeout has passed.
    pub(super) fn settle(&mut self) {
        self.running_backup = None;
        for producer in &mut self.producers {
            producer.stop();
        }
        for round in 0..20 {
            self.now_ms += 1_000;
            self.tick(self.leader());
            self.run_until_idle();
            // The delayed messages arrive after the coordinator has ended their transactions.
            if round == 15 {
                self.network.append(&mut self.delayed);
                self.run_until_idle();
            }
            for participant in 0..PARTICIPANTS {
                self.sweep(self.leader(), participant);
            }
            self.run_until_idle();
        }
    }

    fn run_until_idle(&mut self) {
        let leader = self.leader();
        loop {
            self.send_markers(leader);
            if self.network.is_empty() && self.instances[leader].writes.is_empty() {
                return;
            }
            for message in std::mem::take(&mut self.network) {
                self.deliver(message);
            }
            while !self.instances[leader].writes.is_empty() {
                self.complete_write(leader);
            }
        }
    }

    pub(super) fn call(&mut self, request: Request) -> Outcome {
        self.send(self.leader(), Caller::Test, request);
        self.run_until_idle();
        self.test_outcome.take().expect("the request has a reply")
    }

    pub(super) fn every_id_can_commit(&mut self) -> bool {
        IDS.into_iter().all(|id| {
            let commits_before = self.acknowledged_commits();
            self.producers.push(ModelProducer::new(id.to_owned()));
            (0..200).any(|_| {
                self.run_producer(self.producers.len() - 1, self.leader());
                self.run_until_idle();
                self.acknowledged_commits() > commits_before
            })
        })
    }

    fn load_instance(&mut self) -> &mut Coordinator {
        let mut instance = Instance::default();
        for (key, value) in &self.log {
            instance.coordinator.load(key, value).unwrap();
        }
        self.instances.push(instance);
        &mut self.instances.last_mut().unwrap().coordinator
    }

    /// Any subset of the writes in flight may become durable.
    fn fail_over(&mut self) {
        let leader = self.leader();
        for write in &self.instances[leader].writes {
            if self.rng.chance(1, 2) {
                self.log.extend_from_slice(write.records());
            }
        }
        self.load_instance().start();
        self.collect_outputs(self.leader());
    }

    fn tick(&mut self, instance: usize) {
        let coordinator = &mut self.instances[instance].coordinator;
        if coordinator.has_timers() {
            coordinator.tick(self.now_ms);
        }
        self.collect_outputs(instance);
    }

    /// A deposed instance completes only writes without records.
    fn complete_write(&mut self, index: usize) {
        let is_leader = index == self.leader();
        let instance = &mut self.instances[index];
        let next = instance.writes.pop_front_if(|write| is_leader || write.records().is_empty());
        if let Some(write) = next {
            self.log.extend_from_slice(write.records());
            instance.coordinator.complete(write);
            self.collect_outputs(index);
        }
    }

    fn send(&mut self, instance: usize, caller: Caller, request: Request) {
        self.last_ticket += 1;
        self.instances[instance].callers.insert(self.last_ticket, caller);
        self.instances[instance].coordinator.handle(self.last_ticket, request, self.now_ms);
        self.collect_outputs(instance);
    }

    fn collect_outputs(&mut self, index: usize) {
        let is_confirmed = index == self.leader() || self.bug == Some(Bug::NoConfirmation);
        let instance = &mut self.instances[index];
        instance.writes.extend(instance.coordinator.take_writes());
        for opening in instance.coordinator.take_openings() {
            instance.openings.insert(opening.ticket);
            // The producers add one participant at a time.
            let to = indexes(&opening.participants).pop_first().unwrap();
            let kind = MessageKind::Open(opening.ticket);
            self.network.push(Message {
                from: Some(index),
                to,
                transaction: opening.transaction,
                kind,
            });
        }
        for ending in instance.coordinator.take_endings() {
            let remaining = indexes(&ending.participants);
            instance.endings.push((ending, remaining));
        }
        for (ticket, outcome) in instance.coordinator.take_replies() {
            let caller = self.instances[index].callers.remove(&ticket);
            let caller = caller.expect("a request has only one reply");
            if is_confirmed || matches!(caller, Caller::Producer(_)) && outcome.is_ok() {
                self.respond(ticket, caller, outcome);
            }
        }
    }

    fn respond(&mut self, ticket: Ticket, caller: Caller, outcome: Outcome) {
        match (caller, outcome) {
            (Caller::Producer(index), outcome) if self.producers[index].awaited == Some(ticket) => {
                let surroundings = Surroundings {
                    rng: &mut self.rng,
                    history: &mut self.history,
                    participants: &mut self.participants,
                    step: self.step,
                };
                self.producers[index].receive(outcome, surroundings);
            }
            (Caller::Sweeper { participant, open }, Ok(Reply::Resolved(verdicts))) => {
                for (transaction, verdict) in open.into_iter().zip(verdicts) {
                    let kind = match verdict {
                        Verdict::InProgress => continue,
                        Verdict::UnknownProducer => MessageKind::End(Marker::Abort),
                        Verdict::Ended(marker) => MessageKind::End(marker),
                    };
                    self.network.push(Message { from: None, to: participant, transaction, kind });
                }
            }
            (Caller::Backup, outcome) => self.continue_backup(ticket, &outcome),
            (Caller::Test, outcome) => self.test_outcome = Some(outcome),
            _ => (),
        }
    }

    fn run_any_producer(&mut self, instance: usize) {
        let running =
            (0..self.producers.len()).filter(|index| !self.producers[*index].is_stopped());
        let running: Vec<usize> = running.collect();
        let id = self.rng.one_of(&IDS);
        if running.iter().all(|index| self.producers[*index].id != id) {
            return self.producers.push(ModelProducer::new(id.to_owned()));
        }
        let index = self.rng.one_of(&running);
        if self.rng.chance(1, 150) {
            self.producers[index].stop();
        } else if self.producers[index].awaited.is_none() || self.rng.chance(1, 5) {
            self.run_producer(index, instance);
        }
    }

    /// Sends the producer's request. The response to an earlier attempt is then lost.
    fn run_producer(&mut self, index: usize, instance: usize) {
        let ticket = self.last_ticket + 1;
        let producer = &mut self.producers[index];
        let Some(change) = producer.request(ticket.cast_signed()) else { return };
        producer.awaited = Some(ticket);
        let may_be_delayed = match change {
            Change::Init { .. } => false,
            _ => producer.ends_epochs || self.bug == Some(Bug::DelayWithoutEpochs),
        };
        let request = Request::Change { id: producer.id.clone(), change };
        if may_be_delayed && self.rng.chance(1, 5) {
            self.delayed_requests.push(request.clone());
        }
        self.send(instance, Caller::Producer(index), request);
    }

    fn send_markers(&mut self, instance: usize) {
        for (ending, remaining) in &self.instances[instance].endings {
            for &to in remaining {
                let kind = MessageKind::End(ending.marker);
                let transaction = ending.transaction;
                self.network.push(Message { from: Some(instance), to, transaction, kind });
            }
        }
    }

    fn time_out_openings(&mut self, index: usize) {
        let instance = &mut self.instances[index];
        for ticket in std::mem::take(&mut instance.openings) {
            instance.coordinator.opened(ticket, Err(OpenError::Unavailable));
        }
        self.collect_outputs(index);
    }

    fn sweep(&mut self, instance: usize, participant: usize) {
        let open = self.participants[participant].open();
        if !open.is_empty() && self.bug != Some(Bug::NoOrphanSweep) {
            let request = Request::Resolve(open.clone());
            self.send(instance, Caller::Sweeper { participant, open }, request);
        }
    }

    fn deliver_with_faults(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let message = self.network.swap_remove(self.rng.index(self.network.len()));
        if self.rng.chance(1, 10) {
            self.delayed.push(message);
        }
        match self.rng.range(0..20) {
            0 => (),
            1 => self.deliver(Message { from: None, ..message }),
            _ => self.deliver(message),
        }
    }

    fn deliver(&mut self, Message { from, to, transaction, kind }: Message) {
        let result = match kind {
            MessageKind::Open(_) => self.participants[to].begin(transaction),
            MessageKind::End(marker) => {
                self.participants[to].end(transaction, marker);
                Ok(())
            }
        };
        let Some(index) = from else { return };
        let Instance { coordinator, openings, endings, .. } = &mut self.instances[index];
        match kind {
            MessageKind::Open(ticket) if openings.remove(&ticket) => {
                coordinator.opened(ticket, result)
            }
            MessageKind::Open(_) => (),
            MessageKind::End(_) => endings.retain_mut(|(ending, remaining)| {
                if ending.transaction == transaction {
                    remaining.remove(&to);
                }
                if remaining.is_empty() {
                    coordinator.ended(ending, self.now_ms);
                }
                !remaining.is_empty()
            }),
        }
        self.collect_outputs(index);
    }

    /// Takes the next step of a backup: the hold, one capture, or the release.
    fn run_backup(&mut self, instance: usize) {
        let uses_hold = self.bug != Some(Bug::BackupWithoutHold);
        let next_ticket = self.last_ticket + 1;
        let Some(backup) = &mut self.running_backup else {
            if self.rng.chance(1, 8) {
                self.running_backup = Some(Backup {
                    started_at: self.step,
                    hold: next_ticket,
                    is_held: !uses_hold,
                    awaited: uses_hold.then_some(next_ticket),
                    ..Backup::default()
                });
                if uses_hold {
                    self.send(instance, Caller::Backup, Request::Hold(next_ticket));
                }
            }
            return;
        };
        let next = self.rng.index(PARTICIPANTS + 1);
        if backup.awaited.is_some() {
            // The request times out.
            if self.rng.chance(1, 5) {
                self.running_backup = None;
            }
        } else if backup.log.is_none() || backup.participants.len() < PARTICIPANTS {
            match self.participants.get(next) {
                Some(participant) => drop(backup.participants.insert(next, participant.clone())),
                None => backup.log = Some(self.log.clone()),
            }
        } else if uses_hold {
            backup.awaited = Some(next_ticket);
            let request = Request::ReleaseHold(backup.hold);
            self.send(instance, Caller::Backup, request);
        } else {
            self.backups.extend(self.running_backup.take());
        }
    }

    fn continue_backup(&mut self, ticket: Ticket, outcome: &Outcome) {
        let Some(backup) = self.running_backup.take_if(|backup| backup.awaited == Some(ticket))
        else {
            return;
        };
        match outcome {
            Ok(_) if backup.is_held => self.backups.push(backup),
            Ok(_) => self.running_backup = Some(Backup { is_held: true, awaited: None, ..backup }),
            Err(_) => (),
        }
    }
}
