//! A service with one listener for the test protocol, and a client of that protocol.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};

use chassis::config::{Auth, Base, Extensions, Listener};
use chassis::testing::{self, Running};
use chassis::{Context, ServiceConfig, wire};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use testkit::{TIMEOUT, eventually};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::protocol::{Lines, Shared};

pub(super) const LISTENER: &str = "lines.listen";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Config {
    #[serde(flatten)]
    pub(super) base: Base,
    pub(super) auth: Auth,
}

impl Default for Config {
    fn default() -> Self {
        Self { base: Base::new("trial", 3100, 3101), auth: Auth::default() }
    }
}

impl ServiceConfig for Config {
    const SERVICE: &'static str = "trial";

    fn base(&self) -> &Base {
        &self.base
    }

    fn auth(&self) -> Auth {
        self.auth.clone()
    }

    fn listeners(&self, _: &Extensions) -> Vec<Listener> {
        vec![Listener::raw(LISTENER, ["127.0.0.1:0".to_owned()])]
    }
}

type Configure = fn(wire::Listener<Lines>) -> wire::Listener<Lines>;

/// The settings of a [`Server`].
pub(super) struct Setup {
    pub(super) config: Config,
    pub(super) starts_tls_after_greeting: bool,
    pub(super) listener: Configure,
}

impl Default for Setup {
    fn default() -> Self {
        let listener: Configure = |listener| listener;
        Self { config: Config::default(), starts_tls_after_greeting: false, listener }
    }
}

pub(super) struct Server {
    pub(super) running: Running<Config>,
    pub(super) shared: Arc<Shared>,
}

impl Server {
    pub(super) async fn start(setup: Setup) -> Self {
        let Setup { config, starts_tls_after_greeting, listener } = setup;
        let created = OnceLock::new();
        let start = async |context: Context<Config>| {
            let shared = Arc::clone(created.get_or_init(|| {
                Arc::new(Shared {
                    tokens: context.token_verifier(),
                    starts_tls_after_greeting,
                    permits: Semaphore::new(0),
                    waiters: 0.into(),
                    subscribers: Vec::new().into(),
                    handled: Vec::new().into(),
                })
            }));
            let open = move |client: &mut wire::Client| Lines::new(&shared, client);
            listener(wire::Listener::new(LISTENER, open)).serve(&context);
            Ok(testing::without_routes())
        };
        let running = testing::start(config, start).await;
        Self { running, shared: created.into_inner().unwrap() }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.running.context.listeners().addresses(LISTENER)[0]
    }

    /// Connects, and reads the greeting.
    pub(super) async fn connect(&self) -> Peer<TcpStream> {
        let mut peer = Peer::new(TcpStream::connect(self.address()).await.unwrap());
        assert!(peer.line().await.starts_with("INFO "));
        peer
    }

    pub(super) fn handled(&self) -> Vec<String> {
        self.shared.handled.lock().unwrap().clone()
    }

    pub(super) async fn wait_for_waiters(&self, count: usize) {
        eventually("the requests wait", async || self.shared.waiters.load(SeqCst) == count).await;
    }

    /// Waits until exactly one connection was closed for `reason`.
    pub(super) async fn wait_for_close(&self, reason: &str) {
        let series = format!(
            "listener_closed_connections_total{{listener=\"{LISTENER}\",reason=\"{reason}\"}} 1\n"
        );
        eventually(&series, async || {
            let format = telemetry::metrics::Format::for_accept("");
            self.running.context.metrics.encode(format).contains(&series)
        })
        .await;
    }
}

/// The client's side of a connection.
pub(super) struct Peer<S>(pub(super) BufReader<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Peer<S> {
    pub(super) fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    pub(super) async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Returns the next line, which is empty at the end of the stream.
    pub(super) async fn line(&mut self) -> String {
        let mut line = String::new();
        timeout(TIMEOUT, self.0.read_line(&mut line)).await.expect("a line arrives").unwrap();
        line.trim_end().to_owned()
    }

    pub(super) async fn call(&mut self, request: &str) -> String {
        self.send(&format!("{request}\n")).await;
        self.line().await
    }

    /// Returns the lines up to the end of the stream.
    pub(super) async fn remaining_lines(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            match self.line().await {
                line if line.is_empty() => return lines,
                line => lines.push(line),
            }
        }
    }
}

impl Peer<TcpStream> {
    /// Performs a handshake with a server whose certificate is that of `config`.
    pub(super) async fn start_tls(
        self,
        config: &Config,
    ) -> std::io::Result<Peer<TlsStream<TcpStream>>> {
        let mut roots = rustls::RootCertStore::empty();
        let certificate = CertificateDer::from_pem_file(&config.base.tls.certificate_file);
        roots.add(certificate.unwrap()).unwrap();
        let provider = Arc::new(tls_provider::ring());
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(client));
        connector.connect("trial".try_into().unwrap(), self.0.into_inner()).await.map(Peer::new)
    }
}
