//! One connection: the handshake, its keep-alive, the updates of `INFO` and its end.

mod batch;
mod events;

use std::sync::Arc;

use chassis::Caller;
use chassis::wire::{self, CloseReason, Input, Protocol, Reply};
use erased::join_all;
use nats::{ConnectOptions, KeepAlive, Parser, Probe, ServerError};

use self::batch::{Batch, LargeMessage};
use self::events::{Event, Events};
use crate::client::Client;
use crate::isolation::Admission;
use crate::metrics::GaugeGuard;
use crate::server::Server;
use crate::session::Session;

/// The input that is read and executed as one batch. Its deliveries stay in the CPU cache until they
/// are written.
pub(crate) const BATCH_BYTES: usize = 64 << 10;

/// After a batch of this size, the connection lets its subscribers run before it reads on.
const YIELD_BYTES: usize = 16 << 10;

/// The state of one connection.
pub(crate) struct Connection {
    client: Arc<Client>,
    /// The common name of the client's certificate.
    common_name: Option<Arc<str>>,
    awaits_tls: bool,
    parser: Parser,
    large_message: Option<LargeMessage>,
    /// `None` until the client has logged in.
    session: Option<Session>,
    events: Events,
    keep_alive: KeepAlive,
    /// The broker has stopped reading, so the client's silence means nothing.
    is_paused: bool,
    has_announced_shutdown: bool,
    /// The error with which the connection ends.
    farewell: Option<ServerError>,
    _counted: GaugeGuard,
}

impl Protocol for Connection {
    type Request = Batch;

    fn caller(&self) -> Option<&Caller> {
        self.session.as_ref().map(|session| &session.caller)
    }

    fn greeting(&mut self) -> Reply {
        let address = self.client.endpoints.client.ip();
        if self.client.server.isolation.admit(address) == Admission::Refused {
            return Reply::close(CloseReason::Finished);
        }
        let info = Reply::bytes(self.client.info().encode());
        if self.awaits_tls { info.then_start_tls() } else { info }
    }

    fn secured(&mut self, common_name: Option<Arc<str>>) {
        self.common_name = common_name;
        self.awaits_tls = false;
        // Clients ignore the addresses in a greeting that TLS has not protected.
        self.events.repeat_greeting();
        self.admit_without_login();
    }

    /// Also executes the operations, because they borrow from the input.
    fn decode(&mut self, input: &mut Input) -> Result<Option<Batch>, CloseReason> {
        self.is_paused = false;
        self.execute_input(input)
    }

    async fn handle(&mut self, batch: Batch) -> Reply {
        if batch.waits.is_empty() {
            if batch.len >= YIELD_BYTES {
                tokio::task::yield_now().await;
            }
            return Reply::none();
        }
        // The connection layer keeps sending deliveries and events, while TCP slows the client down.
        self.is_paused = true;
        let draining = self.client.server.broker.node.draining.clone();
        Reply::deferred(async move {
            draining.run_until_cancelled(join_all(batch.waits)).await;
            Reply::none()
        })
    }

    async fn next_event(&mut self) -> Reply {
        match self.events.next().await {
            Event::PingInterval => return self.probe(),
            Event::ClusterChanged => self.send_info(),
            Event::Evicted => return Reply::close(CloseReason::Finished),
            Event::SubscriptionFinished => self.remove_finished_subscriptions(),
        }
        Reply::none()
    }

    fn retained_bytes(&self) -> usize {
        self.session.as_ref().map_or(0, |session| session.subscriptions.bytes())
    }

    /// A publisher would otherwise wait for its acknowledgement until its own timeout.
    async fn drain(&mut self) {
        self.client.server.broker.captures.flush().await;
    }

    async fn close(&mut self, reason: CloseReason) -> Reply {
        let subscriber = self.session.take().filter(|session| session.subscriptions.len() > 0);
        let subscriber_name = subscriber.map(|session| session.options.name);
        match reason {
            CloseReason::Draining
                if self.events.follows_cluster() && !self.has_announced_shutdown =>
            {
                return Reply::bytes(self.updated_info());
            }
            CloseReason::SlowReader | CloseReason::MemoryBudget => {
                if let Some(name) = subscriber_name {
                    self.count_slow_subscriber(&name);
                }
            }
            _ => (),
        }
        if self.farewell.is_none()
            && let Some((error, cause)) = explain(reason)
        {
            self.fail(error, cause);
        }
        Reply::bytes(self.farewell.as_ref().map(ServerError::encode).unwrap_or_default())
    }
}

