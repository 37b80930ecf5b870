//! The driver in the primary role: evaluates and appends writes, and admits replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::command::{Change, Command, Record};
use replication::handshake::{Hello, Local, Refusal as JoinRefusal};
use replication::slots::{self, GroupTag, Slot};
use replication::{AckLevel, Entry, Index, IoToken, MemberId, Position, Refused, Ticket};
use storage::SubmitError;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::appended::Appended;
use super::input::Retries;
use super::{Core, Driver, JoinContext, Proposal, Result, StreamSession};
use crate::log::annotation::Annotation;
use crate::log::{self, parts};
use crate::store::engine::DecodedEntry;
use crate::store::idempotency::{self, RecordedOutcome};
use crate::view::{RoleState, position_at};
use crate::write::{
    AcceptedWrite, AckOutcome, Action, Effects, IdempotentRequest, LogRejection, Outcome,
    Placement, ReplySender, Write, WriteError, WriteResponder,
};

/// Maximum number of writes that wait for their ack level. The core has the same limit for tickets.
const WAITING_WRITES_MAX: usize = 65_536;

/// An entry that the core has appended, and that is not in the tail yet.
pub(super) struct AppendedEntry {
    decoded: DecodedEntry,
    /// Its size in the log.
    bytes: usize,
}

#[derive(Default)]
pub(super) struct PrimaryState {
    /// The other voters and the learners, by name.
    pub(super) replicas: BTreeMap<String, MemberId>,
    /// Bytes appended to the core since the last WAL write.
    pub(super) unlogged_bytes: usize,
    /// The entries since the last WAL write that a full disk accepts: those that shrink the store, and
    /// member lists.
    pub(super) shrinking: Vec<Position>,
    tickets: u64,
    waiting: BTreeMap<Ticket, Vec<ReplySender>>,
    /// The number of writes in `waiting`.
    waiting_writes: usize,
    /// The newest entry whose client waits for replicas.
    pub(super) awaited_index: Index,
    /// Write results to send after the next view is published.
    pending_replies: Vec<(Vec<ReplySender>, AckOutcome)>,
    /// The no-op entry that the barriers of this turn share.
    pub(super) barrier: Option<Position>,
    /// Leadership checks requested in this iteration. They share a ticket.
    pub(super) pending_checks: Vec<oneshot::Sender<()>>,
    readers: BTreeMap<Ticket, Vec<oneshot::Sender<()>>>,
    /// Confirmed leadership checks to reply to after the next view is published.
    confirmed_checks: Vec<oneshot::Sender<()>>,
    /// The replication streams, with the oldest entry that each still needs.
    pub(super) streams: BTreeMap<MemberId, Stream>,
}

pub(super) struct Stream {
    session: u64,
    pub(super) needs: Index,
    pub(super) end: CancellationToken,
}

impl PrimaryState {
    /// Forgets the entries of a turn that has been submitted or rejected.
    pub(super) fn start_turn(&mut self) {
        self.unlogged_bytes = 0;
        self.shrinking.clear();
        self.barrier = None;
    }

    /// Returns a new ticket, whose outcome goes to all of `replies`.
    pub(super) fn ticket(&mut self, replies: Vec<ReplySender>) -> Ticket {
        self.tickets += 1;
        self.waiting_writes += replies.len();
        self.waiting.insert(Ticket(self.tickets), replies);
        Ticket(self.tickets)
    }

    pub(super) const fn is_overloaded(&self) -> bool {
        self.waiting_writes >= WAITING_WRITES_MAX
    }

    pub(super) fn on_lost(&mut self, ticket: Ticket) {
        self.readers.remove(&ticket);
        self.queue_reply(ticket, AckOutcome::Lost);
    }

    pub(super) fn on_confirmed(&mut self, ticket: Ticket) {
        self.confirmed_checks.extend(self.readers.remove(&ticket).into_iter().flatten());
    }

