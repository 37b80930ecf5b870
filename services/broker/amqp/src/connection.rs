//! One connection: framing, the handshake, heartbeats, backpressure and the close.
//!
//! **Invariant:** the channels store their publishes and acks, and the exclusive queues are deleted,
//! before the client gets `connection.close` or `connection.close-ok`, unless that times out.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use amqp::frame::{self, HEARTBEAT, PROTOCOL_HEADER};
use amqp::method::{ConnectionClose, ConnectionCloseOk, ConnectionOpen, ConnectionStartOk};
use amqp::session::{Event, Login, Session, Tuning};
use amqp::{Exception, Frame, ReplyCode};
use broker_core::sessions;
use chassis::Caller;
use chassis::connections::Listing;
use chassis::progress::Progress;
use chassis::rate_limit::Pause;
use chassis::wire::{self, CloseReason, Input, Protocol, Reply};
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::oneshot;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep, timeout};

use crate::auth::may_open;
use crate::channel::{Channel, Deliveries};
use crate::channel_set::{ChannelSet, ClosedChannel};
use crate::client::{Client, Endpoints, VirtualHost};
use crate::metrics::GaugeGuard;
use crate::server::Server;
use crate::throttle::Throttle;
use crate::trace;

/// The size of a connection's unfinished commands and publishes at which the broker stops reading.
const MAX_PENDING_BYTES: usize = 8 << 20;
/// The size at which it continues.
const RESUME_PENDING_BYTES: usize = 6 << 20;
/// The time for which a connection outlasts a stall of its broker.
const STALL_GRACE: Duration = Duration::from_secs(2);
/// The time for which a closing connection waits for its channels, and then for its exclusive queues.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The same on a stalled broker, whose clients should move to another one.
const STALLED_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for which the exclusive queues of a broken connection wait for its channels. Its client
/// reconnects immediately, and declares them again.
const EXCLUSIVE_RELEASE_DELAY: Duration = Duration::from_millis(100);

/// The state of one connection.
pub(crate) struct Connection {
    server: Arc<Server>,
    endpoints: Endpoints,
    /// The common name of the client's certificate.
    common_name: Option<Arc<str>>,
    listing: Listing,
    phase: Phase,
    session: Session,
    channels: ChannelSet,
    /// The frames for the client, in their order.
    out: Vec<u8>,
    heartbeats: Option<Interval>,
    /// `None` until the connection is open, and for an anonymous client.
    throttle: Option<Throttle>,
    /// Present while the broker reads no frames. Dropping it resumes them.
    read_barrier: Option<oneshot::Sender<()>>,
    /// The conditions under which the client must move to another broker, each with its description.
    evictions: FuturesUnordered<BoxFuture<'static, String>>,
    farewell: Option<Farewell>,
    _counted: GaugeGuard,
}

enum Phase {
    AwaitingHeader,
    AwaitingLogin,
    LoggedIn { caller: Caller, login: Login },
    Open { client: Arc<Client>, owner: Option<sessions::Session> },
}

/// The last frame of a connection.
enum Farewell {
    CloseOk,
    Close(Exception),
}

#[expect(clippy::large_enum_variant, reason = "a box would cost each frame an allocation")]
pub(crate) enum Request {
    ProtocolHeader([u8; PROTOCOL_HEADER.len()]),
    Frame(Frame),
}

impl Protocol for Connection {
    type Request = Request;

    /// The login timeout covers the whole handshake, also without authentication.
    fn caller(&self) -> Option<&Caller> {
        match &self.phase {
            Phase::Open { client, .. } => Some(&client.caller),
            _ => None,
        }
    }

    fn decode(&mut self, input: &mut Input) -> Result<Option<Request>, CloseReason> {
        if matches!(self.phase, Phase::AwaitingHeader) {
            let Some(header) = input.peek() else { return Ok(None) };
            input.take_frame(0, PROTOCOL_HEADER.len());
            return Ok(Some(Request::ProtocolHeader(header)));
        }
        let len = match Frame::length(input.unconsumed(), self.session.frame_limit()) {
            Ok(Some(len)) => len,
            Ok(None) => return Ok(None),
            Err(exception) => {
                let has_valid_type = Frame::length(input.unconsumed(), u32::MAX).is_ok();
                self.fail(exception);
                return Err(if has_valid_type {
                    CloseReason::FrameTooLarge
                } else {
                    CloseReason::Malformed
                });
            }
        };
        let Some(taken) = input.take_frame(0, len) else { return Ok(None) };
        let frame = Frame::decode(taken.bytes).map_err(|exception| self.fail(exception))?;
        if let Some(throttle) = &mut self.throttle {
            throttle.charge_input(&frame, len);
        }
        Ok(Some(Request::Frame(frame)))
    }

