//! One connection. It runs its commands in order and in batches, so that a pipeline shares a log entry.
//!
//! [`chassis::wire`] moves the bytes, and applies the timeouts, the memory budget and the drain.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::auth::Role;
use bytes::Bytes;
use chassis::Caller;
use chassis::connections::Listing;
use chassis::rate_limit::Pause;
use chassis::wire::{self, CloseReason, Input, Reply};
use futures_util::StreamExt as _;
use futures_util::stream::{SelectAll, select_all};
use redis::{
    Access, Batch, ConnectedClient, Error, Kind, Member, Node, Output, PubSubUpdate, Session,
    Statistics, Topology, Unblock, Violation,
};
use tokio::sync::oneshot;
use tokio_stream::wrappers::WatchStream;

use super::Server;
use super::blocking::{BlockingCommand, Next, Worker, waiter_bytes};
use super::blocking_read::{BlockingRead, PendingRead};
use super::clients::ClientEntry;
use super::read_promise::ReadPromise;
use super::subscriber::Subscriber;
use super::throttle::Throttle;
use super::topology::LocalEndpoint;
use super::trace::{self, Tracer};
use super::usage::{UsageCache, runs};
use crate::config;

/// The identity of a connection's client.
struct Client {
    server: Arc<Server>,
    entry: Arc<ClientEntry>,
    address: SocketAddr,
    endpoint: LocalEndpoint,
    promise: ReadPromise,
    caller: Caller,
    throttle: Throttle,
    tracer: Tracer,
}

fn access(caller: &Caller) -> Access {
    let access = Access::new(caller.has(Role::Read), caller.has(Role::Write), caller.prefixes())
        .with_identity(caller.name(), caller.may_all(Role::Admin).is_ok());
    if caller.reads_passively() { access.with_passive_reads() } else { access }
}

impl Client {
    /// Counts the connection as open until the client is dropped.
    fn new(server: Arc<Server>, listener: Option<Arc<str>>, accepted: &wire::Client) -> Self {
        server.metrics.connections.inc();
        let caller = Caller::default();
        let mut throttle = Throttle::default();
        throttle.limiter = server.rate_limits.of_client(&caller, accepted.common_name.as_deref());
        Self {
            tracer: Tracer::new(&server.replica.shared.node, accepted),
            entry: server.clients.add(accepted, server.replica.shared.clock.now()),
            server,
            address: accepted.address,
            endpoint: LocalEndpoint { listener, ip: accepted.local_address.ip().to_canonical() },
            promise: ReadPromise::default(),
            caller,
            throttle,
        }
    }
}

impl Node for Client {
    /// As over HTTP, a node without authentication ignores the token.
    fn authenticate(&mut self, token: &[u8]) -> Result<Access, Error> {
        if let Some(tokens) = &self.server.tokens {
            let token = String::from_utf8_lossy(token);
            let verified = tokens.verify(token.trim(), Some(self.address.ip()));
            self.caller = verified.map_err(|problem| {
                Error::new(format_args!("WRONGPASS {}", problem.details().detail))
            })?;
            self.throttle.limiter = self.server.rate_limits.of_client(&self.caller, None);
            self.entry.set_user(&self.caller);
        }
        Ok(access(&self.caller))
    }

    /// The connection still closes when the former token is revoked.
    fn deauthenticate(&mut self) {
        self.entry.set_user(&Caller::default());
    }

    fn topology(&self) -> Topology {
        let topology = self.server.topology(&self.endpoint);
        if topology.primary.as_ref() == Some(&topology.node) {
            self.promise.observe(config::Role::Primary);
        }
        topology
    }

    fn shared(&self) -> Option<&redis::Shared> {
        Some(&self.server.shared)
    }

    fn unix_ms(&self) -> u64 {
        self.server.replica.shared.clock.unix_ms()
    }

    fn statistics(&self) -> Statistics {
        let mut statistics = self.server.statistics(&self.caller);
        statistics.port = Some(self.entry.local_address.port());
        statistics
    }

    fn own_client(&self) -> Option<ConnectedClient> {
        Some(self.server.describe_client(&self.entry))
    }

