//! The broker's decisions in the handshake: the protocol, the login and the virtual host. A client
//! can later replace its token.

use std::sync::Arc;

use amqp::frame::{self, PROTOCOL_HEADER};
use amqp::method::ConnectionUpdateSecretOk;
use amqp::session::{Login, Session};
use amqp::{Exception, ReplyCode, ShortString};
use chassis::wire::{CloseReason, Reply};
use futures_util::FutureExt as _;
use mutex::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::{Connection, Phase};
use crate::auth::{may_open, may_replace};
use crate::client::{Client, VirtualHost};
use crate::errors::forced;
use crate::throttle::Throttle;
use crate::trace;

impl Connection {
    pub(super) fn greet(&mut self, header: [u8; PROTOCOL_HEADER.len()]) -> Reply {
        if let Err(exception) = frame::check_protocol_header(header) {
            // The client could not decode a frame, so the reason appears only in the log.
            self.report(&exception);
            trace::failure(self.endpoints, "connection", &exception);
            return Reply::bytes(PROTOCOL_HEADER).then_close(CloseReason::Malformed);
        }
        self.phase = Phase::AwaitingLogin;
        Session::greeting().encode(0, self.out.tail());
        self.take_output()
    }

    pub(super) fn log_in(&mut self, login: Login) -> Result<(), Exception> {
        self.listing.set_name(login.client_name.as_bytes());
        let caller = self.server.authenticate(&login.password, self.endpoints.client.ip())?;
        self.session.accept_login(self.out.tail());
        self.phase = Phase::LoggedIn { caller, login };
        Ok(())
    }

    pub(super) fn open(&mut self, virtual_host: VirtualHost) -> Result<(), Exception> {
        let Phase::LoggedIn { caller, login } = &self.phase else {
            return Err(Exception::new(ReplyCode::CommandInvalid, "the client has not logged in"));
        };
        may_open(caller, &virtual_host)?;
        if let Some(stall) = self.server.stall.current() {
            return Err(forced(&stall));
        }
        let owner = self.server.broker.sessions.open();
        let evicted = "the cluster has lost contact with this broker; reconnect";
        self.evictions.push(owner.evicted().map(|()| evicted.to_owned()).boxed());
        self.evictions.push(self.server.stall.clone().next().boxed());
        let limiter = self.server.rate_limits.of_client(caller, self.common_name.as_deref());
        self.throttle = limiter.map(Throttle::new);
        let client = Client {
            server: Arc::clone(&self.server),
            endpoints: self.endpoints,
            listing: self.listing.clone(),
            current_caller: Mutex::new(caller.clone()),
            user: caller.name().unwrap_or(&login.user).to_owned(),
            name: ShortString::from(login.client_name.as_str()).to_string(),
            accepts_cancel: login.accepts_cancel,
            accepts_blocked: login.accepts_blocked,
            virtual_host,
            frame_max: self.session.tuning().frame_max,
            session: owner.id(),
            generated_queues: Mutex::default(),
        };
        self.phase =
            Phase::Open { client: Arc::new(client), caller: caller.clone(), owner: Some(owner) };
        self.heartbeats = self.heartbeat_timeout().map(|timeout| {
            let period = timeout / 2;
            let mut heartbeats = interval_at(Instant::now() + period, period);
            heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
            heartbeats
        });
        self.session.accept_virtual_host(self.out.tail());
        Ok(())
    }

    /// Replaces the token, so that the connection outlasts the expiry or the removal of the old one.
    pub(super) fn update_secret(&mut self, secret: &[u8]) -> Result<(), Exception> {
        let Phase::Open { client, caller, .. } = &mut self.phase else {
            return Err(Exception::new(ReplyCode::CommandInvalid, "the connection is not open"));
        };
        let token = String::from_utf8_lossy(secret);
        let new = self.server.authenticate(&token, self.endpoints.client.ip());
        // As in RabbitMQ, the code is not that of a failed login, which would be a channel error.
        let new = new.map_err(|error| Exception::new(ReplyCode::NotAllowed, error.detail))?;
        may_replace(caller, &new)?;
        client.current_caller.lock().clone_from(&new);
        *caller = new;
        ConnectionUpdateSecretOk {}.encode(0, self.out.tail());
        Ok(())
    }
}