impl Connection {
    pub(crate) fn new(server: Arc<Server>, accepted: &mut wire::Client) -> Self {
        let client = Arc::new(Client::new(server, accepted));
        let server = &client.server;
        let mut connection = Self {
            common_name: accepted.common_name.clone(),
            awaits_tls: accepted.must_start_tls,
            parser: Parser::new(server.broker.live.max_message_bytes()),
            large_message: None,
            session: None,
            events: Events::new(&client),
            keep_alive: KeepAlive::new(server.settings.max_pings_outstanding),
            is_paused: false,
            has_announced_shutdown: false,
            farewell: None,
            _counted: GaugeGuard::new(&server.metrics.connections),
            client,
        };
        connection.admit_without_login();
        connection
    }

    /// As nats-server does, a broker without tokens serves a client that sends no `CONNECT`.
    fn admit_without_login(&mut self) {
        if !self.awaits_tls && !self.client.server.requires_token() {
            self.start_session(Caller::default(), ConnectOptions::default());
        }
    }

    fn log_in(&mut self, json: &[u8]) -> Result<(), CloseReason> {
        let mut options = ConnectOptions::parse(json)
            .map_err(|error| self.fail(error, "the options of CONNECT are invalid"))?;
        self.client.listing.set_name(options.name.as_bytes());
        let token = std::mem::take(&mut options.token);
        let verified = self.client.server.authenticate(&token, self.client.endpoints.client.ip());
        let caller = verified.map_err(|problem| {
            self.fail(ServerError::AuthorizationViolation, &problem.details().detail)
        })?;
        self.start_session(caller, options).acknowledge();
        Ok(())
    }

    /// Ends the subscriptions of an earlier login, whose token may have had other permissions.
    fn start_session(&mut self, caller: Caller, options: ConnectOptions) -> &mut Session {
        self.parser.accept_headers(options.headers);
        let client = Arc::clone(&self.client);
        self.session.insert(Session::new(client, caller, self.common_name.as_deref(), options))
    }

    fn probe(&mut self) -> Reply {
        // The login timeout limits a client without a session.
        if self.is_paused || self.session.is_none() {
            return Reply::none();
        }
        match self.keep_alive.tick() {
            Probe::Ping => self.client.outbox.send(nats::PING),
            Probe::Close => {
                let cause = "the client does not respond to PING";
                return Reply::close(self.fail(ServerError::StaleConnection, cause));
            }
            _ => (),
        }
        Reply::none()
    }

    /// Only the log identifies the client, because reading the notice needs no token.
    fn count_slow_subscriber(&self, name: &str) {
        let server = &self.client.server;
        server.metrics.slow_consumers.inc();
        let peer = self.client.endpoints.client;
        tracing::warn!(%peer, name, "disconnected a slow NATS subscriber");
        server.broker.live.count_slow_subscriber("nats", &"a NATS subscriber");
    }

    fn send_info(&mut self) {
        let info = self.updated_info();
        self.client.outbox.send(&info);
    }

    fn updated_info(&mut self) -> Vec<u8> {
        let info = self.client.info();
        self.has_announced_shutdown = info.is_lame_duck;
        info.encode()
    }

    fn remove_finished_subscriptions(&mut self) {
        let Some(session) = &mut self.session else { return };
        for sid in self.client.outbox.take_finished_sids() {
            session.subscriptions.remove_if_finished(&sid);
        }
    }

    /// Makes `error` the last line of the connection. Returns the reason for the close.
    fn fail(&mut self, error: ServerError, cause: &str) -> CloseReason {
        self.client.report(&error, cause);
        let reason = match error {
            ServerError::AuthorizationViolation => CloseReason::LoginFailed,
            ServerError::MaxControlLine | ServerError::MaxPayload => CloseReason::FrameTooLarge,
            ServerError::StaleConnection => CloseReason::IdleTimeout,
            _ => CloseReason::Malformed,
        };
        self.farewell = Some(error);
        reason
    }
}

/// Returns the error and its cause for a client whose connection the connection layer ends. The other
/// reasons have none, because a client does not reconnect after an error that it does not know.
const fn explain(reason: CloseReason) -> Option<(ServerError, &'static str)> {
    match reason {
        CloseReason::Revoked => {
            Some((ServerError::AuthenticationRevoked, "the token has expired or was revoked"))
        }
        CloseReason::LoginTimeout => {
            Some((ServerError::AuthenticationTimeout, "CONNECT did not arrive in time"))
        }
        CloseReason::RequestTimeout => {
            Some((ServerError::StaleConnection, "the rest of an operation did not arrive in time"))
        }
        _ => None,
    }
}
