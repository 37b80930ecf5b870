//! The broker's request path for one group: leadership, proposals, forwarding and responses. It
//! follows the service in small steps, so that any event can interleave.

use bytes::Bytes;
use consensus::{Entry, GroupId, Index, ReadId, Term};
use messaging::catalog::{CATALOG, CatalogCommand};
use messaging::dispatch::Progress;
use messaging::frame;
use messaging::ids::{Epoch, SubscriptionId};
use messaging::placement::GroupView;
use messaging::subscription::Delivered;
use sim::Check;

use super::Bug;
use super::clients::ReceivedMessage;
use super::state_machine::Reply;
use super::world::{NodeEvent, Wire, World};

/// The host's state for a term in which it leads a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    pub(super) term: Term,
    /// True once a quorum has confirmed the leadership and all earlier entries are applied.
    pub(super) is_ready: bool,
    /// A dead-letter batch is in progress until this time.
    pub(super) busy_until: u64,
    pub(super) since: u64,
}

/// The recipient of a command's outcome.
#[derive(Clone, Debug)]
pub(super) enum Waiter {
    Client(u64),
    Remote {
        node: usize,
        token: u64,
    },
    /// A send to the dead-letter queue. `settle` is proposed after it succeeds.
    DeadLetter {
        group: GroupId,
        term: Term,
        settle: Bytes,
    },
    /// The settlement of dead-lettered messages.
    DeadLettersSettled(GroupId),
    /// A delivery report, which is retried if it fails.
    Progress(GroupId, Term, Report),
    Ignore,
}

/// A leader's report of delivery progress.
#[derive(Clone, Debug)]
pub(super) enum Report {
    Queue(Vec<(u64, Progress)>),
    Subscription(SubscriptionId, Delivered),
}

/// The outcome of a command.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Reply(Reply),
    NotDone,
    Unknown,
}

/// The action to run once a linearizable read may be served.
#[derive(Clone, Debug)]
pub(super) enum AfterRead {
    Lead(Term),
    Deliver {
        op: u64,
        term: Term,
        deliveries: Vec<ReceivedMessage>,
    },
    /// Decides the next step of an observed group's move from the catalog.
    DecideMove {
        group: GroupId,
        term: Term,
        view: Box<GroupView>,
    },
    /// Ends a move, if this node is still the leader.
    End {
        term: Term,
        command: Box<CatalogCommand>,
    },
}

impl World {
    pub(super) fn notice_later(&mut self, node: usize, group: GroupId) {
        let max = if self.faults_stopped { 1 } else { self.plan.notice_ms };
        let delay = self.rng.range(0..max + 1);
        let Some(replica) = self.replica(node, group) else { return };
        if !std::mem::replace(&mut replica.is_noticed, true) {
            self.schedule(node, delay, NodeEvent::Notice(group));
        }
    }

    pub(super) fn leads(&self, node: usize, group: GroupId) -> Option<Term> {
        let raft = self.raft(node, group)?;
        raft.is_leader().then(|| raft.term())
    }

    /// Returns the term in which the host is a ready leader of the group.
    pub(super) fn led(&self, node: usize, group: GroupId) -> Option<Term> {
        let led = self.nodes[node].up.as_ref()?.replicas.get(&group)?.led?;
        led.is_ready.then_some(led.term)
    }

    pub(super) fn notice(&mut self, node: usize, group: GroupId) -> Check {
        let leads = self.leads(node, group);
        let bug = self.bug;
        let now = self.now;
        let Some(replica) = self.replica(node, group) else { return Ok(()) };
        replica.is_noticed = false;
        if let Some(led) = replica.led
            && leads != Some(led.term)
        {
            replica.led = None;
            if bug != Bug::NoFollow {
                replica.machine.follow();
            }
        }
        if let (Some(term), None) = (leads, replica.led) {
            replica.led = Some(Leadership { term, is_ready: false, busy_until: 0, since: now });
            if bug == Bug::LeadsBeforeApplied {
                return self.run(node, group, AfterRead::Lead(term));
            }
            self.read(node, group, AfterRead::Lead(term));
        }
        Ok(())
    }