    pub(super) fn queue_reply(&mut self, ticket: Ticket, acked: AckOutcome) {
        if let Some(replies) = self.waiting.remove(&ticket) {
            self.waiting_writes -= replies.len();
            self.pending_replies.push((replies, acked));
        }
    }

    /// Must run after the view is published, so that a client can read its own write.
    pub(super) fn send_replies(&mut self) {
        for (replies, acked) in self.pending_replies.drain(..) {
            for reply in replies {
                // A request that timed out has already reported an unknown outcome.
                let _ = reply.send(Ok(acked));
            }
        }
        for reader in self.confirmed_checks.drain(..) {
            let _ = reader.send(());
        }
    }
}

impl Driver {
    /// Starts one round of leadership checks for all readers of this iteration.
    pub(super) fn start_leadership_check(&mut self) {
        let mut readers = std::mem::take(&mut self.as_primary.pending_checks);
        readers.retain(|reader| !reader.is_closed());
        let primary = self.core.primary().filter(|primary| primary.is_open());
        if let Some(primary) = primary.filter(|_| !readers.is_empty()) {
            self.as_primary.tickets += 1;
            let ticket = Ticket(self.as_primary.tickets);
            self.as_primary.readers.insert(ticket, readers);
            primary.confirm_leadership(ticket);
        }
    }

    /// Evaluates a proposal, appends its entry and registers it for its ack level.
    pub(super) fn propose(&mut self, proposal: Proposal, now_ms: u64) -> Result<()> {
        self.attempt(proposal, Retries::default(), now_ms)
    }

    fn attempt(&mut self, proposal: Proposal, retries: Retries, now_ms: u64) -> Result<()> {
        let (result, responder) = match proposal {
            Proposal::Retry(proposal, retries) => return self.attempt(*proposal, retries, now_ms),
            // The request was cancelled before it had any effect.
            Proposal::Write(_, responder) | Proposal::Slots(_, responder)
                if responder.reply.is_closed() =>
            {
                return Ok(());
            }
            Proposal::Write(write, responder) => {
                return self.propose_write(write, responder, retries, now_ms);
            }
            Proposal::Slots(command, responder) => (self.slot_command(*command), responder),
            Proposal::Blocking(write) => return self.propose_blocking(*write, retries, now_ms),
            Proposal::Evict(request) => {
                self.evict(request, now_ms);
                return Ok(());
            }
            Proposal::Pause(request) => {
                self.start_pause(request, now_ms);
                return Ok(());
            }
        };
        let result = match result {
            Ok(accepted) => Ok(accepted),
            Err(error) => Err(self.handle_corruption(error)?),
        };
        self.respond(result, AckLevel::Quorum, responder);
        Ok(())
    }

    /// Starts to replace the engine if `error` shows that it is corrupt. Returns the client's error.
    pub(super) fn handle_corruption(&mut self, error: WriteError) -> Result<WriteError> {
        match error {
            WriteError::Engine(error) if error.is_corruption() => {
                let target = Arc::clone(&self.engine);
                let is_replaced = self.replace_corrupt(&target)?;
                Ok(if is_replaced { WriteError::Quarantined } else { WriteError::Corrupt })
            }
            error => Ok(error),
        }
    }

    /// Sends the error of a write, or registers the write for its ack level.
    pub(super) fn respond(
        &mut self,
        result: Result<AcceptedWrite, WriteError>,
        level: AckLevel,
        responder: WriteResponder,
    ) {
        match result {
            Err(error) => {
                let _ = responder.reply.send(Err(error));
            }
            Ok(accepted) => {
                let index = accepted.position.index;
                let _ = responder.accepted.set(accepted);
                self.turn.add_write(responder.reply, level, index, self.logged.index());
            }
        }
    }