    fn clients(&self) -> Vec<ConnectedClient> {
        self.server.visible_clients(&self.caller)
    }

    fn disconnect(&mut self, clients: &[ConnectedClient]) -> Result<(), Error> {
        self.server.disconnect(clients, &self.caller)
    }

    fn start_failover(&mut self) -> Result<(), Error> {
        self.server.start_failover(&self.caller, &self.topology())
    }

    fn unblock(&mut self, id: u64, reason: Unblock) -> Result<bool, Error> {
        self.server.blocked.unblock(id, reason, &self.caller)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.server.clients.remove(self.entry.id);
        self.server.metrics.connections.dec();
    }
}

/// The commands of a batch that have no reply yet.
pub(super) struct PendingCommands {
    batch: Arc<Batch>,
    /// The index of the first one in the batch.
    from: usize,
}

/// The next work of a connection.
pub(super) enum Request {
    Commands(PendingCommands),
    /// The input stays unparsed until an election has ended, or until this time.
    AwaitElection(tokio::time::Instant),
}

pub(super) struct Connection {
    client: Client,
    session: Session,
    /// The session has been authenticated. After `RESET`, the client has no login timeout.
    has_logged_in: bool,
    subscriber: Subscriber,
    /// The rest of a batch whose replies were too large to be produced together, or a blocking command.
    unfinished: Option<PendingCommands>,
    /// The blocking command that waits, or whose wait has just ended.
    blocked: Option<Arc<BlockingCommand>>,
    /// Like `blocked`, for a read.
    blocked_read: Option<PendingRead>,
    /// The node has been the primary at some time since the client connected.
    was_primary: bool,
    /// A command has failed because this node is no longer the primary, or is a stalled replica.
    must_reconnect: bool,
    /// The last primary that the client knows of.
    primary: Option<Member>,
    /// A stream stays registered between two requests, whereas registering again is costly. `SelectAll`
    /// polls it only after its wakeup, which saves a lock that all connections share.
    primary_changes: SelectAll<WatchStream<Option<Member>>>,
    listing: Listing,
    /// The client's name in `listing`, which takes a lock to set.
    listed_name: Option<Bytes>,
    usage: UsageCache,
}

impl Connection {
    /// `listener` is the name of the listener that has accepted the client, or `None` for the default one.
    pub(super) fn new(
        server: &Arc<Server>,
        listener: Option<Arc<str>>,
        accepted: &mut wire::Client,
    ) -> Self {
        let client = Client::new(Arc::clone(server), listener, accepted);
        // The subscription comes first, so that no change after the reads below is missed.
        let primary_changes = select_all([WatchStream::from_changes(server.primary.subscribe())]);
        let view = server.replica.view();
        client.promise.observe(view.role);
        let anonymous_access = server.tokens.is_none().then(|| access(&client.caller));
        Self {
            has_logged_in: anonymous_access.is_some(),
            subscriber: Subscriber::new(Arc::clone(server), client.entry.id, accepted),
            session: Session::new(client.entry.id, anonymous_access),
            unfinished: None,
            blocked: None,
            blocked_read: None,
            was_primary: server.is_primary(&view),
            must_reconnect: false,
            primary: server.topology(&client.endpoint).primary_member().cloned(),
            primary_changes,
            listing: accepted.listing.clone(),
            listed_name: None,
            usage: UsageCache::default(),
            client,
        }
    }

    /// Parses the commands that can run together, and charges them to the rate limit.
    fn next_batch(&mut self, input: &mut Input) -> Option<Batch> {
        let input = input.buffer();
        let max_commands = self.client.throttle.max_commands();
        let len_before = input.len();
        let batch = self.session.next_batch_of(max_commands, input, &mut self.client);
        let input_bytes = len_before - input.len();
        self.client.throttle.count_input(input_bytes);
        if input_bytes > 0 {
            self.client.server.usage.input_bytes.fetch_add(input_bytes as u64, Relaxed);
        }
        let batch = batch?;
        if let Some(summary) = self.session.take_changed_summary() {
            self.client.entry.set_session(summary);
            self.list_name();
            self.has_logged_in |= self.session.is_authenticated();
        }
        if let Some(update) = batch.pubsub_update() {
            self.subscriber.unsubscribe(update);
        }
        self.client.throttle.charge_batch(&batch);
        for (name, calls) in runs(batch.names()) {
            let command = self.usage.command(&self.client.server.usage, name);
            command.calls.add(u64::from(calls));
            self.client.entry.set_last_command(command.number);
        }
        Some(batch)
    }

