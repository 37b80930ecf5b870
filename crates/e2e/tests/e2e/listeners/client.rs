//! A client that speaks any described protocol, and can misbehave.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use socket2::{SockFilter, SockRef};
use testkit::TIMEOUT;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::protocols::{ParsedReply, Protocol};
use super::server::Server;

pub(super) struct Client<S = TcpStream> {
    protocol: &'static Protocol,
    stream: S,
    input: Vec<u8>,
    /// The protocol's handshake, until it has been sent.
    handshake: Vec<u8>,
}

impl Client {
    pub(super) async fn connect(server: &Server) -> Self {
        Self::connect_with(server, TcpSocket::new_v4().unwrap()).await
    }

    pub(super) async fn connect_from(server: &Server, address: Ipv4Addr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from((address, 0))).unwrap();
        Self::connect_with(server, socket).await
    }

    /// Connects so that a few replies fill the kernel's buffers. Linux sizes the server's send buffer by
    /// the client's segment size, and would allow megabytes on loopback.
    pub(super) async fn connect_with_small_buffers(server: &Server) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        SockRef::from(&socket).set_tcp_mss(1000).unwrap();
        Self::connect_with(server, socket).await
    }

    async fn connect_with(server: &Server, socket: TcpSocket) -> Self {
        let stream = socket.connect(server.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let handshake = (server.protocol.handshake)();
        Self { protocol: server.protocol, stream, input: Vec::new(), handshake }
    }

    /// Makes the kernel drop every packet for this socket before TCP sees it. As with a machine that has
    /// lost power, the server then gets neither an acknowledgement nor a reset.
    pub(super) fn vanish(&self) {
        /// `BPF_RET | BPF_K`: accepts as many bytes of the packet as its operand says.
        const RETURN_CONSTANT: u16 = 0x06;
        let drop_packet = SockFilter::new(RETURN_CONSTANT, 0, 0, 0);
        SockRef::from(&self.stream).attach_filter(&[drop_packet]).unwrap();
    }

    /// Performs a handshake with a server that has `certificate` for `localhost`.
    pub(super) async fn start_tls(
        mut self,
        certificate: CertificateDer<'static>,
    ) -> io::Result<Client<TlsStream<TcpStream>>> {
        while self.protocol.greets_before_tls && !self.input.ends_with(b"\n") {
            assert!(self.read().await, "the server sends its greeting");
        }
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate).unwrap();
        let provider = Arc::new(tls_provider::ring());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector.connect("localhost".try_into().unwrap(), self.stream).await?;
        Ok(Client { protocol: self.protocol, stream, input: Vec::new(), handshake: self.handshake })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub(super) async fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let handshake = std::mem::take(&mut self.handshake);
        self.stream.write_all(&[&handshake, bytes].concat()).await?;
        self.stream.flush().await
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).await.expect("the connection is open");
    }

    pub(super) async fn send_request(&mut self, id: u16) {
        self.send(&(self.protocol.request)(id)).await;
    }

    /// Returns false if the server has closed or reset the connection.
    async fn read(&mut self) -> bool {
        let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.input)).await;
        matches!(read.expect("the server replies or closes in time"), Ok(1..))
    }

    /// Returns `None` if the server has closed the connection.
    pub(super) async fn next_reply(&mut self) -> Option<ParsedReply> {
        loop {
            if let Some(reply) = (self.protocol.parse_reply)(&self.input) {
                self.input.drain(..reply.len);
                return Some(reply);
            }
            if !self.read().await {
                return None;
            }
        }
    }

    pub(super) async fn expect_reply(&mut self, id: u16) {
        let reply = self.next_reply().await.expect("the connection is open");
        assert_eq!(reply.id, Some(id));
    }

    /// Checks that a request that needs the login gets its reply.
    pub(super) async fn expect_service(&mut self) {
        self.send_request(1).await;
        self.expect_reply(1).await;
    }

    pub(super) async fn log_in(&mut self, token: &str) {
        self.handshake.clear();
        for request in (self.protocol.login)(token) {
            self.send(&request).await;
            self.next_reply().await.expect("the login gets a reply");
        }
    }

    /// Discards input until the server closes the connection.
    pub(super) async fn expect_close(mut self) {
        while self.read().await {
            self.input.clear();
        }
    }
}