    pub(super) fn write(&mut self, write: Write, now_ms: u64) -> Result<AcceptedWrite, WriteError> {
        self.may_write()?;
        if write.placement() == Placement::OwnEntry {
            self.seal_shared_entry();
        }
        self.admit(write.slot)?;
        if let Some(request) = &write.request
            && let Some(first) = self.current(&request.key, now_ms)?
        {
            return self.replay_outcome(&write, request.fingerprint, &first);
        }
        let mut depends_on = Index::ZERO;
        for (at, (key, condition)) in write.compares.iter().enumerate() {
            let live = self.current(key, now_ms)?;
            self.read_time.record_read(live.as_ref());
            let version = live.map(|record| record.version);
            // A version from another group was committed before its slot moved here.
            let local = version.filter(|version| !slots::is_foreign(*version));
            depends_on = depends_on.max(local.unwrap_or_default().index);
            if !condition.holds(version) {
                // The failure reveals a version, which must be as durable as a write of this ack
                // level. A deletion has no version, so wait for the newest entry.
                let depends_on = version.map_or(self.core.head().index(), |_| depends_on);
                let position = match &write.request {
                    Some(request) => {
                        self.log_failed_condition(request, write.slot, at, version, now_ms)?
                    }
                    None => position_at(depends_on, self.core.epochs()),
                };
                let outcome = Outcome::Failed { key: key.clone(), version };
                return Ok(AcceptedWrite { position, outcome });
            }
        }
        self.execute(write, now_ms)
    }

    /// Returns the recorded outcome of a retried request.
    fn replay_outcome(
        &self,
        write: &Write,
        fingerprint: u128,
        first: &Record,
    ) -> Result<AcceptedWrite, WriteError> {
        let is_foreign = slots::is_foreign(first.version);
        let outcome = match RecordedOutcome::read(first, fingerprint) {
            RecordedOutcome::Mismatch => return Err(WriteError::IdempotencyMismatch),
            RecordedOutcome::Written(reply) if is_foreign => {
                Outcome::Moved { first: first.version, reply }
            }
            RecordedOutcome::Written(reply) => Outcome::Written { replayed: true, reply },
            RecordedOutcome::Rejected(idempotency::FailedCondition { condition, version }) => {
                let key = write.compares.get(condition).map(|(key, _)| key.clone());
                Outcome::Failed { key: key.unwrap_or_default(), version }
            }
        };
        let position = if is_foreign { self.core.head().position } else { first.version };
        Ok(AcceptedWrite { position, outcome })
    }

    /// Logs a failed condition, so that a retry fails too even if the key changes.
    fn log_failed_condition(
        &mut self,
        request: &IdempotentRequest,
        slot: Option<Slot>,
        condition: usize,
        version: Option<Position>,
        now_ms: u64,
    ) -> Result<Position, WriteError> {
        // Tag the version, because the record may move to another group.
        let tag = self.slots.as_ref().map(|_| GroupTag::of(&self.config.replication.group));
        let version = version.map(|version| tag.map_or(version, |tag| tag.put(version)));
        let failure = idempotency::FailedCondition { condition, version };
        let value = idempotency::encode_failure(request.fingerprint, slot, failure);
        self.append_changes(vec![self.idempotency_record(request, value, now_ms)])
    }

    pub(super) fn may_write(&mut self) -> Result<(), WriteError> {
        let bytes = self.tail.memory_bytes();
        let max = self.config.store.max_tail_bytes;
        if self.roles.is_switching_over() {
            return Err(WriteError::SwitchingOver);
        }
        let primary = self.core.primary().ok_or(WriteError::NoPrimary)?;
        if let Some(by) = primary.fenced_by() {
            return Err(WriteError::Fenced { by });
        }
        if !primary.is_open() {
            return Err(WriteError::NotOpen);
        }
        if self.effective_quarantine().is_some() {
            return Err(WriteError::Quarantined);
        }
        if self.is_unrecoverable {
            return Err(WriteError::Corrupt);
        }
        if self.pause.is_active() {
            return Err(WriteError::Overloaded);
        }
        if bytes >= max {
            return Err(WriteError::TailFull { bytes });
        }
        Ok(())
    }