    pub(super) fn read(&mut self, node: usize, group: GroupId, action: AfterRead) {
        let Some(up) = &mut self.nodes[node].up else { return };
        let id = up.next_read(group, action);
        match up.multi.touch(group) {
            Some(raft) => raft.read(id),
            None => drop(up.reads.remove(&id)),
        }
    }

    pub(super) fn reads_ready(&mut self, node: usize, reads: &[ReadId], index: Index) -> Check {
        for id in reads {
            let Some(up) = &mut self.nodes[node].up else { return Ok(()) };
            let Some((group, action)) = up.reads.remove(id) else { continue };
            match up.replicas.get(&group) {
                Some(replica) if index <= replica.applied => self.run(node, group, action)?,
                Some(_) => up.parked.push((group, index, action)),
                None => (),
            }
        }
        Ok(())
    }

    pub(super) fn unpark(&mut self, node: usize, group: GroupId) -> Check {
        let Some(up) = &mut self.nodes[node].up else { return Ok(()) };
        let Some(applied) = up.replicas.get(&group).map(|replica| replica.applied) else {
            return Ok(());
        };
        let parked = std::mem::take(&mut up.parked);
        let (ready, rest): (Vec<_>, Vec<_>) =
            parked.into_iter().partition(|(of, index, _)| *of == group && *index <= applied);
        up.parked = rest;
        for (group, _, action) in ready {
            self.run(node, group, action)?;
        }
        Ok(())
    }

    pub(super) fn reads_failed(&mut self, node: usize, reads: &[ReadId]) -> Check {
        for id in reads {
            let Some(up) = &mut self.nodes[node].up else { return Ok(()) };
            match up.reads.remove(id) {
                Some((group, AfterRead::Lead(_))) => {
                    if let Some(replica) = up.replicas.get_mut(&group) {
                        replica.led = None;
                        self.schedule(node, 50, NodeEvent::Notice(group));
                    }
                }
                Some((group, AfterRead::Deliver { op, deliveries, .. })) => {
                    self.undo_deliveries(node, group, &deliveries);
                    self.respond(op, Outcome::NotDone)?;
                }
                Some((_, AfterRead::DecideMove { .. } | AfterRead::End { .. })) | None => (),
            }
        }
        Ok(())
    }

    fn run(&mut self, node: usize, group: GroupId, action: AfterRead) -> Check {
        let leads = self.leads(node, group);
        match action {
            AfterRead::Lead(term) if leads == Some(term) => self.lead(node, group, term),
            AfterRead::Deliver { op, term, deliveries } => {
                let confirmed = leads == Some(term) && self.led(node, group) == Some(term);
                if confirmed || self.bug == Bug::NoBarrier {
                    return self.deliver_to_consumer(node, group, op, deliveries);
                }
                self.counts.deposed_responses += 1;
                self.undo_deliveries(node, group, &deliveries);
                self.respond(op, Outcome::NotDone)
            }
            AfterRead::DecideMove { group, term, view } => {
                self.decide_move(node, group, term, &view)
            }
            AfterRead::End { term, command } if leads == Some(term) => {
                let payload = frame::encode(self.wall(node), &*command, &Default::default());
                self.propose(node, CATALOG, payload, Waiter::Ignore)
            }
            AfterRead::Lead(_) | AfterRead::End { .. } => Ok(()),
        }
    }

    fn lead(&mut self, node: usize, group: GroupId, term: Term) -> Check {
        let at = &mut self.nodes[node];
        let up = at.up.as_mut().expect("the node is running");
        let Some(replica) = up.replicas.get_mut(&group) else { return Ok(()) };
        let Some(led) = replica.led.as_mut().filter(|led| led.term == term) else { return Ok(()) };
        let missing = at.disks[&group].missing(&replica.machine.retained(replica.applied));
        if !missing.is_empty() {
            return Err(format!("{} leads {group} without {missing:?}", at.id));
        }
        led.is_ready = true;
        replica.machine.lead(if self.bug == Bug::OneEpoch { Epoch(1) } else { Epoch(term.0) });
        self.counts.leads += 1;
        self.schedule(node, 0, NodeEvent::Maintain(group));
        Ok(())
    }

