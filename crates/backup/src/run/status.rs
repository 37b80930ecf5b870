//! Serves the archiver's metrics and health over plain HTTP.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::metrics::Metrics;
use crate::clock;

/// The age of the newest recoverable point above which `/readyz` fails.
const MAX_READY_AGE_MS: u64 = 60_000;
/// Further connections wait in the kernel's accept queue.
const MAX_CONNECTIONS: usize = 16;
/// Limits a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
pub(super) async fn serve(listener: TcpListener, metrics: Metrics) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_finished) = connections.join_next() => (),
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(serve_connection(stream, metrics.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
}

async fn serve_connection(stream: TcpStream, metrics: Metrics) {
    let service = service_fn(|request| respond(request, metrics.clone()));
    let connection =
        http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    if !matches!(timeout(CONNECTION_TIMEOUT, connection).await, Ok(Ok(()))) {
        tracing::debug!("a connection has failed or timed out");
    }
}

async fn respond(
    request: Request<Incoming>,
    metrics: Metrics,
) -> Result<Response<String>, Infallible> {
    let (head, _body) = request.into_parts();
    let (status, text) = match head.uri.path() {
        "/metrics" => return Ok(client::app::scrape_metrics(head.headers).await),
        "/livez" | "/healthz" => (StatusCode::OK, "ok".to_owned()),
        "/readyz" => match check_readiness(metrics.newest_point_ms(), clock::now_ms()) {
            Ok(()) => (StatusCode::OK, "ok".to_owned()),
            Err(reason) => {
                let groups = metrics.lag().map(|lag| format!(": {lag}")).unwrap_or_default();
                (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}{groups}"))
            }
        },
        _ => (StatusCode::NOT_FOUND, "no such path; use /metrics, /livez or /readyz".to_owned()),
    };
    let mut response = Response::new(text + "\n");
    *response.status_mut() = status;
    Ok(response)
}

fn check_readiness(newest_point_ms: Option<u64>, now_ms: u64) -> Result<(), String> {
    let point_ms = newest_point_ms.ok_or("the archive has no recoverable point yet")?;
    let age_ms = now_ms.saturating_sub(point_ms);
    if age_ms > MAX_READY_AGE_MS {
        return Err(format!("the newest recoverable point is {} seconds old", age_ms / 1000));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archiver_is_ready_only_with_recent_point() {
        assert!(check_readiness(None, 1000).is_err());
        assert!(check_readiness(Some(1000), 61_000).is_ok());
        assert!(check_readiness(Some(1000), 61_001).is_err());
    }
}