    /// Computes and appends the changes of a write whose conditions hold.
    fn execute(&mut self, write: Write, now_ms: u64) -> Result<AcceptedWrite, WriteError> {
        let placement = write.placement();
        let mut effects = match write.action {
            Action::Apply(changes) => Effects { changes, ..Effects::default() },
            Action::Delete(changes, step) => {
                Effects { changes, deletion_step: Some(step), ..Effects::default() }
            }
            Action::Run(procedure) => {
                let mut state = Appended::new(self, now_ms);
                let effects = procedure.run(&mut state, now_ms)?;
                if state.has_steps {
                    let outcome = Outcome::Written { replayed: false, reply: effects.reply };
                    return Ok(AcceptedWrite { position: self.newest_position(), outcome });
                }
                self.find_misses_of_waiters(&effects.changes, now_ms)?;
                effects
            }
        };
        self.check_size_limit(&effects)?;
        if let Some(request) = &write.request {
            let value = idempotency::encode_result(request.fingerprint, write.slot, &effects.reply);
            effects.changes.push(self.idempotency_record(request, value, now_ms));
        }
        self.append_effects(effects, placement)
    }

    /// Appends the changes of a write, if it has any.
    pub(super) fn append_effects(
        &mut self,
        mut effects: Effects,
        placement: Placement,
    ) -> Result<AcceptedWrite, WriteError> {
        let messages = self.take_messages(&mut effects)?;
        let Effects { changes, reply, deletion_step, .. } = effects;
        let extended_expiry_ms = self.read_time.take_extended_expiry(&changes);
        if changes.is_empty() {
            // The reply may depend on any appended entry.
            let position = self.newest_position();
            self.messages.push(position.index, messages);
            return Ok(AcceptedWrite { position, outcome: Outcome::Unchanged { reply } });
        }
        let position = match (self.deletion_by(&changes, deletion_step), placement) {
            (Some(deletion), _) => self.append_deletion(changes, deletion)?,
            (None, Placement::OwnEntry) => self.append_changes(changes)?,
            (None, Placement::SharedEntry) => self.append_shared(changes)?,
        };
        if let Some(expiry_ms) = extended_expiry_ms {
            self.delay_expiry(expiry_ms);
        }
        self.messages.push(position.index, messages);
        Ok(AcceptedWrite { position, outcome: Outcome::Written { replayed: false, reply } })
    }

    /// Builds the put that stores a request's outcome for the idempotency window.
    fn idempotency_record(&self, request: &IdempotentRequest, value: Bytes, now_ms: u64) -> Change {
        let window_ms = self.config.store.idempotency_window_seconds * 1000;
        let key = request.key.clone();
        let expires_at_ms = Some(now_ms + window_ms);
        Change::Put { key, value, content_type: None, expires_at_ms }
    }

    pub(super) fn append_changes(&mut self, changes: Vec<Change>) -> Result<Position, WriteError> {
        let command = Command::Write { changes };
        if self.disk.is_low() && !command.is_freeing() {
            return self.append_if_shrinking(command);
        }
        self.append_command(command).map_err(write_error)
    }

    /// Appends a no-op entry to wait on, or reuses the one of this turn.
    pub(super) fn barrier(&mut self) -> Result<AcceptedWrite, WriteError> {
        self.may_write()?;
        let position = match self.as_primary.barrier {
            Some(position) => position,
            None => self.append_command(Command::Begin).map_err(write_error)?,
        };
        self.as_primary.barrier = Some(position);
        Ok(AcceptedWrite { position, outcome: Outcome::WRITTEN })
    }

    /// Appends a command to the core. It reaches the WAL at the end of this turn.
    pub(super) fn append_command(&mut self, command: Command) -> Result<Position, Refused> {
        self.seal_shared_entry();
        let entry = self.append_to_core(command)?;
        let position = entry.decoded.head.position;
        for (key, record) in &entry.decoded.mutations {
            self.on_change(key, record.is_some());
        }
        self.push_appended(entry);
        Ok(position)
    }

