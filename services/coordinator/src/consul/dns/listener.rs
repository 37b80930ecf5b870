//! The UDP and TCP sockets of the DNS server, with the limits of the HTTP listeners.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chassis::config::LimitSettings;
use chassis::connection_limit::ConnectionLimit;
use chassis::{Context, ServiceSettings, StartError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{DnsServer, Transport};
use crate::consul::ConsulSettings;

/// A query is much shorter, even with EDNS options.
const MAX_QUERY_BYTES: usize = 4096;
/// Attempts to find a port that is free for both protocols, if the setting leaves the port open.
const BIND_ATTEMPTS: usize = 20;

/// The bound sockets. They are bound first, so that a port in use fails startup early.
pub(crate) struct DnsSockets(Vec<(UdpSocket, TcpListener)>);

struct Shared {
    server: DnsServer,
    /// Permits for UDP queries.
    queries: Arc<Semaphore>,
    connections: ConnectionLimit,
    /// The time that a TCP client has to send a query, and to read a response.
    io_timeout: Duration,
    tasks: TaskTracker,
    draining: CancellationToken,
    stop: CancellationToken,
}

impl DnsSockets {
    pub(crate) async fn bind(settings: &ConsulSettings) -> Result<Self, StartError> {
        let mut sockets = Vec::new();
        for address in settings.dns_addresses().map_err(StartError::new)? {
            let message = format!("cannot listen on {address}; choose another `consul.dns_listen`");
            sockets.push(bind(address).await.map_err(|it| StartError::with_source(message, it))?);
        }
        Ok(Self(sockets))
    }

    /// Serves until the drain starts. Queries in flight still get their responses.
    pub(crate) fn serve(self, server: DnsServer, context: &Context<impl ServiceSettings>) {
        let limits: &LimitSettings = &context.config.base().limits;
        let shared = Arc::new(Shared {
            server,
            queries: Arc::new(Semaphore::new(limits.max_in_flight.min(Semaphore::MAX_PERMITS))),
            connections: ConnectionLimit::for_clients(limits),
            io_timeout: Duration::from_secs(limits.header_timeout_seconds),
            tasks: context.tasks.clone(),
            draining: context.draining.clone(),
            stop: context.stop.clone(),
        });
        for (udp, tcp) in self.0 {
            if let Ok(address) = udp.local_addr() {
                tracing::info!(%address, "serving DNS over UDP and TCP");
            }
            let serve = futures_util::future::join(
                Arc::clone(&shared).serve_udp(udp),
                Arc::clone(&shared).serve_tcp(tcp),
            );
            context.tasks.spawn(context.draining.clone().run_until_cancelled_owned(serve));
        }
    }
}

async fn bind(address: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    let mut attempts = if address.port() == 0 { BIND_ATTEMPTS } else { 1 };
    loop {
        let tcp = TcpListener::bind(address).await?;
        match UdpSocket::bind(tcp.local_addr()?).await {
            Err(_) if attempts > 1 => attempts -= 1,
            udp => return Ok((udp?, tcp)),
        }
    }
}

impl Shared {
    async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let (socket, mut buffer) = (Arc::new(socket), vec![0; MAX_QUERY_BYTES]);
        loop {
            // An error concerns one datagram, such as an earlier response that was not delivered.
            let Ok((len, client)) = socket.recv_from(&mut buffer).await else { continue };
            let Ok(permit) = Arc::clone(&self.queries).try_acquire_owned() else {
                self.server.responses.with(&["dropped"]).inc();
                continue;
            };
            let (shared, socket, query) =
                (Arc::clone(&self), Arc::clone(&socket), buffer[..len].to_vec());
            self.spawn(async move {
                if let Some(response) = shared.server.respond(&query, Transport::Udp).await {
                    // The client retries if the response is lost.
                    let _lost = socket.send_to(&response, client).await;
                }
                drop(permit);
            });
        }
    }

    async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        loop {
            let (stream, _, Some(permit)) = self.connections.accept(&listener).await else {
                self.server.responses.with(&["dropped"]).inc();
                continue;
            };
            let shared = Arc::clone(&self);
            self.spawn(async move {
                let _closed = shared.serve_connection(stream).await;
                drop(permit);
            });
        }
    }

    /// Each message is preceded by its length (RFC 1035, section 4.2.2).
    async fn serve_connection(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        loop {
            let read = timeout(self.io_timeout, read_query(&mut stream));
            let Some(query) = self.draining.run_until_cancelled(read).await else { return Ok(()) };
            let Some(response) = self.server.respond(&query??, Transport::Tcp).await else {
                return Ok(());
            };
            let len = u16::try_from(response.len()).map_err(io::Error::other)?;
            timeout(
                self.io_timeout,
                stream.write_all(&[&len.to_be_bytes(), &response[..]].concat()),
            )
            .await??;
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(task));
    }
}

async fn read_query(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let len = usize::from(stream.read_u16().await?);
    if len > MAX_QUERY_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut query = vec![0; len];
    stream.read_exact(&mut query).await?;
    Ok(query)
}
