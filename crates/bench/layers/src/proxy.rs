//! A proxy for requests without a body, with one upstream and a pool of hyper connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, VIA};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use mutex::Mutex;
use resilience::SystemClock;
use resilience::balance::{self, EndpointSet, Report, Tried};
use resilience::budget::{self, BudgetHandle};
use telemetry::client::Peer;
use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;

use crate::Layer;

const TIMEOUT: Duration = Duration::from_secs(30);

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_ATTEMPT: HeaderName = HeaderName::from_static("x-attempt");
const X_DEADLINE_MS: HeaderName = HeaderName::from_static("x-deadline-ms");

type Outbound = Request<Empty<Bytes>>;

pub(crate) struct Proxy {
    upstream: SocketAddr,
    layer: Layer,
    tasks: TaskTracker,
    idle: Mutex<Vec<SendRequest<Empty<Bytes>>>>,
    endpoints: EndpointSet<SocketAddr, ()>,
    budget: BudgetHandle,
    metrics: Peer,
}

impl Proxy {
    pub(crate) fn new(upstream: SocketAddr, layer: Layer, tasks: TaskTracker) -> Self {
        let endpoints = EndpointSet::new(balance::Config::default());
        endpoints.replace([upstream], |_| ());
        let budget = BudgetHandle::new(budget::Config::default(), SystemClock);
        let metrics = Peer::new(&upstream.ip().to_string(), upstream.port());
        Self { upstream, layer, tasks, idle: Mutex::default(), endpoints, budget, metrics }
    }

    pub(crate) fn forward<B>(
        self: Arc<Self>,
        request: Request<B>,
        client: SocketAddr,
    ) -> impl Future<Output = io::Result<Response<Incoming>>> + use<B> {
        let mut request = request.map(|_| Empty::new());
        if self.layer >= Layer::Headers {
            add_headers(request.headers_mut(), client);
        }
        async move {
            let attempt =
                (self.layer >= Layer::Telemetry).then(|| self.metrics.begin(request.method()));
            let response = if self.layer >= Layer::Policies {
                self.send_with_policies(request).await?
            } else {
                self.send(request).await?
            };
            if let Some(attempt) = attempt {
                attempt.answered(response.status().as_u16());
            }
            Ok(response)
        }
    }

    async fn send_with_policies(&self, request: Outbound) -> io::Result<Response<Incoming>> {
        self.budget.record_request();
        let picked = self.endpoints.pick(&Tried::default()).map_err(io::Error::other)?;
        let response = tokio::time::timeout(TIMEOUT, self.send(request)).await??;
        picked.report(Report::Answered);
        Ok(response)
    }

    async fn send(&self, request: Outbound) -> io::Result<Response<Incoming>> {
        let idle = self.idle.lock().pop();
        let mut sender = match idle {
            Some(sender) => sender,
            None => Box::pin(self.connect()).await?,
        };
        // The connection may still be reading the body of its last response.
        sender.ready().await.map_err(io::Error::other)?;
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        self.idle.lock().push(sender);
        Ok(response)
    }

    #[expect(clippy::disallowed_methods, reason = "the baseline has none of Quartet's layers")]
    async fn connect(&self) -> io::Result<SendRequest<Empty<Bytes>>> {
        let stream = TcpStream::connect(self.upstream).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        self.tasks.spawn(connection);
        Ok(sender)
    }
}

fn add_headers(headers: &mut HeaderMap, client: SocketAddr) {
    let address = HeaderValue::try_from(client.ip().to_string());
    headers.insert(X_FORWARDED_FOR, address.expect("an address is a valid header value"));
    if let Some(host) = headers.get(HOST).cloned() {
        headers.insert(X_FORWARDED_HOST, host);
    }
    headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static("http"));
    headers.append(VIA, HeaderValue::from_static("1.1 gateway-1.00000000"));
    headers.insert(X_ATTEMPT, HeaderValue::from_static("1"));
    headers.insert(X_DEADLINE_MS, HeaderValue::from(TIMEOUT.as_millis() as u64));
}