    /// Notifies the clients that watch `key` or wait for it.
    pub(super) fn on_change(&mut self, key: &Bytes, is_put: bool) {
        if is_put {
            self.put_counters.count(key);
        }
        if !self.waiters.is_empty() {
            self.waiters.wake(key);
        }
    }

    /// The caller must pass the result to [`Self::push_appended`].
    pub(super) fn append_to_core(
        &mut self,
        mut command: Command,
    ) -> Result<AppendedEntry, Refused> {
        if self.as_primary.is_overloaded() {
            return Err(Refused::Full);
        }
        let annotation =
            Annotation { unix_ms: self.clock.unix_ms(), deletion: self.turn.deletion.take() };
        let mut encoded = self.encode_command(&mut command, &annotation);
        let Some(primary) = self.core.primary() else { return Err(Refused::Full) };
        if self.turn.may_span_entries && encoded.len() > parts::SPLIT_ABOVE_BYTES {
            let mut payloads = parts::split(&encoded, annotation);
            encoded = payloads.pop().expect("a large command has parts");
            // The core refuses either the first part or none.
            for payload in payloads {
                let index = primary.append(payload.clone())?.index;
                let no_op =
                    DecodedEntry { head: primary.head(), mutations: Vec::new(), check: None };
                self.tail.parts.record(index, &payload);
                self.tail.push(no_op, payload.len());
                self.as_primary.unlogged_bytes += payload.len();
            }
        }
        let bytes = encoded.len();
        let position = primary.append(encoded)?;
        let decoded = DecodedEntry {
            head: primary.head(),
            mutations: command.mutations(position),
            check: None,
        };
        Ok(AppendedEntry { decoded, bytes })
    }

    pub(super) fn push_appended(&mut self, entry: AppendedEntry) {
        let AppendedEntry { decoded, bytes } = entry;
        if let Some(slots) = &mut self.slots {
            slots.record(&decoded);
        }
        self.record_members(&decoded);
        self.mark_elements_of(&decoded);
        self.push_to_tail(decoded, bytes);
        self.as_primary.unlogged_bytes += bytes;
    }

    /// Submits entries to the WAL. If it has no capacity, their writes fail and the node continues.
    pub(super) fn append(&mut self, token: IoToken, entries: &[Entry]) -> Result<()> {
        let wal = self.log.wal();
        let submitted = match wal.submit(vec![log::append(entries)]) {
            Err(SubmitError::DiskFull)
                if entries.iter().all(|entry| self.may_use_log_reserve(entry)) =>
            {
                wal.submit_freeing(vec![log::append(entries)])
            }
            submitted => submitted,
        };
        let failure = match submitted {
            Ok(wal_token) => {
                self.on_appended(wal_token, token, entries);
                return Ok(());
            }
            // No single write is too large, so each of them fits when its client retries.
            Err(SubmitError::QueueFull | SubmitError::TooLarge { .. }) => LogRejection::QueueFull,
            Err(SubmitError::DiskFull) => LogRejection::DiskFull,
            Err(error) => return Err(error.into()),
        };
        self.reject_unlogged(failure);
        Ok(())
    }

    /// Removes the entries that the WAL has not accepted, and fails their writes.
    pub(super) fn reject_unlogged(&mut self, failure: LogRejection) {
        let logged = self.logged;
        let Some(primary) = self.core.primary() else { return };
        for ticket in primary.roll_back(logged) {
            self.as_primary.queue_reply(ticket, AckOutcome::Rejected(failure));
        }
        self.truncate_tail(logged.index());
        // The rejected entries may have removed elements, which are now back.
        self.waiters.wake_all();
    }

