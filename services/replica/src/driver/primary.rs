//! The owner's part as a primary: writes, and replicas that join.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::command::{Change, Command, Record};
use replication::handshake::{Hello, Local, Refusal as JoinRefusal};
use replication::slots::{self, Mark, Slot};
use replication::{AckLevel, Entry, Index, IoToken, MemberId, Position, Refused, Ticket};
use storage::SubmitError;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{Core, Driver, Failure, Joined, Placing, Session};
use crate::config::Config;
use crate::log;
use crate::store::idempotency::{self, First};
use crate::view::Side;
use crate::write::{Accepted, Acked, Outcome, Refusal, Request, Write, WriteError, latest};

/// What a primary keeps besides its core.
pub(super) struct Leading {
    /// The configured replicas, by their number.
    pub(super) replicas: Vec<Arc<str>>,
    /// Bytes appended since the log was last asked.
    pub(super) unlogged_bytes: usize,
    tickets: u64,
    waiting: BTreeMap<Ticket, oneshot::Sender<Result<Acked, WriteError>>>,
    /// The newest entry whose writer waits for replicas.
    wanted: Index,
    /// Who is told, once the view shows it.
    answers: Vec<(oneshot::Sender<Result<Acked, WriteError>>, Acked)>,
    /// The entry that questions of this turn wait for.
    pub(super) barrier: Option<Position>,
    /// Who wants to know whether this node leads, since this turn. They share a ticket.
    pub(super) asking: Vec<oneshot::Sender<()>>,
    readers: BTreeMap<Ticket, Vec<oneshot::Sender<()>>>,
    /// Readers who are told that it does, once the view shows what they may read.
    led: Vec<oneshot::Sender<()>>,
    /// Streams, and the oldest entry each still needs.
    pub(super) streams: BTreeMap<MemberId, Stream>,
}

pub(super) struct Stream {
    session: u64,
    pub(super) needs: Index,
    pub(super) end: CancellationToken,
}

impl Leading {
    pub(super) fn new(config: &Config, node: &str) -> Self {
        let others = config.replication.others(node);
        Self {
            replicas: others.into_iter().map(|member| member.name.into()).collect(),
            unlogged_bytes: 0,
            tickets: 0,
            waiting: BTreeMap::new(),
            wanted: Index::ZERO,
            answers: Vec::new(),
            barrier: None,
            asking: Vec::new(),
            readers: BTreeMap::new(),
            led: Vec::new(),
            streams: BTreeMap::new(),
        }
    }

    fn ticket(&mut self, writer: oneshot::Sender<Result<Acked, WriteError>>) -> Ticket {
        self.tickets += 1;
        self.waiting.insert(Ticket(self.tickets), writer);
        Ticket(self.tickets)
    }

    pub(super) fn answer(&mut self, ticket: Ticket, acked_by: u32) {
        self.tell(ticket, Acked::By(acked_by));
    }

    pub(super) fn lost(&mut self, ticket: Ticket) {
        self.readers.remove(&ticket);
        self.tell(ticket, Acked::Lost);
    }

    pub(super) fn leads(&mut self, ticket: Ticket) {
        self.led.extend(self.readers.remove(&ticket).into_iter().flatten());
    }

    fn tell(&mut self, ticket: Ticket, acked: Acked) {
        self.answers.extend(self.waiting.remove(&ticket).map(|writer| (writer, acked)));
    }

    /// After a view was published: whoever writes and then reads here finds what was written.
    pub(super) fn send_answers(&mut self) {
        for (writer, acked) in self.answers.drain(..) {
            // Whoever gave up waiting has been told that the outcome is unknown.
            let _ = writer.send(Ok(acked));
        }
        for reader in self.led.drain(..) {
            let _ = reader.send(());
        }
    }
}

impl Driver {
    /// Asks the replicas whether they still follow, for all who came in this turn.
    pub(super) fn ask_replicas(&mut self) {
        let mut readers = std::mem::take(&mut self.leading.asking);
        readers.retain(|reader| !reader.is_closed());
        let primary = self.core.primary().filter(|primary| primary.is_open());
        if let Some(primary) = primary.filter(|_| !readers.is_empty()) {
            self.leading.tickets += 1;
            let ticket = Ticket(self.leading.tickets);
            self.leading.readers.insert(ticket, readers);
            primary.ask(ticket);
        }
    }