    async fn handle(&mut self, request: Request) -> Reply {
        let frame = match request {
            Request::ProtocolHeader(header) => return self.greet(header),
            Request::Frame(frame) => frame,
        };
        if let Err(exception) = self.receive(frame) {
            return Reply::close(self.fail(exception));
        }
        if self.farewell.is_some() {
            return Reply::close(CloseReason::Finished);
        }
        if self.channels.pending_bytes() > MAX_PENDING_BYTES {
            return self.stop_reading();
        }
        self.take_output()
    }

    fn next_event(&mut self) -> impl Future<Output = Reply> + Send {
        poll_fn(|cx| self.poll_event(cx))
    }

    fn pause(&mut self) -> Option<Pause> {
        self.throttle.as_mut()?.input_pause()
    }

    fn idle_timeout(&self) -> Option<Duration> {
        self.heartbeat_timeout().map(|timeout| timeout * 2)
    }

    fn is_receiving(&self) -> bool {
        self.session.incomplete_bytes() > 0
    }

    fn retained_bytes(&self) -> usize {
        self.session.incomplete_bytes() + self.channels.pending_bytes()
    }

    async fn close(&mut self, reason: CloseReason) -> Reply {
        if reason == CloseReason::Revoked {
            self.channels.discard_commands();
        }
        self.finish_work().await;
        if reason == CloseReason::Revoked {
            self.out.clear();
        }
        if self.farewell.is_none()
            && !matches!(self.phase, Phase::AwaitingHeader)
            && let Some(exception) = explain(reason)
        {
            self.count(&exception);
            self.farewell = Some(Farewell::Close(exception));
        }
        match &self.farewell {
            Some(Farewell::CloseOk) => ConnectionCloseOk {}.encode(0, &mut self.out),
            Some(Farewell::Close(error)) => ConnectionClose::from(error).encode(0, &mut self.out),
            None => (),
        }
        self.take_output()
    }
}

impl Connection {
    pub(crate) fn new(server: Arc<Server>, accepted: &wire::Client) -> Self {
        let tuning = Tuning::new(server.settings.max_channels, server.settings.heartbeat_seconds);
        Self {
            endpoints: Endpoints { client: accepted.address, server: accepted.local_address },
            common_name: accepted.common_name.clone(),
            listing: accepted.listing.clone(),
            phase: Phase::AwaitingHeader,
            session: Session::new(tuning, server.broker.limits.max_message_bytes),
            channels: ChannelSet::default(),
            out: Vec::new(),
            heartbeats: None,
            throttle: None,
            read_barrier: None,
            evictions: FuturesUnordered::new(),
            farewell: None,
            _counted: GaugeGuard::new(&server.metrics.connections),
            server,
        }
    }

    fn greet(&mut self, header: [u8; PROTOCOL_HEADER.len()]) -> Reply {
        if let Err(exception) = frame::check_protocol_header(header) {
            // The client could not decode a frame, so the reason appears only in the log.
            self.report(&exception);
            trace::failure(self.endpoints, "connection", &exception);
            return Reply::bytes(PROTOCOL_HEADER).then_close(CloseReason::Malformed);
        }
        self.phase = Phase::AwaitingLogin;
        Session::greeting().encode(0, &mut self.out);
        self.take_output()
    }

    fn receive(&mut self, frame: Frame) -> Result<(), Exception> {
        match self.session.receive(frame, &mut self.out)? {
            Some(Event::Command { channel, command }) => {
                self.channels.submit(channel, command, &mut self.out);
            }
            Some(Event::ChannelOpened(number)) => {
                if let Phase::Open { client, .. } = &self.phase {
                    self.channels.insert(number, Channel::new(Arc::clone(client), number));
                }
            }
            Some(Event::Login(login)) => {
                self.log_in(login).map_err(|error| error.in_method(ConnectionStartOk::ID))?;
            }
            Some(Event::Open { virtual_host }) => {
                let virtual_host = VirtualHost::new(&virtual_host);
                self.open(virtual_host).map_err(|error| error.in_method(ConnectionOpen::ID))?;
            }
            Some(Event::Close) => self.farewell = Some(Farewell::CloseOk),
            _ => (),
        }
        Ok(())
    }

