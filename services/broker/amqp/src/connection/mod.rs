//! One connection: framing and heartbeats.

mod backpressure;
mod close;
mod handshake;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use amqp::frame::{HEARTBEAT, PROTOCOL_HEADER};
use amqp::method::{ConnectionOpen, ConnectionStartOk, ConnectionUpdateSecret};
use amqp::session::{Event, Login, Session, Tuning};
use amqp::{Exception, Frame};
use broker_core::sessions;
use chassis::Caller;
use chassis::connections::Listing;
use chassis::payload::Parts;
use chassis::rate_limit::Pause;
use chassis::wire::{self, CloseReason, Input, Protocol, Reply};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Interval;

use self::backpressure::ReadBarrier;
use self::close::Farewell;
use crate::assembly::AssemblyClaim;
use crate::channel::{Channel, Deliveries};
use crate::channel_set::{ChannelSet, ClosedChannel};
use crate::client::{Client, Endpoints, VirtualHost};
use crate::errors::forced;
use crate::metrics::GaugeGuard;
use crate::server::Server;
use crate::throttle::Throttle;

/// The size of a connection's unfinished commands and publishes at which the broker stops reading.
const MAX_PENDING_BYTES: usize = 8 << 20;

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
    out: Parts,
    heartbeats: Option<Interval>,
    /// `None` until the connection is open, and for an anonymous client.
    throttle: Option<Throttle>,
    /// Present while the broker reads no frames.
    read_barrier: Option<ReadBarrier>,
    assembly: AssemblyClaim,
    /// The conditions under which the client must move to another broker, each with its description.
    evictions: FuturesUnordered<BoxFuture<'static, String>>,
    farewell: Option<Farewell>,
    _counted: GaugeGuard,
}

enum Phase {
    AwaitingHeader,
    AwaitingLogin,
    LoggedIn { caller: Caller, login: Login },
    Open { client: Arc<Client>, caller: Caller, owner: Option<sessions::Session> },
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
            Phase::Open { caller, .. } => Some(caller),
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
        self.assembly.update(self.session.incomplete_bytes(), &self.server.assembly_permits);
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
        let incomplete = self.session.incomplete_bytes();
        incomplete.saturating_sub(self.assembly.charged_bytes()) + self.channels.pending_bytes()
    }

    async fn close(&mut self, reason: CloseReason) -> Reply {
        self.shut_down(reason).await;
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
            session: Session::new(tuning, server.max_body_bytes),
            channels: ChannelSet::default(),
            out: Parts::default(),
            heartbeats: None,
            throttle: None,
            read_barrier: None,
            assembly: AssemblyClaim::default(),
            evictions: FuturesUnordered::new(),
            farewell: None,
            _counted: GaugeGuard::new(&server.metrics.connections),
            server,
        }
    }

    fn receive(&mut self, frame: Frame) -> Result<(), Exception> {
        match self.session.receive(frame, self.out.tail())? {
            Some(Event::Command { channel, command }) => {
                self.channels.submit(channel, command, self.out.tail());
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
            Some(Event::UpdateSecret(update)) => {
                let updated = self.update_secret(&update.new_secret);
                updated.map_err(|error| error.in_method(ConnectionUpdateSecret::ID))?;
            }
            Some(Event::Close) => self.farewell = Some(Farewell::CloseOk),
            _ => (),
        }
        Ok(())
    }

    fn heartbeat_timeout(&self) -> Option<Duration> {
        let seconds = self.session.tuning().heartbeat_seconds;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    fn take_output(&mut self) -> Reply {
        if !self.out.is_empty()
            && let Some(throttle) = &mut self.throttle
        {
            throttle.charge_output(self.out.len());
        }
        let out = std::mem::take(&mut self.out);
        if out.has_payloads() {
            Reply::parts(out.finish())
        } else {
            Reply::bytes(out.into_contiguous())
        }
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
        self.poll_read_barrier(cx);
        // A channel that has closed has dropped its partly received message.
        let permits = &self.server.assembly_permits;
        self.assembly.update(self.session.incomplete_bytes(), permits);
        if self.assembly.poll_timeout(cx, permits).is_ready() {
            self.fail(forced("the client has stopped within a message while memory is short"));
            return Poll::Ready(Reply::close(CloseReason::MemoryBudget));
        }
        if self.heartbeats.as_mut().is_some_and(|interval| interval.poll_tick(cx).is_ready()) {
            self.out.put(&HEARTBEAT);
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
                    self.session.finish_channel(number, error.as_ref(), self.out.tail());
                }
            }
        }
        close_reason
    }
}