    /// Gives a write, or an order about slots, its place in the log.
    pub(super) fn place(&mut self, placing: Placing, now_ms: u64) -> Result<(), Failure> {
        let (placed, level, writer) = match placing {
            // Nobody waits any more, and nothing has happened yet.
            Placing::Write(_, writer) | Placing::Slots(_, writer) if writer.reply.is_closed() => {
                return Ok(());
            }
            Placing::Write(write, writer) => {
                let level = write.ack;
                (self.write(write, now_ms), level, writer)
            }
            Placing::Slots(order, writer) => (self.order(*order), AckLevel::Quorum, writer),
        };
        match placed {
            Err(error) => {
                let error = match error {
                    WriteError::Engine(error) if error.is_damage() => {
                        let of = Arc::clone(&self.engine);
                        let is_replaced = self.replace_damaged(&of)?;
                        if is_replaced { WriteError::Doubtful } else { WriteError::Damaged }
                    }
                    error => error,
                };
                let _ = writer.reply.send(Err(error));
            }
            Ok(accepted) => {
                let index = accepted.position.index;
                let _ = writer.accepted.set(accepted);
                let ticket = self.leading.ticket(writer.reply);
                if level != AckLevel::Async {
                    self.leading.wanted = self.leading.wanted.max(index);
                }
                if let Some(primary) = self.core.primary() {
                    primary.wait(ticket, index, level);
                }
            }
        }
        Ok(())
    }

    fn write(&mut self, write: Write, now_ms: u64) -> Result<Accepted, WriteError> {
        self.may_write()?;
        self.admit(write.slot)?;
        if let Some(request) = &write.request
            && let Some(first) = self.current(&request.key, now_ms)?
        {
            return self.repeat(&write, request.fingerprint, &first);
        }
        let mut seen = Index::ZERO;
        for (at, (key, condition)) in write.compares.iter().enumerate() {
            let version = self.current(key, now_ms)?.map(|record| record.version);
            // What came from another group was committed before it was ours.
            seen = latest(seen, version.filter(|version| !slots::is_foreign(*version)));
            if !condition.holds(version) {
                // What the answer shows must be as safe as a write of this level. A removal has
                // no version: it is covered by the newest entry.
                let seen = version.map_or(self.core.head().index(), |_| seen);
                let position = match &write.request {
                    Some(request) => {
                        self.keep_refusal(request, write.slot, (at, version), now_ms)?
                    }
                    None => super::visible(seen, self.core.epochs()),
                };
                let outcome = Outcome::Failed { key: key.clone(), version };
                return Ok(Accepted { position, outcome });
            }
        }
        let position = self.append_write(write, now_ms)?;
        Ok(Accepted { position, outcome: Outcome::Written { replayed: false } })
    }

    /// Answers what `first` tells of the same request.
    fn repeat(&self, write: &Write, asked: u128, first: &Record) -> Result<Accepted, WriteError> {
        let is_foreign = slots::is_foreign(first.version);
        let outcome = match First::read(first, asked) {
            First::Other => return Err(WriteError::IdempotencyMismatch),
            First::Written if is_foreign => Outcome::Moved { first: first.version },
            First::Written => Outcome::Written { replayed: true },
            First::Refused(idempotency::Refusal { condition, version }) => {
                let key = write.compares.get(condition).map(|(key, _)| key.clone());
                Outcome::Failed { key: key.unwrap_or_default(), version }
            }
        };
        let position = if is_foreign { self.core.head().position } else { first.version };
        Ok(Accepted { position, outcome })
    }

    /// A repeat is refused, too, whatever becomes of the key meanwhile.
    fn keep_refusal(
        &mut self,
        request: &Request,
        slot: Option<Slot>,
        (condition, version): (usize, Option<Position>),
        now_ms: u64,
    ) -> Result<Position, WriteError> {
        // Another group may have to tell it one day.
        let mark = self.slots.as_ref().map(|_| Mark::of(&self.config.replication.group));
        let version = version.map(|version| mark.map_or(version, |mark| mark.put(version)));
        let refusal = idempotency::Refusal { condition, version };
        let value = idempotency::refused(request.fingerprint, slot, refusal);
        self.append_changes(vec![self.kept(request, value, now_ms)])
    }

