//! The metrics of an application, and a server for Prometheus to scrape them.

use std::convert::Infallible;
use std::sync::LazyLock;
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use telemetry::metrics::{Format, Registry};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Further connections wait in the kernel's accept queue.
const MAX_CONNECTIONS: usize = 16;
/// Limits a connection, which serves one request. It is Prometheus's default scrape timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed accept, such as one without a free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

static REGISTRY: LazyLock<Registry> = LazyLock::new(|| {
    let registry = Registry::default();
    telemetry::register_client_metrics(&registry);
    registry
});

/// Returns the metrics of this process: the duration of each outgoing attempt, the requests of
/// [`super::server_layer`] and the counters of the span exporter. The application may register its own.
#[must_use]
pub fn metrics() -> &'static Registry {
    &REGISTRY
}

/// Responds to a scrape of [`metrics`]. It is an axum handler: `.route("/metrics", get(scrape_metrics))`.
pub async fn scrape_metrics(headers: HeaderMap) -> Response<String> {
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let format = Format::for_accept(accept.unwrap_or_default());
    let mut response = Response::new(metrics().scrape(format).await);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(format.content_type()));
    response
}

/// Serves [`metrics`] at `/metrics` until `stop` is cancelled, for a process that has no HTTP server.
/// It uses plain HTTP and checks no token.
#[expect(clippy::disallowed_methods, reason = "only applications run this server")]
pub async fn serve_metrics(listener: TcpListener, stop: &CancellationToken) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(_finished) = connections.join_next() => (),
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(serve_connection(stream));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a metrics connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
}

async fn serve_connection(stream: TcpStream) {
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(respond));
    match timeout(CONNECTION_TIMEOUT, connection).await {
        Ok(Ok(())) => (),
        Ok(Err(error)) => tracing::debug!(%error, "metrics connection failed"),
        Err(_elapsed) => tracing::debug!("metrics connection timed out"),
    }
}

async fn respond(request: Request<Incoming>) -> Result<Response<String>, Infallible> {
    let (head, _body) = request.into_parts();
    if head.uri.path() == "/metrics" {
        return Ok(scrape_metrics(head.headers).await);
    }
    let mut response = Response::new("no such path; the metrics are at /metrics\n".to_owned());
    *response.status_mut() = StatusCode::NOT_FOUND;
    Ok(response)
}
