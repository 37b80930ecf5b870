//! The loop of one connection: it handles the requests that have arrived, and then waits for anything
//! that allows it to continue.

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::either::Either;

use super::close::Closing;
use super::deadline::{Deadline, Stopwatch, Timer};
use super::input::Capacity;
use super::listener::{MemoryPolicy, Settings};
use super::output::Output;
use super::push::PushQueue;
use super::reader::Reader;
use super::reply::Next;
use super::signals::Signals;
use super::socket::{self, Socket};
use super::{Client, CloseReason, Protocol, Reply};
use crate::auth::Caller;
use crate::connection_table::Listing;
use crate::rate_limit::Pause;
use crate::raw_handler::StartTls;

/// The limit on both the input and the output of a client that has not logged in, which must not be
/// able to exhaust the memory budget.
const ANONYMOUS_BYTES: usize = 32 << 10;

/// Maximum unconsumed input of any connection.
const MAX_INPUT_BYTES: usize = 64 << 20;

/// The size of the input at which its requests are handled, although more may have arrived.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// Poll interval while the input waits for the memory budget.
const BUDGET_RETRY_DELAY: Duration = Duration::from_millis(20);

pub(super) struct Connection<P: Protocol> {
    protocol: P,
    /// A request that is decoded, and waits for the end of a pause.
    delayed_request: Option<P::Request>,
    reader: Reader,
    output: Output,
    pushes: Option<PushQueue>,
    /// The identity with which the client has last logged in.
    caller: Caller,
    signals: Signals,
    /// The handshake that the protocol has yet to start.
    pending_tls: Option<Arc<dyn StartTls>>,
    login_deadline: Option<Deadline>,
    timer: Timer,
    address: SocketAddr,
    listing: Listing,
    settings: Arc<Settings>,
}

/// The reason for which no further request can be handled now.
enum Obstacle {
    NeedsInput,
    /// Too many replies wait, or a blocking one does.
    Backpressure,
    Throttled(Pause),
}

/// The activity of the reading side during a wait.
enum ReadPlan {
    Read,
    RetryBudget,
    AwaitEnd(Pause),
    Nothing,
}

impl<P: Protocol> Connection<P> {
    pub(super) fn new(
        protocol: P,
        client: Client,
        socket: Socket,
        pending_tls: Option<Arc<dyn StartTls>>,
        settings: Arc<Settings>,
    ) -> Self {
        let (read_socket, write_socket) = tokio::io::split(socket);
        let timeout = settings.transfer_timeout;
        let caller = protocol.caller().cloned().unwrap_or_default();
        Self {
            protocol,
            delayed_request: None,
            reader: Reader::new(read_socket, client.budget.clone()),
            output: Output::new(write_socket, client.budget, timeout),
            pushes: client.pushes,
            signals: Signals::new(&settings.drain, &caller),
            caller,
            pending_tls,
            login_deadline: Stopwatch::default().deadline(timeout, CloseReason::LoginTimeout),
            timer: Timer::default(),
            address: client.address,
            listing: client.listing,
            settings,
        }
    }

    /// Serves requests until the connection must close.
    pub(super) async fn serve(&mut self) -> Result<Infallible, CloseReason> {
        let greeting = self.protocol.greeting();
        self.output.push_reply(greeting.content);
        self.take_step(greeting.next).await?;
        loop {
            let obstacle = self.handle_requests().await?;
            self.wait(obstacle).await?;
        }
    }

    pub(super) async fn close(self, reason: CloseReason) {
        let Self { mut protocol, reader, output, pushes, caller, address, settings, .. } = self;
        let mut closing = Closing { reason, reader, output, caller, address, settings };
        if reason == CloseReason::Draining {
            protocol.drain().await;
        }
        closing.finish_replies(pushes).await;
        let farewell = protocol.close(reason).await;
        drop(protocol);
        closing.finish(farewell).await;
    }