    pub(super) fn join(&mut self, hello: &Hello) -> Result<JoinContext, JoinRefusal> {
        let group = self.config.replication.group.clone();
        let applied = self.engine.applied();
        if !self.core.is_primary() {
            return Err(JoinRefusal::NotPrimary);
        }
        if hello.group != group {
            return Err(JoinRefusal::OtherGroup { group });
        }
        let Some(&member) = self.as_primary.replicas.get(&hello.member) else {
            return Err(JoinRefusal::UnknownMember { member: hello.member.clone() });
        };
        let first = self.tail.head_at(Index(1)).map(|head| head.hash);
        let history = applied.history.or(first);
        // The epochs of another history are unrelated to this one, so they must not fence it.
        if hello.commit != Index::ZERO && hello.birth.is_some() && hello.birth != history {
            return Err(JoinRefusal::ForeignHistory);
        }
        if hello.epoch > self.core.epoch() {
            self.withdraw_turn(LogRejection::NotPrimary);
        }
        let primary = self.core.primary().ok_or(JoinRefusal::NotPrimary)?;
        primary.observe(hello.epoch);
        if !primary.is_open() || primary.fenced_by().is_some() {
            return Err(JoinRefusal::NotPrimary);
        }
        Ok(JoinContext {
            member,
            local: Local {
                group,
                epoch: primary.epoch(),
                birth: history,
                // Not the core's head: the WAL may still reject the entries after this one.
                head: self.logged,
                base: self.log.base(applied.head),
            },
            applied: applied.head,
            engine: Arc::clone(&self.engine),
        })
    }

    pub(super) fn handle_stream(
        &mut self,
        member: MemberId,
        from: Index,
        reply: oneshot::Sender<StreamSession>,
    ) {
        // The member may have been removed during its handshake.
        if !self.as_primary.replicas.values().any(|listed| *listed == member) {
            return;
        }
        let Some(primary) = self.core.primary() else { return };
        let session = primary.connected(member);
        let end = CancellationToken::new();
        let stream = Stream { session, needs: from, end: end.clone() };
        if let Some(former) = self.as_primary.streams.insert(member, stream) {
            former.end.cancel();
        }
        let _ = reply.send(StreamSession { number: session, end });
    }

    pub(super) fn handle_report(
        &mut self,
        member: MemberId,
        session: u64,
        confirmed: Confirmed,
        applied: Index,
    ) {
        let Some(primary) = self.core.primary() else { return };
        let plausible = primary.report(member, session, confirmed, applied);
        let stream = self.as_primary.streams.get_mut(&member);
        let Some(stream) = stream.filter(|stream| stream.session == session) else { return };
        if plausible {
            stream.needs = stream.needs.max(confirmed.received);
        } else {
            tracing::warn!(
                %confirmed.durable,
                "disconnecting a replica that acknowledged entries beyond the end of the log"
            );
            stream.end.cancel();
        }
    }

    pub(super) fn handle_stream_ended(&mut self, member: MemberId, session: u64) {
        let Some(primary) = self.core.primary() else { return };
        primary.disconnected(member, session);
        if self.as_primary.streams.get(&member).is_some_and(|stream| stream.session == session)
            && let Some(stream) = self.as_primary.streams.remove(&member)
        {
            self.retain_backlog(stream.needs);
        }
    }

    pub(super) fn role_state(&self) -> RoleState {
        match &self.core {
            Core::Primary(primary) => RoleState::Primary {
                open: primary.is_open(),
                fenced_by: primary.fenced_by(),
                check_round: primary.leadership_round(),
                awaited_index: self.as_primary.awaited_index,
                learners: primary.learners().collect(),
                replicas: Arc::new(
                    primary.replicas().map(|(id, progress)| (id, *progress)).collect(),
                ),
            },
            Core::Replica(replica) => self.as_replica.role_state(replica),
        }
    }
}

pub(super) const fn write_error(error: Refused) -> WriteError {
    match error {
        Refused::Fenced { by } => WriteError::Fenced { by },
        Refused::Full => WriteError::Overloaded,
    }
}