    /// Divides `duration` among `count` commands of `batch`, from the index `from` on.
    fn count_time(&mut self, batch: &Batch, from: usize, count: usize, duration: Duration) {
        let server = &self.client.server;
        let share = duration / count.max(1) as u32;
        for (name, calls) in runs(batch.names().skip(from).take(count)) {
            self.usage.command(&server.usage, name).add_time(share * calls);
        }
    }

    /// Records the `output` of `commands`, and keeps those that have no reply in it.
    fn reply(&mut self, commands: PendingCommands, mut output: Output) -> Reply {
        let PendingCommands { batch, from } = commands;
        let Client { server, promise, throttle, address, .. } = &mut self.client;
        let name = self.listed_name.as_deref().unwrap_or_default();
        output.log_slow_commands(&server.shared, *address, name);
        // The poll misses a short term as the primary, and spares the clients of Sentinel.
        if !output.errors.is_empty() && batch.kind() != Kind::Local {
            self.must_reconnect |= promise.is_broken_by(server.replica.view().role);
        }
        // A client queries Sentinel again only for a new connection.
        if !output.errors.is_empty() && (batch.kind() != Kind::Local || batch.uses_channels()) {
            self.must_reconnect |= server.is_stalled_replica();
        }
        for error in &output.errors {
            server.metrics.count_error(error);
        }
        throttle.charge_replies(output.replies.len());
        server.usage.output_bytes.fetch_add(output.replies.len() as u64, Relaxed);
        let next = from + output.count;
        if next < batch.names().len() {
            throttle.pause_for_replies();
            self.unfinished = Some(PendingCommands { batch, from: next });
        }
        Reply::bytes(output.replies)
    }

    /// Completes a command that has changed the subscriptions or `notify-keyspace-events`.
    async fn update_pubsub(&mut self, batch: &Arc<Batch>, update: &PubSubUpdate) -> Reply {
        let span = self.client.tracer.start(batch, 0);
        let result = match update.event_flags() {
            Some(flags) => self.client.server.set_event_flags(flags).await,
            None => self.subscriber.subscribe(update, &self.listing).await,
        };
        let result = result.map(|()| batch.answer(0, &redis::Reply::Null));
        trace::finish(span, &result);
        let commands = PendingCommands { batch: Arc::clone(batch), from: 0 };
        match result {
            Ok(output) => self.reply(commands, output),
            Err(error) if update.event_flags().is_some() => self.reply(commands, batch.fail(error)),
            // The session already has the subscriptions that the node has rejected.
            Err(error) => self.reply(commands, batch.fail(error)).then_close(CloseReason::Finished),
        }
    }

    /// Starts the wait of a blocking command. When it ends, the batch is handled again.
    fn block(&mut self, batch: Arc<Batch>, command: Arc<BlockingCommand>) -> Reply {
        self.unfinished = Some(PendingCommands { batch, from: 0 });
        self.blocked = Some(Arc::clone(&command));
        Reply::blocking(async move {
            command.wait().await;
            Reply::none()
        })
    }

    /// Continues a blocking command whose wait has ended.
    async fn resume(&mut self, batch: Arc<Batch>, command: Arc<BlockingCommand>) -> Reply {
        match command.finish(&self.client.tracer).await {
            Next::Reply(output) => self.reply(PendingCommands { batch, from: 0 }, output),
            Next::ReplyAndClose(output) => {
                let reply = self.reply(PendingCommands { batch, from: 0 }, output);
                reply.then_close(CloseReason::Finished)
            }
            Next::WaitAgain => self.block(batch, command),
            Next::Cancelled => Reply::close(CloseReason::Finished),
        }
    }

