//! Registers a protocol on a listener, with the options of its connections.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use runtime::Spawn as _;
use tokio::net::TcpListener;
use tokio_util::either::Either;

use super::connection::Connection;
use super::socket::Socket;
use super::{Client, Protocol};
use crate::budget::Budget;
use crate::connection_log::ConnectionLog;
use crate::connection_table::Listing;
use crate::context::Context;
use crate::drain_period::DrainPeriod;
use crate::listen::{self, Shutdown};
use crate::raw_handler::{Incoming, RawHandler, RawServer, StartTls};

type Task = BoxFuture<'static, ()>;

/// A protocol and the options of its connections, ready to be served on a listener.
#[must_use]
pub struct Listener<P> {
    name: &'static str,
    open: Box<dyn Fn(&mut Client) -> P + Send + Sync>,
    run: Box<dyn Fn(Task) -> Task + Send + Sync>,
    reject: Box<dyn Fn() -> Vec<u8> + Send + Sync>,
    options: Options,
}

/// The reaction to a request for which the memory budget has no capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemoryPolicy {
    /// Stop reading until other requests release their memory, for at most the transfer timeout.
    Wait,
    /// Close the connection. [`Protocol::close`] can send an error.
    Close,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) read_ahead_bytes: usize,
    pub(super) max_output_bytes: usize,
    pub(super) max_deferred_replies: usize,
    pub(super) memory_policy: MemoryPolicy,
    pub(super) drain_timeout: Option<Duration>,
    transfer_timeout: Option<Duration>,
    starts_tls_on_request: bool,
}

/// The settings and facilities that the connections of a listener share.
pub(super) struct Settings {
    pub(super) options: Options,
    pub(super) transfer_timeout: Duration,
    pub(super) drain: Arc<DrainPeriod>,
    pub(super) log: Arc<ConnectionLog>,
    budget: Budget,
}

impl<P: Protocol> Listener<P> {
    /// Creates a listener whose setting is `name`. `open` creates the state of each connection.
    pub fn new(
        name: &'static str,
        open: impl Fn(&mut Client) -> P + Send + Sync + 'static,
    ) -> Self {
        let options = Options {
            read_ahead_bytes: 16 << 10,
            max_output_bytes: 1 << 20,
            max_deferred_replies: 32,
            memory_policy: MemoryPolicy::Wait,
            drain_timeout: None,
            transfer_timeout: None,
            starts_tls_on_request: false,
        };
        let run = Box::new(|connection| connection);
        Self { name, open: Box::new(open), run, reject: Box::new(Vec::new), options }
    }

    /// Sets the input that is read although no request can be handled: 16 KiB by default, at most
    /// 64 MiB. Raise it for a protocol whose clients send a whole pipeline before they read. Up to
    /// 512 KiB of it are also read before the requests are decoded, so that they can form a batch.
    pub const fn read_ahead_bytes(mut self, bytes: usize) -> Self {
        self.options.read_ahead_bytes = bytes;
        self
    }

    /// Sets the unsent output at which no further request is handled: 1 MiB by default.
    pub fn max_output_bytes(mut self, bytes: usize) -> Self {
        self.options.max_output_bytes = bytes.max(1);
        self
    }

    /// Sets the number of deferred replies, and of replies behind them, at which no further request is
    /// handled: 32 by default.
    pub fn max_deferred_replies(mut self, count: usize) -> Self {
        self.options.max_deferred_replies = count.max(1);
        self
    }

    /// Sets the reaction to an exhausted memory budget: [`MemoryPolicy::Wait`] by default.
    pub const fn memory_policy(mut self, policy: MemoryPolicy) -> Self {
        self.options.memory_policy = policy;
        self
    }

    /// Sets the time that a client has to log in, to send a request and to read a reply:
    /// `limits.body_timeout_seconds` by default.
    pub const fn transfer_timeout(mut self, timeout: Duration) -> Self {
        self.options.transfer_timeout = Some(timeout);
        self
    }