    pub(super) fn may_write(&mut self) -> Result<(), WriteError> {
        let bytes = self.tail.bytes();
        let max = self.config.store.max_tail_bytes;
        if self.roles.is_handing_over() {
            return Err(WriteError::HandingOver);
        }
        let primary = self.core.primary().ok_or(WriteError::NoPrimary)?;
        if let Some(by) = primary.fenced_by() {
            return Err(WriteError::Fenced { by });
        }
        if !primary.is_open() {
            return Err(WriteError::NotOpen);
        }
        if self.doubt.is_some() {
            return Err(WriteError::Doubtful);
        }
        if self.is_stuck {
            return Err(WriteError::Damaged);
        }
        if bytes >= max {
            return Err(WriteError::TailFull { bytes });
        }
        Ok(())
    }

    /// What `key` holds after everything that was appended so far.
    fn current(&mut self, key: &[u8], now_ms: u64) -> Result<Option<Record>, WriteError> {
        let record = match self.tail.newest(key) {
            Some((_, record)) => record.cloned(),
            None => self.engine.get(key)?,
        };
        Ok(record.filter(|record| record.is_live(now_ms)))
    }

    fn append_write(&mut self, write: Write, now_ms: u64) -> Result<Position, WriteError> {
        let Write { mut changes, request, slot, .. } = write;
        let kept = |it: Request| self.kept(&it, slots::request(it.fingerprint, slot), now_ms);
        changes.extend(request.map(kept));
        self.append_changes(changes)
    }

    /// Keeps what became of a request as long as it may be repeated.
    fn kept(&self, request: &Request, value: Bytes, now_ms: u64) -> Change {
        let window_ms = self.config.store.idempotency_window_seconds * 1000;
        let (key, expires_at_ms) = (request.key.clone(), Some(now_ms + window_ms));
        Change::Put { key, value, content_type: None, expires_at_ms }
    }

    fn append_changes(&mut self, changes: Vec<Change>) -> Result<Position, WriteError> {
        let command = Command::Write { changes };
        if self.room.is_low() && !command.is_freeing() {
            return Err(WriteError::DiskFull);
        }
        self.append_command(command).map_err(refusal)
    }

    /// What waits for an entry that is appended after the question, in one turn, shares it.
    pub(super) fn barrier(&mut self) -> Result<Accepted, WriteError> {
        self.may_write()?;
        let outcome = Outcome::Written { replayed: false };
        if let Some(position) = self.leading.barrier {
            return Ok(Accepted { position, outcome });
        }
        let position = self.append_command(Command::Begin).map_err(refusal)?;
        self.leading.barrier = Some(position);
        Ok(Accepted { position, outcome })
    }

    /// Appends a command of our own making. The log sees it at the end of this turn.
    pub(super) fn append_command(&mut self, command: Command) -> Result<Position, Refused> {
        let Some(primary) = self.core.primary() else { return Err(Refused::Full) };
        let encoded = command.encode();
        let bytes = encoded.len();
        let position = primary.append(encoded)?;
        let step = crate::store::engine::Step {
            head: primary.head(),
            mutations: command.mutations(position),
            check: None,
        };
        if let Some(slots) = &mut self.slots {
            slots.note(&step);
        }
        self.tail.push(step, bytes);
        self.leading.unlogged_bytes += bytes;
        Ok(position)
    }

    /// A primary's append: a log without room refuses the writers, not the process.
    pub(super) fn append(&mut self, token: IoToken, entries: &[Entry]) -> Result<(), Failure> {
        let wal = self.log.wal();
        let submitted = match wal.submit(vec![log::append(entries)]) {
            Err(SubmitError::DiskFull) if entries.iter().all(is_freeing) => {
                wal.submit_freeing(vec![log::append(entries)])
            }
            submitted => submitted,
        };
        let refusal = match submitted {
            Ok(theirs) => {
                self.appended((theirs, token), entries);
                return Ok(());
            }
            Err(SubmitError::QueueFull) => Refusal::QueueFull,
            Err(SubmitError::DiskFull) => Refusal::DiskFull,
            Err(error) => return Err(error.into()),
        };
        let logged = self.logged;
        let Some(primary) = self.core.primary() else { return Ok(()) };
        for ticket in primary.take_back(logged) {
            self.leading.tell(ticket, Acked::Refused(refusal));
        }
        self.forget_after(logged.index());
        Ok(())
    }

