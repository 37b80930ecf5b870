//! A scripted webhook endpoint that records the requests it receives.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use runtime::net::TcpListener;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The endpoint's reaction to one request.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// Responds with this status line and these headers.
    Respond(&'static str),
    /// Accepts the request after this time.
    AcceptAfter(Duration),
    /// Reads the request and never responds.
    Hang,
    /// Reads the request and closes the connection.
    HangUp,
    /// Applies the action to bodies that start with `poison`, and accepts all others.
    OnPoison(&'static Self),
}

pub(crate) const OK: Action = Action::Respond("204 No Content\r\n");

#[derive(Clone, Debug)]
pub(crate) struct Received {
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Received {
    pub(crate) fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(header, _)| header == name);
        found.map_or("", |(_, value)| value)
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    /// Verifies the Standard Webhooks HMAC-SHA256 signature against `secret`, as a receiver would.
    pub(crate) fn is_signed(&self, secret: &str) -> bool {
        let key = BASE64.decode(secret.strip_prefix("whsec_").unwrap()).unwrap();
        let id = self.header("webhook-id");
        let at = self.header("webhook-timestamp");
        let mut block = [0_u8; 64];
        block[..key.len()].copy_from_slice(&key);
        let inner = Sha256::new()
            .chain_update(block.map(|byte| byte ^ 0x36))
            .chain_update(format!("{id}.{at}."))
            .chain_update(&self.body)
            .finalize();
        let outer = Sha256::new()
            .chain_update(block.map(|byte| byte ^ 0x5c))
            .chain_update(inner)
            .finalize();
        let expected = format!("v1,{}", BASE64.encode(outer));
        self.header("webhook-signature").split(' ').any(|signature| signature == expected)
    }
}

/// A self-signed certificate and its key.
pub(crate) struct Certificate {
    pub(crate) pem: String,
    der: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

impl Certificate {
    pub(crate) fn of(host: &str) -> Self {
        let generated = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(generated.signing_key.serialize_der().into());
        Self { pem: generated.cert.pem(), der: generated.cert.der().clone(), key }
    }

    fn acceptor(&self) -> TlsAcceptor {
        let provider = Arc::new(tls_provider::ring());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![self.der.clone()], self.key.clone_key());
        TlsAcceptor::from(Arc::new(config.unwrap()))
    }
}

pub(crate) struct Endpoint {
    pub(crate) url: String,
    calls: watch::Receiver<Vec<Received>>,
    script: Arc<Mutex<Script>>,
    /// Stops the endpoint when dropped.
    _shutdown: tokio_util::sync::DropGuard,
}

impl Endpoint {
    /// Starts an endpoint that follows `script`, then applies `fallback` to all further requests.
    pub(crate) async fn start(script: &[Action], fallback: Action) -> Self {
        Self::start_with(script, fallback, None).await
    }

    /// Like [`start`](Self::start), with TLS.
    pub(crate) async fn start_tls(
        script: &[Action],
        fallback: Action,
        certificate: &Certificate,
    ) -> Self {
        Self::start_with(script, fallback, Some(certificate.acceptor())).await
    }

    async fn start_with(
        script: &[Action],
        fallback: Action,
        acceptor: Option<TlsAcceptor>,
    ) -> Self {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let scheme = if acceptor.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}/hook", listener.local_addr().unwrap());
        let actions = script.iter().cloned().collect();
        let script = Arc::new(Mutex::new(Script { actions, fallback }));
        let (sender, calls) = watch::channel(Vec::new());
        let end = tokio_util::sync::CancellationToken::new();
        let stopped = end.clone();
        let shared_script = script.clone();
        let sender = Arc::new(sender);
        let tasks = tokio_util::task::TaskTracker::new();
        let connections = tasks.clone();
        #[expect(clippy::disallowed_methods, reason = "the receiver is not a node")]
        tasks.spawn(end.clone().run_until_cancelled_owned(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                let shared_script = shared_script.clone();
                let sender = sender.clone();
                let serve = async move {
                    let Some(acceptor) = acceptor else {
                        return serve(stream, shared_script, sender).await;
                    };
                    if let Ok(stream) = acceptor.accept(stream).await {
                        serve(stream, shared_script, sender).await;
                    }
                };
                connections.spawn(stopped.clone().run_until_cancelled_owned(serve));
            }
        }));
        Self { url, calls, script, _shutdown: end.drop_guard() }
    }

    /// Discards the script and applies `fallback` to all further requests.
    pub(crate) fn switch_to(&self, fallback: Action) {
        *self.script.lock().unwrap() = Script { actions: VecDeque::new(), fallback };
    }

    pub(crate) fn count(&self) -> usize {
        self.calls.borrow().len()
    }

    /// Waits for at least `count` requests, and returns all that were received.
    pub(crate) async fn calls(&self, count: usize) -> Vec<Received> {
        let mut calls = self.calls.clone();
        let enough = calls.wait_for(|calls| calls.len() >= count);
        let enough = tokio::time::timeout(Duration::from_secs(60), enough).await;
        enough
            .unwrap_or_else(|_| panic!("{} of {count} requests arrived", self.count()))
            .unwrap()
            .clone()
    }
}

/// The responses of the endpoint.
struct Script {
    /// One action for each of the next requests.
    actions: VecDeque<Action>,
    /// The action for all further requests.
    fallback: Action,
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    script: Arc<Mutex<Script>>,
    calls: Arc<watch::Sender<Vec<Received>>>,
) {
    while let Some(received) = read(&mut stream).await {
        let action = {
            let mut script = script.lock().unwrap();
            let fallback = script.fallback.clone();
            script.actions.pop_front().unwrap_or(fallback)
        };
        let action = match action {
            Action::OnPoison(action) if received.body.starts_with(b"poison") => action.clone(),
            Action::OnPoison(_) => OK,
            action => action,
        };
        calls.send_modify(|calls| calls.push(received));
        match action {
            Action::Respond(head) => {
                let response = format!("HTTP/1.1 {head}content-length: 0\r\n\r\n");
                if stream.write_all(response.as_bytes()).await.is_err() {
                    return;
                }
            }
            Action::AcceptAfter(delay) => {
                tokio::time::sleep(delay).await;
                if stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.is_err()
                {
                    return;
                }
            }
            Action::Hang => std::future::pending().await,
            Action::HangUp | Action::OnPoison(_) => return,
        }
    }
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Option<Received> {
    let mut bytes = Vec::new();
    let head = loop {
        if let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break end;
        }
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    };
    let text = String::from_utf8(bytes[..head].to_vec()).unwrap();
    let headers: Vec<(String, String)> = text
        .lines()
        .skip(1)
        .map(|line| line.split_once(':').unwrap())
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let length = headers.iter().find(|(name, _)| name == "content-length");
    let length: usize = length.map_or(0, |(_, length)| length.parse().unwrap());
    let mut body = bytes.split_off(head + 4);
    while body.len() < length {
        stream.read_buf(&mut body).await.ok()?;
    }
    Some(Received { headers, body })
}