    /// Proposes a command only if this node is still the leader of `term`.
    pub(super) fn propose_in_term(
        &mut self,
        node: usize,
        group: GroupId,
        term: Term,
        payload: Bytes,
        tag: Waiter,
    ) -> Check {
        if self.bug == Bug::Forwards {
            return self.propose(node, group, payload, tag);
        }
        if self.leads(node, group) == Some(term) {
            self.propose(node, group, payload, tag)
        } else {
            self.finish(node, tag, Outcome::NotDone)
        }
    }

    /// Proposes after a random delay, so that other events can come between reading state and the
    /// resulting command.
    pub(super) fn propose_later(
        &mut self,
        node: usize,
        group: GroupId,
        term: Term,
        payload: Bytes,
        tag: Waiter,
    ) {
        let max = if self.faults_stopped { 1 } else { self.plan.notice_ms };
        let delay = self.rng.range(0..max + 1);
        self.schedule(node, delay, NodeEvent::Propose { group, term, payload, tag });
    }

    pub(super) fn propose(
        &mut self,
        node: usize,
        group: GroupId,
        payload: Bytes,
        tag: Waiter,
    ) -> Check {
        let appended =
            self.nodes[node].up.as_ref().and_then(|up| up.replicas.get(&CATALOG)).is_some();
        let placement =
            self.catalog(node).and_then(|catalog| catalog.groups().get(&group).cloned());
        let up = self.nodes[node].up.as_mut().filter(|_| appended).expect("the node is running");
        let Some(raft) = up.multi.touch(group) else {
            let nodes: Vec<_> = placement.iter().flat_map(|placement| placement.nodes()).collect();
            let Some(to) = self.rng.pick(&nodes).filter(|to| **to != self.nodes[node].id) else {
                return self.finish(node, tag, Outcome::NotDone);
            };
            return self.send(node, to.0 as usize - 1, group, tag, |token| Wire::Call {
                group,
                token,
                payload,
            });
        };
        if raft.is_leader() {
            return match raft.propose(vec![payload]) {
                Ok(appended) => {
                    if self.bug == Bug::EarlyResponse
                        && let Waiter::Client(op) = tag
                    {
                        return self.acknowledge_early(op);
                    }
                    up.waiters.push((group, appended.term, appended.first, tag));
                    Ok(())
                }
                Err(_) => self.finish(node, tag, Outcome::NotDone),
            };
        }
        match raft.leader() {
            Some(leader) => {
                self.counts.forwards += 1;
                self.send(node, leader.0 as usize - 1, group, tag, |token| Wire::Forward {
                    group,
                    token,
                    payload,
                })
            }
            None => self.finish(node, tag, Outcome::NotDone),
        }
    }

    fn send(
        &mut self,
        node: usize,
        to: usize,
        group: GroupId,
        tag: Waiter,
        wire: impl FnOnce(u64) -> Wire,
    ) -> Check {
        self.next_token += 1;
        let up = self.nodes[node].up.as_mut().expect("the node is running");
        up.forwards.insert(self.next_token, (group, tag));
        self.network.send(self.now, node, to, wire(self.next_token));
        Ok(())
    }

