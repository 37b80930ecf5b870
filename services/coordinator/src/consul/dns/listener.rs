//! The UDP and TCP sockets of the DNS server, with the limits of the HTTP listeners.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chassis::wire::{self, CloseReason, Frame, Input, Protocol, Reply};
use chassis::{Caller, Context, ServiceSettings, StartError};
use runtime::{Spawn as _, dual_stack};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{DnsServer, Transport};
use crate::consul::ConsulSettings;

/// The name of the TCP listener, which is the key of its setting.
const LISTENER: &str = "consul.dns_listen";
/// A query is much shorter, even with EDNS options.
const MAX_QUERY_BYTES: usize = 4096;
/// A TCP client gets no further response while this many bytes wait for it.
const MAX_UNSENT_BYTES: usize = 8 << 10;
/// Attempts to find a port that is free for both protocols, if the setting leaves the port open.
const BIND_ATTEMPTS: usize = 20;

/// The bound sockets. They are bound first, so that a port in use fails startup early.
pub(crate) struct DnsSockets {
    udp: Vec<UdpSocket>,
    tcp: Vec<TcpListener>,
}

impl DnsSockets {
    pub(crate) async fn bind(settings: &ConsulSettings) -> Result<Self, StartError> {
        let mut sockets = Self { udp: Vec::new(), tcp: Vec::new() };
        let addresses = settings.dns_addresses().map_err(StartError::new)?;
        for &address in &addresses {
            let (udp, tcp) = bind(address, &addresses).await.map_err(|error| {
                let message = format!("cannot listen on {address}; choose another `{LISTENER}`");
                StartError::with_source(message, error)
            })?;
            sockets.udp.push(udp);
            sockets.tcp.push(tcp);
        }
        Ok(sockets)
    }

    /// Serves until the drain starts. Queries in flight still get their responses.
    pub(crate) fn serve(self, server: DnsServer, context: &Context<impl ServiceSettings>) {
        if self.tcp.is_empty() {
            return;
        }
        let server = Arc::new(server);
        let max_queries = context.config.base().limits.max_in_flight.min(Semaphore::MAX_PERMITS);
        let udp_server = Arc::new(UdpServer {
            server: Arc::clone(&server),
            queries: Arc::new(Semaphore::new(max_queries)),
            tasks: context.tasks.clone(),
            stop: context.stop.clone(),
        });
        for socket in self.udp {
            if let Ok(address) = socket.local_addr() {
                tracing::info!(%address, "serving DNS over UDP and TCP");
            }
            let serving = Arc::clone(&udp_server).serve(socket);
            context.tasks.spawn_until("dns_udp_listener", context.draining.clone(), serving);
        }
        serve_tcp(server, self.tcp, context);
    }
}

/// Binds the same port for both protocols.
async fn bind(address: SocketAddr, others: &[SocketAddr]) -> io::Result<(UdpSocket, TcpListener)> {
    let mut attempts = if address.port() == 0 { BIND_ATTEMPTS } else { 1 };
    loop {
        let tcp = dual_stack::bind_tcp(address, others).await?;
        match dual_stack::bind_udp(tcp.local_addr()?, others).await {
            Err(_) if attempts > 1 => attempts -= 1,
            udp => return Ok((udp?, tcp)),
        }
    }
}

fn count_dropped(server: &DnsServer) {
    server.responses.with(&["dropped"]).inc();
}

/// The state that the UDP sockets share.
struct UdpServer {
    server: Arc<DnsServer>,
    /// Permits for queries in flight.
    queries: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl UdpServer {
    async fn serve(self: Arc<Self>, socket: UdpSocket) {
        let socket = Arc::new(socket);
        let mut buffer = vec![0; MAX_QUERY_BYTES];
        loop {
            // An error concerns one datagram, such as an earlier response that was not delivered.
            let Ok((len, client)) = socket.recv_from(&mut buffer).await else { continue };
            let Ok(permit) = Arc::clone(&self.queries).try_acquire_owned() else {
                count_dropped(&self.server);
                continue;
            };
            let server = Arc::clone(&self.server);
            let socket = Arc::clone(&socket);
            let query = buffer[..len].to_vec();
            self.tasks.spawn_for_request_until("dns_query", self.stop.clone(), async move {
                if let Some(response) = server.respond(&query, Transport::Udp, client).await {
                    // The client retries if the response is lost.
                    let _lost = socket.send_to(&response, client).await;
                }
                drop(permit);
            });
        }
    }
}

fn serve_tcp(
    server: Arc<DnsServer>,
    sockets: Vec<TcpListener>,
    context: &Context<impl ServiceSettings>,
) {
    let timeout = Duration::from_secs(context.config.base().limits.header_timeout_seconds);
    let rejecting_server = Arc::clone(&server);
    let open = move |client: &mut wire::Client| {
        client.listing.set_protocol("dns");
        TcpConnection {
            server: Arc::clone(&server),
            client: client.address,
            caller: Caller::default(),
            idle_timeout: timeout,
        }
    };
    wire::Listener::new(LISTENER, open)
        .transfer_timeout(timeout)
        .max_output_bytes(MAX_UNSENT_BYTES)
        .on_rejection(move || {
            count_dropped(&rejecting_server);
            // A response needs the ID of a query.
            Vec::new()
        })
        .serve_on(context, sockets);
}

/// One TCP connection. Each message is preceded by its length (RFC 1035, section 4.2.2).
struct TcpConnection {
    server: Arc<DnsServer>,
    client: SocketAddr,
    /// DNS has no login, so this is always the anonymous caller.
    caller: Caller,
    idle_timeout: Duration,
}

impl Protocol for TcpConnection {
    type Request = Frame;

    fn caller(&self) -> Option<&Caller> {
        Some(&self.caller)
    }

    fn decode(&mut self, input: &mut Input) -> Result<Option<Frame>, CloseReason> {
        let Some(prefix) = input.peek() else { return Ok(None) };
        let len = usize::from(u16::from_be_bytes(prefix));
        if len > MAX_QUERY_BYTES {
            return Err(CloseReason::FrameTooLarge);
        }
        Ok(input.take_frame(prefix.len(), len))
    }

    async fn handle(&mut self, query: Frame) -> Reply {
        let Some(response) = self.server.respond(&query.bytes, Transport::Tcp, self.client).await
        else {
            return Reply::close(CloseReason::Malformed);
        };
        match u16::try_from(response.len()) {
            Ok(len) => Reply::bytes([&len.to_be_bytes(), &response[..]].concat()),
            Err(_) => Reply::close(CloseReason::Finished),
        }
    }

    fn idle_timeout(&self) -> Option<Duration> {
        Some(self.idle_timeout)
    }
}