    /// A primary's first entry, without which there is no epoch and nobody is served: it waits for
    /// room, from the log's reserve if need be.
    pub(super) async fn begin(
        &mut self,
        token: IoToken,
        entries: &[Entry],
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        loop {
            match self.log.wal().submit_freeing(vec![log::append(entries)]) {
                Err(SubmitError::QueueFull | SubmitError::DiskFull) if !stop.is_cancelled() => {
                    self.wait_for_log().await?;
                }
                submitted => {
                    self.appended((submitted?, token), entries);
                    return Ok(());
                }
            }
        }
    }

    fn appended(&mut self, tokens: (storage::IoToken, IoToken), entries: &[Entry]) {
        self.tokens.push_back(tokens);
        self.note(entries);
        self.recent.push(entries);
    }

    pub(super) fn handle_join(
        &mut self,
        hello: &Hello,
        reply: oneshot::Sender<Result<Joined, JoinRefusal>>,
    ) {
        let _ = reply.send(self.join(hello));
    }

    fn join(&mut self, hello: &Hello) -> Result<Joined, JoinRefusal> {
        let group = self.config.replication.group.clone();
        let applied = self.engine.applied();
        let Core::Primary(primary) = &mut self.core else { return Err(JoinRefusal::NotPrimary) };
        if hello.group != group {
            return Err(JoinRefusal::OtherGroup { group });
        }
        let member = self.leading.replicas.iter().position(|name| **name == *hello.member);
        let Some(member) = member else {
            return Err(JoinRefusal::UnknownMember { member: hello.member.clone() });
        };
        let first = self.tail.head_at(Index(1)).map(|head| head.hash);
        let birth = applied.birth.or(first);
        // The epochs of another history say nothing about this one, so they must not fence it.
        if hello.commit != Index::ZERO && hello.birth.is_some() && hello.birth != birth {
            return Err(JoinRefusal::ForeignHistory);
        }
        primary.observe(hello.epoch);
        if !primary.is_open() || primary.fenced_by().is_some() {
            return Err(JoinRefusal::NotPrimary);
        }
        Ok(Joined {
            member: MemberId(member as u32),
            local: Local {
                group,
                epoch: primary.epoch(),
                birth,
                // Not the core's: the log may yet refuse what it has not taken.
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
        reply: oneshot::Sender<Session>,
    ) {
        let Some(primary) = self.core.primary() else { return };
        let session = primary.connected(member);
        let end = CancellationToken::new();
        let stream = Stream { session, needs: from, end: end.clone() };
        if let Some(former) = self.leading.streams.insert(member, stream) {
            former.end.cancel();
        }
        let _ = reply.send(Session { number: session, end });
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
        let stream = self.leading.streams.get_mut(&member);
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
        if self.leading.streams.get(&member).is_some_and(|stream| stream.session == session) {
            self.leading.streams.remove(&member);
        }
    }

    pub(super) fn side(&self) -> Side {
        match &self.core {
            Core::Primary(primary) => Side::Primary {
                open: primary.is_open(),
                fenced_by: primary.fenced_by(),
                question: primary.question(),
                wanted: self.leading.wanted,
                replicas: Arc::new(primary.replicas().map(|(id, it)| (id, *it)).collect()),
            },
            Core::Replica(replica) => self.following.side(replica),
        }
    }
}

/// What a writer is told when the core appends nothing.
pub(super) const fn refusal(refused: Refused) -> WriteError {
    match refused {
        Refused::Fenced { by } => WriteError::Fenced { by },
        Refused::Full => WriteError::Overloaded,
    }
}

/// Deletes go on when the disk is full.
fn is_freeing(entry: &Entry) -> bool {
    // A digest is tiny, and must not fail the deletes in its batch.
    let command = Command::decode(entry.position, &entry.command);
    command.is_ok_and(|command| command.is_freeing() || matches!(command, Command::Digest { .. }))
}