    /// Handles the requests that have arrived. Their replies are only collected, unless a request waits.
    async fn handle_requests(&mut self) -> Result<Obstacle, CloseReason> {
        loop {
            self.follow_login();
            // A long pipeline must not outlast its token or the drain.
            if self.caller.is_revoked() {
                return Err(CloseReason::Revoked);
            }
            if self.settings.drain.has_started.load(Relaxed) {
                return Err(CloseReason::Draining);
            }
            if !self.may_handle_request() {
                return Ok(Obstacle::Backpressure);
            }
            // Otherwise a client could avoid the handshake, and with it the check of its certificate.
            if self.pending_tls.is_some() && self.is_logged_in() {
                return Err(CloseReason::Tls);
            }
            let request = match self.delayed_request.take() {
                Some(request) => Some(request),
                None => self.protocol.decode(&mut self.reader.input)?,
            };
            if let Some(pause) = self.protocol.pause() {
                self.delayed_request = request;
                return Ok(Obstacle::Throttled(pause));
            }
            let Some(request) = request else { return Ok(Obstacle::NeedsInput) };
            self.reader.stop_waiting();
            self.collect_pushes()?;
            let reply = self.handle(request).await?;
            self.output.push_reply(reply.content);
            self.take_step(reply.next).await?;
            // Requests that never wait must not starve the other tasks of this thread.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Handles one request, and keeps sending earlier replies while it waits.
    async fn handle(&mut self, request: P::Request) -> Result<Reply, CloseReason> {
        let mut handling = pin!(self.protocol.handle(request));
        if self.output.queue.is_empty() && !self.output.writer.has_unsent() {
            return Ok(handling.await);
        }
        let reason = tokio::select! {
            biased;
            reply = &mut handling => return Ok(reply),
            reason = self.output.run(&self.caller) => reason,
        };
        // The request may have had effects, so it is not cancelled halfway.
        drop(handling.await);
        Err(reason)
    }

    async fn take_step(&mut self, next: Next) -> Result<(), CloseReason> {
        match next {
            Next::Continue => Ok(()),
            Next::StartTls => Box::pin(self.start_tls()).await,
            Next::Close(reason) => Err(reason),
        }
    }

    async fn start_tls(&mut self) -> Result<(), CloseReason> {
        // These bytes have arrived unprotected, and must not pass for bytes of the TLS session.
        let has_plaintext = self.is_receiving() || self.delayed_request.is_some();
        if has_plaintext {
            return Err(CloseReason::Tls);
        }
        let tls = self.pending_tls.take().ok_or(CloseReason::Tls)?;
        // Nothing is read from here on, so the handshake gets all further bytes.
        self.output.flush(&self.caller).await?;
        let Either::Left(stream) = self.replace_socket(socket::closed()) else {
            return Err(CloseReason::Tls);
        };
        // The handshake reports its own failure, with the cause.
        let secured = tls.start(stream, self.address).await.ok_or(CloseReason::ClientClosed)?;
        self.replace_socket(Either::Right(secured.stream));
        if let Some(name) = &secured.common_name {
            self.listing.set_user(name);
        }
        self.protocol.secured(secured.common_name);
        Ok(())
    }

    fn replace_socket(&mut self, socket: Socket) -> Socket {
        socket::replace(&mut self.reader.socket, &mut self.output.writer.socket, socket)
    }

    /// Sends replies, and waits for one thing that may remove `obstacle` or that needs a reaction.
    async fn wait(&mut self, obstacle: Obstacle) -> Result<(), CloseReason> {
        self.follow_login();
        self.collect_pushes()?;
        let was_full = !self.has_output_capacity();
        self.output.try_write()?;
        if let Some(pushes) = &self.pushes {
            pushes.record_output(self.output.writer.unsent_bytes());
        }
        if was_full && self.has_output_capacity() {
            // Requests or pushed messages may have waited for exactly this.
            return Ok(());
        }
        let plan = self.plan_read(&obstacle)?;
        let deadline = self.next_deadline(&obstacle, &plan)?;
        let batch_bytes = self.limit(self.settings.options.read_ahead_bytes.min(MAX_BATCH_BYTES));
        let retained = self.protocol.retained_bytes();
        let wants_event = self.has_output_capacity();

        let activity = async {
            // The order is random, so that a flood in one direction cannot starve the other.
            tokio::select! {
                reason = self.signals.next() => Err(reason),
                sent = self.output.advance(&self.caller) => sent.map(|()| Activity::Other),
                read = follow(plan, &mut self.reader, batch_bytes, retained) => read,
                event = self.protocol.next_event(), if wants_event => Ok(Activity::Event(event)),
                () = changed(self.pushes.as_ref()) => Ok(Activity::Other),
            }
        };
        let activity = tokio::select! {
            // After a stall of this process, the client's bytes may have arrived in time.
            biased;
            activity = activity => activity?,
            reason = self.timer.expired(deadline) => return Err(reason),
        };
        match activity {
            // Many clients send a whole pipeline before they read.
            Activity::Input => self.output.writer.record_progress(),
            Activity::Event(reply) => {
                self.output.push_event(reply.content);
                self.take_step(reply.next).await?;
            }
            Activity::Other => (),
        }
        Ok(())
    }

    /// Decides whether to read, and prepares the input buffer for it.
    fn plan_read(&mut self, obstacle: &Obstacle) -> Result<ReadPlan, CloseReason> {
        let retained = self.protocol.retained_bytes();
        let limit = match obstacle {
            Obstacle::NeedsInput if self.reader.has_ended() => {
                return Err(CloseReason::ClientClosed);
            }
            Obstacle::Backpressure if self.reader.has_ended() && self.output.queue.is_blocked() => {
                return Err(CloseReason::ClientClosed);
            }
            Obstacle::NeedsInput => MAX_INPUT_BYTES,
            Obstacle::Backpressure if self.reader.has_ended() => 0,
            Obstacle::Backpressure => self.settings.options.read_ahead_bytes.min(MAX_INPUT_BYTES),
            Obstacle::Throttled(_) => 0,
        };
        let limit = self.limit(limit);
        match (obstacle, self.reader.input.reserve(limit, retained)) {
            (Obstacle::Throttled(pause), _) => Ok(ReadPlan::AwaitEnd(pause.clone())),
            (_, Capacity::Available) => Ok(ReadPlan::Read),
            (Obstacle::Backpressure, _) if !self.output.queue.is_blocked() => Ok(ReadPlan::Nothing),
            // A blocked connection that stopped reading would not notice that its client has gone.
            (Obstacle::Backpressure, Capacity::BudgetExhausted) => Err(CloseReason::MemoryBudget),
            (_, Capacity::LimitReached) => Err(CloseReason::FrameTooLarge),
            (Obstacle::NeedsInput, Capacity::BudgetExhausted) => {
                // Unsent replies may be what holds the memory.
                let may_wait = self.settings.options.memory_policy == MemoryPolicy::Wait
                    || self.output.writer.has_unsent();
                if may_wait { Ok(ReadPlan::RetryBudget) } else { Err(CloseReason::MemoryBudget) }
            }
        }
    }

    /// Returns the earliest of the timeouts that apply to the next wait.
    fn next_deadline(
        &mut self,
        obstacle: &Obstacle,
        plan: &ReadPlan,
    ) -> Result<Option<Deadline>, CloseReason> {
        let login = if self.is_logged_in() { None } else { self.login_deadline };
        // The timer is checked last, so it never fires for a client that keeps sending.
        if login.is_some_and(|login| Instant::now() >= login.at) {
            return Err(CloseReason::LoginTimeout);
        }
        let writing = self.output.writer.deadline();
        let reading = match (obstacle, plan) {
            (Obstacle::NeedsInput, ReadPlan::RetryBudget) => {
                self.reader.deadline(self.settings.transfer_timeout, CloseReason::MemoryBudget)
            }
            (Obstacle::NeedsInput, _) => self.input_deadline(),
            _ => None,
        };
        if reading.is_none() {
            self.reader.stop_waiting();
        }
        Ok(Deadline::earliest([login, writing, reading]))
    }

    /// Returns the deadline for the rest of a request, or else for the start of the next one.
    fn input_deadline(&mut self) -> Option<Deadline> {
        if self.is_receiving() {
            return self
                .reader
                .deadline(self.settings.transfer_timeout, CloseReason::RequestTimeout);
        }
        if !self.output.queue.is_empty() {
            return None;
        }
        let idle_timeout = self.protocol.idle_timeout()?;
        self.reader.deadline(idle_timeout, CloseReason::IdleTimeout)
    }

    /// Moves pushed messages to the output if it has capacity. Fails if their queue has overflowed.
    fn collect_pushes(&mut self) -> Result<(), CloseReason> {
        let Some(pushes) = &self.pushes else { return Ok(()) };
        if !self.has_output_capacity() {
            return pushes.check();
        }
        self.output.writer.append(pushes.take_messages()?);
        Ok(())
    }

    /// Watches the client's current token, if it has logged in with another one.
    fn follow_login(&mut self) {
        if let Some(caller) = self.protocol.caller()
            && !caller.has_same_grant(&self.caller)
        {
            self.caller = caller.clone();
            self.signals = Signals::new(&self.settings.drain, caller);
            self.listing.set_user(caller.name().unwrap_or_default());
        }
    }

    fn may_handle_request(&self) -> bool {
        let queue = &self.output.queue;
        self.has_output_capacity()
            && queue.len() < self.settings.options.max_deferred_replies
            && !queue.is_blocked()
    }

    fn has_output_capacity(&self) -> bool {
        self.output.has_capacity(self.limit(self.settings.options.max_output_bytes))
    }

    /// Returns true if the client has sent bytes that are not part of a decoded request.
    fn is_receiving(&self) -> bool {
        self.reader.input.len() > 0 || self.protocol.is_receiving()
    }

    fn is_logged_in(&self) -> bool {
        self.protocol.caller().is_some()
    }

    /// Lowers the limit of a buffer for a client that has not logged in.
    fn limit(&self, bytes: usize) -> usize {
        if self.is_logged_in() { bytes } else { bytes.min(ANONYMOUS_BYTES) }
    }
}

/// The cause of the end of a wait.
enum Activity {
    Input,
    Event(Reply),
    Other,
}

async fn follow(
    plan: ReadPlan,
    reader: &mut Reader,
    batch_bytes: usize,
    retained: usize,
) -> Result<Activity, CloseReason> {
    // The rare waits are boxed, because every connection holds this future.
    match plan {
        ReadPlan::Read => {
            reader.receive(batch_bytes, retained).await?;
            return Ok(Activity::Input);
        }
        ReadPlan::RetryBudget => Box::pin(sleep(BUDGET_RETRY_DELAY)).await,
        ReadPlan::AwaitEnd(pause) => Box::pin(pause.wait()).await,
        ReadPlan::Nothing => pending().await,
    }
    Ok(Activity::Other)
}

async fn changed(pushes: Option<&PushQueue>) {
    match pushes {
        Some(pushes) => pushes.changed().await,
        None => pending().await,
    }
}