    /// Runs a blocking read, and starts its wait if it finds nothing. When that ends, the batch is handled
    /// again.
    async fn start_read(&mut self, batch: Arc<Batch>) -> Reply {
        let arrived_at = tokio::time::Instant::now();
        let Client { server, promise, tracer, .. } = &self.client;
        let mut output = server.poll(&batch, promise, tracer).await;
        let resumed = output.wait.as_ref().and_then(|wait| batch.resume(wait));
        let (Some(resumed), Some(wait)) = (resumed, output.wait.take()) else {
            return self.reply(PendingCommands { batch, from: 0 }, output);
        };
        let read = BlockingRead {
            server: Arc::clone(server),
            resumed: Arc::new(resumed),
            wait: wait.into(),
            worker: self.worker(),
            promise: promise.clone(),
            tracer: tracer.clone(),
            arrived_at,
        };
        let (sender, outcome) = oneshot::channel();
        self.blocked_read = Some(PendingRead { bytes: waiter_bytes(&batch), outcome });
        self.unfinished = Some(PendingCommands { batch, from: 0 });
        Reply::blocking(async move {
            // The receiver is gone only if the connection is.
            let _ = sender.send(read.run().await);
            Reply::none()
        })
    }

    /// Sends the reply of a read whose wait has ended.
    fn resume_read(&mut self, commands: PendingCommands, mut read: PendingRead) -> Reply {
        let Ok(outcome) = read.outcome.try_recv() else {
            return Reply::close(CloseReason::Finished);
        };
        let reply = self.reply(commands, outcome.output);
        if outcome.closes_connection { reply.then_close(CloseReason::Finished) } else { reply }
    }

    fn worker(&self) -> Worker {
        let Client { entry, caller, .. } = &self.client;
        Worker { id: entry.id, caller: caller.clone(), listing: self.listing.clone() }
    }

    /// Returns the reply of the blocking command of a connection that is closing, if it has one.
    async fn finish_blocked(&mut self, reason: CloseReason) -> Option<Reply> {
        let command = self.blocked.take()?;
        let output = match command.finish(&self.client.tracer).await {
            Next::Reply(output) | Next::ReplyAndClose(output) => output,
            Next::WaitAgain | Next::Cancelled if self.client.entry.is_killed() => return None,
            // While a command waits, only a change of role otherwise closes the connection with this reason.
            Next::WaitAgain | Next::Cancelled if reason == CloseReason::Finished => {
                command.fail(Error::read_only(), &self.client.tracer)
            }
            Next::WaitAgain | Next::Cancelled => return None,
        };
        for error in &output.errors {
            self.client.server.metrics.count_error(error);
        }
        Some(Reply::bytes(output.replies))
    }

    /// Copies the client's name to the list of connections if it has changed.
    fn list_name(&mut self) {
        if self.session.name() != self.listed_name.as_ref() {
            self.listed_name = self.session.name().cloned();
            self.listing.set_name(self.listed_name.as_deref().unwrap_or_default());
        }
    }

    /// Returns the reason to close the connection once every command that has arrived has its reply.
    fn close_reason(&self) -> Option<CloseReason> {
        if !self.session.is_closed() {
            return self.must_reconnect.then_some(CloseReason::Finished);
        }
        Some(match self.session.violation() {
            Some(Violation::TooLarge) => CloseReason::FrameTooLarge,
            Some(_) => CloseReason::Malformed,
            None => CloseReason::Finished,
        })
    }

    /// Announces a new primary to a Sentinel client. Any other client is disconnected if this node is no
    /// longer the primary, because it notices that only by connecting again. So is a subscriber that may
    /// have missed messages.
    fn follow_primary(&mut self) -> Reply {
        let server = &self.client.server;
        let topology = server.topology(&self.client.endpoint);
        let mut announcement = Vec::new();
        if let Some(new) = topology.primary_member()
            && let Some(old) = self.primary.replace(new.clone())
            && old.name != new.name
        {
            self.session.announce_switch(&topology.group, &old, new, &mut announcement);
        }
        let reply = Reply::bytes(announcement);
        let is_primary = server.is_primary(&server.replica.view());
        self.was_primary |= is_primary;
        let may_stay = is_primary || !self.was_primary || self.session.uses_sentinel();
        if !self.subscriber.is_interrupted() && may_stay {
            return reply;
        }
        reply.then_close(CloseReason::Finished)
    }
}