    fn log_in(&mut self, login: Login) -> Result<(), Exception> {
        self.listing.set_name(login.client_name.as_bytes());
        let caller = self.server.authenticate(&login.password, self.endpoints.client.ip())?;
        self.session.accept_login(&mut self.out);
        self.phase = Phase::LoggedIn { caller, login };
        Ok(())
    }

    fn open(&mut self, virtual_host: VirtualHost) -> Result<(), Exception> {
        let Phase::LoggedIn { caller, login } = &self.phase else {
            return Err(Exception::new(ReplyCode::CommandInvalid, "the client has not logged in"));
        };
        may_open(caller, &virtual_host)?;
        let broker = &self.server.broker;
        broker.node.progress.check().map_err(|problem| forced(&problem.details().detail))?;
        let owner = broker.sessions.open();
        let evicted = "the cluster has lost contact with this broker; reconnect";
        self.evictions.push(owner.evicted().map(|()| evicted.to_owned()).boxed());
        self.evictions.push(lasting_stall(broker.node.progress.clone()).boxed());
        let limiter = self.server.rate_limits.of_client(caller, self.common_name.as_deref());
        self.throttle = limiter.map(Throttle::new);
        let client = Client {
            server: Arc::clone(&self.server),
            endpoints: self.endpoints,
            listing: self.listing.clone(),
            caller: caller.clone(),
            user: caller.name().unwrap_or(&login.user).to_owned(),
            name: login.client_name[..login.client_name.floor_char_boundary(255)].to_owned(),
            accepts_cancel: login.accepts_cancel,
            virtual_host,
            frame_max: self.session.tuning().frame_max,
            session: owner.id(),
            generated_queues: Mutex::default(),
        };
        self.phase = Phase::Open { client: Arc::new(client), owner: Some(owner) };
        self.heartbeats = self.heartbeat_timeout().map(|timeout| {
            let period = timeout / 2;
            let mut heartbeats = interval_at(Instant::now() + period, period);
            heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
            heartbeats
        });
        self.session.accept_virtual_host(&mut self.out);
        Ok(())
    }