    pub(super) fn handle_wire(&mut self, from: usize, to: usize, wire: Wire) -> Check {
        let wall = self.wall(to);
        let up = self.nodes[to].up.as_mut().expect("the node is running");
        match wire {
            Wire::Forward { group, token, payload } if up.seen_tokens.insert(token) => {
                let raft = up.multi.touch(group).filter(|raft| raft.is_leader());
                let payload = frame::restamp(payload, wall);
                let appended = raft.and_then(|raft| raft.propose(vec![payload]).ok());
                let at = appended.map(|appended| (appended.term, appended.first));
                self.network.send(self.now, to, from, Wire::Placed { token, at });
            }
            Wire::Placed { token, at } => {
                let Some((group, tag)) = up.forwards.remove(&token) else { return Ok(()) };
                let Some((term, index)) = at else {
                    return self.finish(to, tag, Outcome::NotDone);
                };
                let applied = up.replicas.get(&group).map(|replica| replica.applied);
                let outcome = match up.recent.get(&(group, index)) {
                    Some((by, reply)) if *by == term => Outcome::Reply(reply.clone()),
                    Some(_) => Outcome::NotDone,
                    None if applied.is_none_or(|applied| index <= applied) => Outcome::Unknown,
                    None => {
                        up.waiters.push((group, term, index, tag));
                        return Ok(());
                    }
                };
                return self.finish(to, tag, outcome);
            }
            Wire::Call { group, token, payload } if up.seen_tokens.insert(token) => {
                let payload = frame::restamp(payload, wall);
                let tag = Waiter::Remote { node: from, token };
                return if up.replicas.contains_key(&group) {
                    self.propose(to, group, payload, tag)
                } else {
                    self.finish(to, tag, Outcome::NotDone)
                };
            }
            Wire::CallReply { token, reply } => {
                let Some((_, tag)) = up.forwards.remove(&token) else { return Ok(()) };
                return self.finish(to, tag, reply.map_or(Outcome::Unknown, Outcome::Reply));
            }
            Wire::Forward { .. } | Wire::Call { .. } | Wire::Raft(..) | Wire::Beat(_) => (),
        }
        Ok(())
    }

    /// Completes the waiters of an applied entry.
    pub(super) fn replied(
        &mut self,
        node: usize,
        group: GroupId,
        entry: &Entry,
        reply: Reply,
    ) -> Check {
        let up = self.nodes[node].up.as_mut().expect("the node is running");
        let (here, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut up.waiters)
            .into_iter()
            .partition(|(of, _, index, _)| (*of, *index) == (group, entry.index));
        up.waiters = rest;
        up.recent.insert((group, entry.index), (entry.term, reply.clone()));
        for (_, term, _, tag) in here {
            let outcome =
                if term == entry.term { Outcome::Reply(reply.clone()) } else { Outcome::NotDone };
            self.finish(node, tag, outcome)?;
        }
        Ok(())
    }

    /// Drops the waiters of entries that a snapshot has replaced. Their replies are never produced
    /// here.
    pub(super) fn skipped(&mut self, node: usize, group: GroupId) {
        let up = self.nodes[node].up.as_mut().expect("the node is running");
        let applied = up.replicas[&group].applied;
        up.waiters.retain(|(of, _, index, _)| *of != group || applied < *index);
    }

    pub(super) fn finish(&mut self, node: usize, tag: Waiter, outcome: Outcome) -> Check {
        match tag {
            Waiter::Client(op) => return self.respond(op, outcome),
            Waiter::Remote { node: to, token } => {
                let reply = match outcome {
                    Outcome::Reply(reply) => Some(reply),
                    _ => None,
                };
                self.network.send(self.now, node, to, Wire::CallReply { token, reply });
            }
            Waiter::DeadLetter { group, term, settle } => {
                use messaging::queue::QueueReply;
                match outcome {
                    Outcome::Reply(Reply::Queue(QueueReply::Sent(_))) => {
                        self.propose_later(
                            node,
                            group,
                            term,
                            settle,
                            Waiter::DeadLettersSettled(group),
                        );
                    }
                    _ => self.end_dead_lettering(node, group),
                }
            }
            Waiter::DeadLettersSettled(group) => self.end_dead_lettering(node, group),
            Waiter::Progress(group, term, report) => {
                if matches!(outcome, Outcome::Reply(_)) {
                    return Ok(());
                }
                if self.led(node, group) == Some(term) {
                    self.counts.deposed_responses += 1;
                }
                if self.bug != Bug::ReportsOnce
                    && let Some(replica) = self.replica(node, group)
                {
                    replica.machine.report_again(&report);
                }
            }
            Waiter::Ignore => (),
        }
        Ok(())
    }

    fn end_dead_lettering(&mut self, node: usize, group: GroupId) {
        if let Some(led) = self.replica(node, group).and_then(|replica| replica.led.as_mut()) {
            led.busy_until = 0;
        }
    }
}
