//! HTTP/2 and gRPC on a route: stalled streams, and the status of a call that ends early.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use api::gateway::EndpointHealth;
use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use testkit::eventually;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::support::backend::spawn;
use crate::support::proxy::Proxy;
use crate::support::{REQUEST_TIMEOUT, http, upstream};

/// An upstream with the default flow control windows of 64 KiB, whose behavior the path selects.
#[derive(Clone, Default)]
struct Server {
    is_serving: Arc<AtomicBool>,
    /// Closes all connections.
    crash: CancellationToken,
}

impl Server {
    async fn start(&self, settings: &str) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = self.clone();
        spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let crash = server.crash.clone();
                let connection = server.clone().serve(stream);
                spawn(
                    async move { crash.run_until_cancelled(connection).await.unwrap_or_default() },
                );
            }
        });
        let route = format!(
            "[routes.app]\nmatch.path_prefix = '/'\nendpoints = ['http://{address}']\n\
             protocol = 'http2'\n{settings}"
        );
        Proxy::start_with(&route, |config, _| config.base.drain.timeout_seconds = 1).await
    }

    async fn serve(self, stream: TcpStream) {
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((request, respond))) = connection.accept().await {
            spawn(self.clone().respond(request, respond));
        }
    }

    async fn respond(self, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
        let (head, mut body) = request.into_parts();
        let (action, code) = head.uri.path()[1..].split_once('/').unwrap_or_default();
        let reason = Reason::from(code.parse().unwrap_or(0));
        match action {
            "refuse" => return respond.send_reset(reason),
            "crash" => {
                self.crash.cancel();
                // Dropping `respond` would reset the stream first.
                return pending().await;
            }
            _ => (),
        }
        let response = Response::builder().header("content-type", "application/grpc");
        let mut stream = respond.send_response(response.body(()).unwrap(), false).unwrap();
        let message = match action {
            "large" => vec![0; 30 << 20],
            _ => vec![0, 0, 0, 0, 2, 8, if self.is_serving.load(SeqCst) { 1 } else { 2 }],
        };
        stream.send_data(message.into(), false).unwrap();
        if matches!(action, "large" | "hang") {
            return pending().await;
        }
        while let Some(Ok(data)) = body.data().await {
            body.flow_control().release_capacity(data.len()).unwrap();
        }
        match action {
            "reset" => stream.send_reset(reason),
            _ => stream
                .send_trailers(HeaderMap::from_iter([(chassis::grpc::STATUS, 0.into())]))
                .unwrap(),
        }
    }
}

async fn connect(proxy: &Proxy) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(proxy.gateway.context.listen).await.unwrap();
    let mut client = h2::client::Builder::new();
    let handshake = client.initial_connection_window_size(1 << 30).handshake(stream);
    let (sender, connection) = handshake.await.unwrap();
    spawn(async { drop(connection.await) });
    sender
}

/// Starts a call, whose request stream stays open.
async fn open(
    client: &SendRequest<Bytes>,
    path: &str,
) -> (SendStream<Bytes>, Response<RecvStream>) {
    let request =
        Request::post(format!("http://app{path}")).header("content-type", "application/grpc");
    let mut client = client.clone().ready().await.unwrap();
    let (response, stream) = client.send_request(request.body(()).unwrap(), false).unwrap();
    (stream, tokio::time::timeout(REQUEST_TIMEOUT, response).await.unwrap().unwrap())
}

async fn status(response: Response<RecvStream>) -> Option<u8> {
    let (head, mut body) = response.into_parts();
    let read = async {
        while body.data().await.is_some() {}
        body.trailers().await.unwrap().unwrap_or(head.headers)
    };
    chassis::grpc::status(&tokio::time::timeout(REQUEST_TIMEOUT, read).await.unwrap())
}

async fn call(client: &SendRequest<Bytes>, path: &str, bytes: usize) -> Option<u8> {
    let (mut stream, response) = open(client, path).await;
    // The call may already have ended.
    let _ = stream.send_data(vec![0; bytes].into(), true);
    status(response).await
}

#[tokio::test]
async fn paused_downloads_block_no_other_stream() {
    let proxy = Server::default().start("").await;
    let client = connect(&proxy).await;
    let mut paused = Vec::new();
    for _ in 0..8 {
        let request = Request::get("http://app/large/").body(()).unwrap();
        let response = client.clone().ready().await.unwrap().send_request(request, true).unwrap().0;
        paused.push(response.await.unwrap());
        let other = http().get(proxy.url("/ok/")).send().await.unwrap();
        assert_eq!(other.bytes().await.unwrap().len(), 7);
    }
}

#[tokio::test]
async fn unread_uploads_block_no_other_stream() {
    let proxy = Server::default().start("").await;
    let client = connect(&proxy).await;
    let mut unread = Vec::new();
    for _ in 0..8 {
        let (mut stream, response) = open(&client, "/hang/").await;
        stream.send_data(vec![0; 4 << 20].into(), false).unwrap();
        unread.push((stream, response));
        assert_eq!(call(&client, "/ok/", 200_000).await, Some(0));
    }
}

#[tokio::test]
async fn reset_stream_has_status_that_grpc_assigns_to_its_code() {
    let proxy = Server::default().start("policy.breaker.consecutive_failures = 100").await;
    let client = connect(&proxy).await;
    for (reason, expected) in [(0, 13), (2, 13), (7, 14), (8, 1), (11, 8), (12, 7)] {
        for action in ["refuse", "reset"] {
            let path = format!("/{action}/{reason}");
            assert_eq!(call(&client, &path, 5).await, Some(expected), "{path}");
            assert_eq!(proxy.logged(&path).await["grpc_status"], expected);
        }
    }
    let series = r#"gateway_route_grpc_calls_total{route="app",status="INTERNAL"} 4"#;
    assert!(proxy.metrics().await.contains(series));
}

#[tokio::test]
async fn reset_without_error_cuts_plain_response() {
    let proxy = Server::default().start("").await;
    let mut client = connect(&proxy).await.ready().await.unwrap();
    let request = Request::post("http://app/reset/0").body(()).unwrap();
    let (response, mut upload) = client.send_request(request, false).unwrap();
    let mut body = response.await.unwrap().into_body();
    body.data().await.unwrap().unwrap();
    upload.send_data(Bytes::new(), true).unwrap();
    assert_eq!(body.data().await.unwrap().unwrap_err().reason(), Some(Reason::INTERNAL_ERROR));
}

#[tokio::test]
async fn lost_connection_is_unavailable_before_and_after_headers() {
    let proxy = Server::default().start("").await;
    let client = connect(&proxy).await;
    let (_stream, started) = open(&client, "/hang/").await;
    assert_eq!(call(&client, "/crash/", 5).await, Some(14));
    assert_eq!(status(started).await, Some(14));
}

#[tokio::test]
async fn call_that_outlasts_drain_is_unavailable() {
    let proxy = Server::default().start("").await;
    let (_stream, response) = open(&connect(&proxy).await, "/hang/").await;
    let ((), status) = tokio::join!(proxy.gateway.stop(), status(response));
    assert_eq!(status, Some(14));
}

#[tokio::test]
async fn grpc_health_check_follows_serving_status() {
    let server = Server::default();
    let proxy = server.start("health_check = { grpc_service = 'shop', interval_ms = 100 }").await;
    for health in [EndpointHealth::Ejected, EndpointHealth::Healthy] {
        eventually("the health changes", async || {
            (upstream(&proxy.gateway, "route:app").await.endpoints[0].health == health)
                .then_some(())
        })
        .await;
        server.is_serving.store(true, SeqCst);
    }
}