    fn heartbeat_timeout(&self) -> Option<Duration> {
        let seconds = self.session.tuning().heartbeat_seconds;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// Returns a reply that keeps the connection layer from handling frames, while confirms,
    /// deliveries and heartbeats continue. TCP then slows the publisher down.
    fn stop_reading(&mut self) -> Reply {
        let (barrier, lifted) = oneshot::channel();
        self.read_barrier = Some(barrier);
        let draining = self.server.broker.node.draining.clone();
        Reply::deferred(async move {
            draining.run_until_cancelled(lifted).await;
            Reply::none()
        })
    }

    fn take_output(&mut self) -> Reply {
        if !self.out.is_empty()
            && let Some(throttle) = &mut self.throttle
        {
            throttle.charge_output(self.out.len());
        }
        Reply::bytes(std::mem::take(&mut self.out))
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Reply> {
        if let Poll::Ready(Some(cause)) = self.evictions.poll_next_unpin(cx) {
            return Poll::Ready(Reply::close(self.fail(forced(&cause))));
        }
        if let Some(throttle) = &mut self.throttle {
            let may_deliver = throttle.poll_may_deliver(cx);
            let deliveries = if may_deliver { Deliveries::Flowing } else { Deliveries::Paused };
            self.channels.set_deliveries(deliveries);
        }
        if let Some(reason) = self.poll_channels(cx) {
            return Poll::Ready(Reply::close(reason));
        }
        if self.channels.pending_bytes() <= RESUME_PENDING_BYTES {
            self.read_barrier = None;
        }
        if self.heartbeats.as_mut().is_some_and(|interval| interval.poll_tick(cx).is_ready()) {
            self.out.extend_from_slice(&HEARTBEAT);
        }
        if self.out.is_empty() { Poll::Pending } else { Poll::Ready(self.take_output()) }
    }

    /// Advances the channels. Returns a reason if one of them has failed with a connection error.
    fn poll_channels(&mut self, cx: &mut Context<'_>) -> Option<CloseReason> {
        let mut close_reason = None;
        while let Poll::Ready(closed) = self.channels.poll(cx, &mut self.out) {
            let ClosedChannel { number, error } = closed;
            match error {
                Some(error) if error.code.closes_connection() => {
                    close_reason = Some(self.close_with(error));
                }
                error => {
                    if let Some(error) = &error {
                        self.count(error);
                        let peer = self.endpoints.client;
                        tracing::debug!(%peer, reason = error.to_string(), "closed an AMQP channel");
                    }
                    self.session.finish_channel(number, error.as_ref(), &mut self.out);
                }
            }
        }
        close_reason
    }

    /// Finishes the commands of all channels, and deletes the exclusive queues.
    async fn finish_work(&mut self) {
        let is_stalled = self.server.broker.node.progress.stall().is_some();
        let limit = if is_stalled { STALLED_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
        self.channels.set_deliveries(Deliveries::Paused);
        self.channels.close_all(&mut self.out);
        let is_orderly = matches!(self.farewell, Some(Farewell::CloseOk));
        self.await_channels(if is_orderly { limit } else { EXCLUSIVE_RELEASE_DELAY }).await;
        if is_orderly && !self.channels.is_empty() {
            let detail = "timed out while storing the last messages and acks; some may be lost";
            self.close_with(Exception::new(ReplyCode::InternalError, detail));
            self.channels = ChannelSet::default();
        }
        let Phase::Open { owner, .. } = &mut self.phase else { return };
        let deleting = OptionFuture::from(owner.take().map(sessions::Session::close));
        // After a timeout, the core deletes the queues in the background.
        let _ = tokio::join!(timeout(limit, deleting), self.await_channels(limit));
        self.channels = ChannelSet::default();
    }

    /// Waits until all channels have closed, for at most `limit`.
    async fn await_channels(&mut self, limit: Duration) {
        let mut output = Vec::new();
        let closed = poll_fn(|cx| {
            self.poll_channels(cx);
            // The channels are not polled while much output waits.
            output.append(&mut self.out);
            if self.channels.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        });
        let _ = timeout(limit, closed).await;
        self.out = output;
    }

    /// Ends the connection with an error that no span has recorded yet.
    fn fail(&mut self, exception: Exception) -> CloseReason {
        trace::failure(self.endpoints, "connection", &exception);
        self.close_with(exception)
    }

    /// Makes `exception` the last frame, unless an earlier error is. Returns the reason for the close.
    fn close_with(&mut self, exception: Exception) -> CloseReason {
        self.read_barrier = None;
        let is_open = matches!(self.phase, Phase::Open { .. });
        let reason = match exception.code {
            ReplyCode::AccessRefused => CloseReason::LoginFailed,
            ReplyCode::NotAllowed if !is_open && exception.method == ConnectionOpen::ID => {
                CloseReason::LoginFailed
            }
            ReplyCode::FrameError
            | ReplyCode::SyntaxError
            | ReplyCode::CommandInvalid
            | ReplyCode::ChannelError
            | ReplyCode::UnexpectedFrame => CloseReason::Malformed,
            _ => CloseReason::Finished,
        };
        if !matches!(self.farewell, Some(Farewell::Close(_))) {
            self.report(&exception);
            self.farewell = Some(Farewell::Close(exception));
        }
        reason
    }

    fn report(&self, exception: &Exception) {
        self.count(exception);
        self.server.log_close(self.endpoints.client, exception);
    }

    fn count(&self, exception: &Exception) {
        self.server.metrics.errors.with(&[&exception.code.number().to_string()]).inc();
    }
}

fn forced(detail: &str) -> Exception {
    Exception::new(ReplyCode::ConnectionForced, detail)
}

/// Returns the error for a client whose connection the connection layer ends.
fn explain(reason: CloseReason) -> Option<Exception> {
    Some(forced(match reason {
        CloseReason::Draining => "the broker is shutting down; connect to another one",
        CloseReason::Revoked => "the token has expired or was revoked",
        CloseReason::IdleTimeout => "missed heartbeats from the client",
        CloseReason::LoginTimeout => "the handshake did not complete in time",
        CloseReason::RequestTimeout => "the rest of a frame or message did not arrive in time",
        CloseReason::MemoryBudget => "limits.max_buffered_bytes is exhausted; reconnect later",
        _ => return None,
    }))
}

/// Resolves with a description when the broker has been stalled for [`STALL_GRACE`].
async fn lasting_stall(progress: Progress) -> String {
    loop {
        progress.stalled().await;
        sleep(STALL_GRACE).await;
        if let Err(problem) = progress.check() {
            return problem.details().detail.clone();
        }
    }
}