/// As in Redis, an idle connection stays open. TCP keepalive detects a client that has vanished.
impl wire::Protocol for Connection {
    type Request = Request;

    fn caller(&self) -> Option<&Caller> {
        self.has_logged_in.then_some(&self.client.caller)
    }

    fn decode(&mut self, input: &mut Input) -> Result<Option<Request>, CloseReason> {
        if self.client.entry.is_killed() {
            return Err(CloseReason::Finished);
        }
        if let Some(commands) = self.unfinished.take() {
            return Ok(Some(Request::Commands(commands)));
        }
        if !input.buffer().is_empty()
            && let Some(deadline) = self.client.server.election_deadline()
        {
            return Ok(Some(Request::AwaitElection(deadline)));
        }
        if let Some(batch) = self.next_batch(input) {
            let commands = PendingCommands { batch: Arc::new(batch), from: 0 };
            return Ok(Some(Request::Commands(commands)));
        }
        self.close_reason().map_or(Ok(None), Err)
    }

    async fn handle(&mut self, request: Request) -> Reply {
        let PendingCommands { batch, from } = match request {
            Request::Commands(commands) => commands,
            Request::AwaitElection(deadline) => {
                Box::pin(self.client.server.wait_for_election(deadline)).await;
                return Reply::none();
            }
        };
        if let Some(command) = self.blocked.take() {
            return Box::pin(self.resume(batch, command)).await;
        }
        if let Some(read) = self.blocked_read.take() {
            return self.resume_read(PendingCommands { batch, from }, read);
        }
        let Client { server, entry, promise, tracer, .. } = &self.client;
        let started = server.replica.shared.clock.now();
        entry.set_active(started);
        if let Some(update) = batch.pubsub_update() {
            return Box::pin(self.update_pubsub(&batch, update)).await;
        }
        if batch.kind() == Kind::Blocking && server.observe_role(promise) {
            let command =
                BlockingCommand::new(Arc::clone(server), Arc::clone(&batch), self.worker());
            return self.block(batch, Arc::new(command));
        }
        if batch.kind() == Kind::BlockingRead {
            return Box::pin(self.start_read(batch)).await;
        }
        let (output, duration) = server.execute(&batch, from, promise, tracer, started).await;
        self.count_time(&batch, from, output.count, duration);
        self.reply(PendingCommands { batch, from }, output)
    }

    async fn next_event(&mut self) -> Reply {
        // The stream does not end, because the connection keeps the server and its sender alive.
        self.primary_changes.next().await;
        if self.client.entry.is_killed() {
            return Reply::close(CloseReason::Finished);
        }
        self.follow_primary()
    }

    fn pause(&mut self) -> Option<Pause> {
        self.client.throttle.active_pause().cloned()
    }

    fn is_receiving(&self) -> bool {
        self.session.is_receiving()
    }

    fn retained_bytes(&self) -> usize {
        let read_bytes = self.blocked_read.as_ref().map_or(0, |read| read.bytes);
        self.session.bytes() + read_bytes + self.blocked.as_ref().map_or(0, |command| command.bytes)
    }

    async fn close(&mut self, reason: CloseReason) -> Reply {
        if reason == CloseReason::SlowReader {
            self.subscriber.count_slow_reader();
        }
        if let Some(reply) = Box::pin(self.finish_blocked(reason)).await {
            return reply;
        }
        if reason != CloseReason::MemoryBudget {
            return Reply::none();
        }
        let error = Error::out_of_memory();
        self.client.server.metrics.count_error(&error);
        let mut encoded = Vec::new();
        redis::Reply::Error(error).encode(redis::Protocol::Resp2, &mut encoded);
        Reply::bytes(encoded)
    }
}