    /// Sets the time that a client has to read its last replies during the drain. By default, it may
    /// delay the shutdown until `drain.timeout_seconds`.
    pub const fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.options.drain_timeout = Some(timeout);
        self
    }

    /// Starts each connection in plaintext, even if the listener has TLS. The protocol must then
    /// [start TLS](super::Reply::then_start_tls) before it reports a [caller](Protocol::caller).
    pub const fn start_tls_on_request(mut self) -> Self {
        self.options.starts_tls_on_request = true;
        self
    }

    /// Sets the function that is called for a client whose address is over its connection limit. It
    /// returns the bytes to send before the close. A listener with TLS does not call it.
    pub fn on_rejection(mut self, reject: impl Fn() -> Vec<u8> + Send + Sync + 'static) -> Self {
        self.reject = Box::new(reject);
        self
    }

    /// Wraps the future of each connection, for example to run it in another task. Dropping the
    /// returned future must cancel the connection.
    pub fn run_with(mut self, run: impl Fn(Task) -> Task + Send + Sync + 'static) -> Self {
        self.run = Box::new(run);
        self
    }

    /// Serves the [raw listener](crate::config::Listener::raw) of this name. Call it in the start
    /// function; only the first call has an effect.
    pub fn serve<C>(self, context: &Context<C>) {
        let handler = context.listeners().raw_handler(self.name);
        handler.set(self.into_server(context));
    }

    /// Serves sockets that the service has bound itself, such as those that share a port with UDP. They
    /// share one connection limit, and have neither TLS nor the PROXY protocol.
    pub fn serve_on<C>(self, context: &Context<C>, sockets: Vec<TcpListener>) {
        let log = context.listeners().connection_log(self.name);
        let handler = RawHandler::default();
        handler.set(self.into_server(context));
        let shutdown = Shutdown {
            graceful: context.draining.clone(),
            abort: context.stop.clone(),
            ..Shutdown::within(context.drain_period())
        };
        let limits = &context.listeners().limits;
        let sockets = sockets.into_iter().map(Into::into).collect();
        listen::raw::spawn_plain(&context.tasks, sockets, handler, limits, log, shutdown);
    }

    fn into_server<C>(self, context: &Context<C>) -> WeakServer<P> {
        let body_timeout = context.listeners().limits.body_timeout();
        let settings = Settings {
            options: self.options,
            transfer_timeout: self.options.transfer_timeout.unwrap_or(body_timeout),
            drain: Arc::clone(context.drain_period()),
            log: context.listeners().connection_log(self.name),
            budget: context.budget().clone(),
        };
        let server = Arc::new(Server { listener: self, settings: Arc::new(settings) });
        let weak = WeakServer(Arc::downgrade(&server));
        let stop = context.stop.clone();
        context.tasks.spawn_essential("wire_server", async move {
            stop.cancelled().await;
            drop(server);
        });
        weak
    }
}

impl<P> fmt::Debug for Listener<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener")
            .field("name", &self.name)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

struct Server<P> {
    listener: Listener<P>,
    settings: Arc<Settings>,
}

/// The context holds the server weakly. The protocol's closures hold the service, which may hold the
/// context, and such a cycle would keep the data directory open after the stop.
struct WeakServer<P>(Weak<Server<P>>);

impl<P: Protocol> RawServer for WeakServer<P> {
    fn serve(&self, incoming: Incoming) -> Task {
        match self.0.upgrade() {
            Some(server) => Box::pin(server.accept(incoming)),
            None => Box::pin(async {}),
        }
    }

    fn rejection(&self) -> Vec<u8> {
        self.0.upgrade().map(|server| (server.listener.reject)()).unwrap_or_default()
    }
}

impl<P: Protocol> Server<P> {
    /// Performs the TLS handshake, unless the protocol starts it, and then runs the connection.
    async fn accept(self: Arc<Self>, incoming: Incoming) {
        let Incoming { stream, peer, local, tls, listing } = incoming;
        let connection = match tls {
            Some(tls) if !self.settings.options.starts_tls_on_request => {
                let Some(secured) = tls.start(stream, peer).await else { return };
                let client = Client {
                    common_name: secured.common_name,
                    ..self.client(peer, local, listing)
                };
                self.open(client, Either::Right(secured.stream), None)
            }
            tls => {
                let client =
                    Client { must_start_tls: tls.is_some(), ..self.client(peer, local, listing) };
                self.open(client, Either::Left(stream), tls)
            }
        };
        (self.listener.run)(connection).await;
    }

    fn client(&self, address: SocketAddr, local_address: SocketAddr, listing: Listing) -> Client {
        Client {
            address,
            local_address,
            common_name: None,
            must_start_tls: false,
            listing,
            budget: self.settings.budget.clone(),
            pushes: None,
        }
    }

    fn open(
        &self,
        mut client: Client,
        socket: Socket,
        pending_tls: Option<Arc<dyn StartTls>>,
    ) -> Task {
        if let Some(name) = &client.common_name {
            client.listing.set_user(name);
        }
        let protocol = (self.listener.open)(&mut client);
        let settings = Arc::clone(&self.settings);
        let mut connection = Connection::new(protocol, client, socket, pending_tls, settings);
        Box::pin(async move {
            let Err(reason) = connection.serve().await;
            // Boxed, because every open connection holds this future.
            Box::pin(connection.close(reason)).await;
        })
    }
}
