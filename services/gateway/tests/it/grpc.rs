//! gRPC over HTTP/2 on both sides: streaming, trailers and multiplexing.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use api::gateway::BreakerState;
use bytes::Bytes;
use chassis::testing::Running;
use futures_util::future::join_all;
use gateway::{Config, Endpoints};
use http::{HeaderMap, Request, Response, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use runtime::Executor;
use testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Barrier, mpsc};

use crate::support::backend::spawn;
use crate::support::raw::{RawClient, status};
use crate::support::{Backend, gateway_with, http, http2, upstream};

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// A gRPC server that echoes each message and counts its connections.
struct Echo {
    url: String,
    connections: Arc<AtomicUsize>,
}

impl Echo {
    async fn start() -> Self {
        Self::serve(200, Arc::new(Barrier::new(1))).await
    }

    /// Allows `streams` concurrent calls per connection, and responds once enough calls have
    /// reached the barrier `all`.
    async fn serve(streams: u32, all: Arc<Barrier>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, SeqCst);
                let all = Arc::clone(&all);
                let service = service_fn(move |request| {
                    let all = Arc::clone(&all);
                    async move {
                        all.wait().await;
                        echo(request).await
                    }
                });
                spawn(async move {
                    let mut http = hyper::server::conn::http2::Builder::new(Executor::SERVER);
                    let http = http.max_concurrent_streams(streams);
                    let _ = http.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Self { url, connections }
    }
}

async fn echo(request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
    assert_eq!(
        (request.version(), &request.headers()["te"]),
        (Version::HTTP_2, &"trailers".parse().unwrap())
    );
    let mut response =
        Response::builder().header("content-type", "application/grpc").header("x-host", host);
    if let Some(remaining) = request.headers().get("grpc-timeout") {
        response = response.header("x-left", remaining);
    }
    let message = request.into_body().collect().await.unwrap().to_bytes();
    let trailers = async {
        Some(Ok(HeaderMap::from_iter([("grpc-status".parse().unwrap(), "0".parse().unwrap())])))
    };
    Ok(response.body(Full::new(message).with_trailers(trailers).boxed_unsync()).unwrap())
}

async fn start(url: &str) -> Running<Config> {
    start_with(url, |_| ()).await
}

async fn start_with(url: &str, change: impl FnOnce(&mut Config)) -> Running<Config> {
    gateway_with(&[], |config| {
        let endpoints = vec![url.to_owned()];
        let protocol = api::gateway::Protocol::Http2;
        let replica = Endpoints { endpoints, protocol, ..Endpoints::default() };
        config.upstreams.insert("replica".to_owned(), replica);
        change(config);
    })
    .await
}

async fn connect(gateway: &Running<Config>) -> SendRequest<Body> {
    let stream = TcpStream::connect(gateway.context.listen).await.unwrap();
    let http = hyper::client::conn::http2::Builder::new(Executor::CLIENT);
    let (sender, connection) = http.handshake(TokioIo::new(stream)).await.unwrap();
    spawn(async move {
        let _ = connection.await;
    });
    sender
}

fn call(gateway: &Running<Config>, path: &str, message: &str) -> Request<Body> {
    let message = Full::new(Bytes::from(message.to_owned()));
    streamed(gateway, path, message.boxed_unsync())
}

fn streamed(gateway: &Running<Config>, path: &str, messages: Body) -> Request<Body> {
    let request = Request::post(format!("{}{path}", gateway.url)).header("te", "trailers");
    request.header("content-type", "application/grpc+proto").body(messages).unwrap()
}

/// Returns a streaming request body and the sender that feeds it.
fn messages() -> (mpsc::Sender<&'static str>, Body) {
    let (sender, mut receiver) = mpsc::channel(1);
    let messages = futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx));
    let frame = |message: &'static str| Ok(Frame::data(Bytes::from_static(message.as_bytes())));
    let messages = futures_util::StreamExt::map(messages, frame);
    (sender, StreamBody::new(messages).boxed_unsync())
}

#[tokio::test]
async fn call_is_forwarded_with_trailers() {
    let echo = Echo::start().await;
    let gateway = start(&echo.url).await;
    let mut client = connect(&gateway).await;
    let response =
        client.send_request(call(&gateway, "/replica/pkg.Service/Call", "hello")).await.unwrap();
    assert_eq!(response.headers()["x-host"], gateway.context.listen.to_string().as_str());
    let response = response.into_body().collect().await.unwrap();
    assert_eq!(response.trailers().unwrap()["grpc-status"], "0");
    assert_eq!(response.to_bytes(), "hello");
}

/// Makes `count` concurrent calls.
async fn call_all(gateway: &Running<Config>, count: usize) {
    let client = connect(gateway).await;
    let calls = (0..count).map(|number| {
        let mut client = client.clone();
        let call = call(gateway, "/replica/x", &number.to_string());
        async move {
            let response = client.send_request(call).await.unwrap().into_body().collect().await;
            assert_eq!(response.unwrap().to_bytes(), number.to_string());
        }
    });
    join_all(calls).await;
}

#[tokio::test]
async fn many_calls_share_few_connections() {
    let echo = Echo::start().await;
    let gateway = start(&echo.url).await;
    call_all(&gateway, 150).await;
    let connections = echo.connections.load(SeqCst);
    assert!((1..=3).contains(&connections), "{connections}");
}

#[tokio::test]
async fn p4_max_concurrent_streams_of_endpoint_is_respected() {
    let echo = Echo::serve(10, Arc::new(Barrier::new(80))).await;
    let gateway = start(&echo.url).await;
    call_all(&gateway, 80).await;
    assert_eq!(echo.connections.load(SeqCst), 8);
}

#[tokio::test]
async fn pool_opens_minimum_connections_before_first_call() {
    let echo = Echo::start().await;
    let gateway = start_with(&echo.url, |config| {
        config.pool.min_open = 2;
        config.pool.idle_timeout_ms = 600_000;
    })
    .await;
    let open = async || (echo.connections.load(SeqCst) == 2).then_some(());
    eventually("both connections are open", open).await;
    call_all(&gateway, 1).await;
    assert_eq!(echo.connections.load(SeqCst), 2);
}

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

fn frame(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = payload.len() as u8;
    let flags = if kind == HEADERS { 5 } else { 0 };
    [&[0, 0, length, kind, flags], &stream.to_be_bytes()[..], payload].concat()
}

/// Starts an HTTP/2 server that responds to the first request with the frame from `reject`, and to
/// all others with 200.
async fn reject_once(reject: fn(u32) -> Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let requests = Arc::clone(&requests);
            let serve = async move {
                stream.write_all(&frame(SETTINGS, 0, &[])).await?;
                stream.read_exact(&mut [0; 24]).await?;
                loop {
                    let mut head = [0; 9];
                    stream.read_exact(&mut head).await?;
                    let [_, high, low, kind, _, id @ ..] = head;
                    let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
                    stream.read_exact(&mut payload).await?;
                    let id = u32::from_be_bytes(id);
                    let response = match kind {
                        HEADERS if requests.fetch_add(1, SeqCst) == 0 => reject(id),
                        HEADERS => frame(HEADERS, id, &[0x88]),
                        _ => continue,
                    };
                    stream.write_all(&response).await?;
                }
            };
            spawn(async move {
                let _: std::io::Result<()> = serve.await;
            });
        }
    });
    url
}

#[tokio::test]
async fn unprocessed_stream_is_retried_without_counting_failure() {
    let rejections: [fn(u32) -> Vec<u8>; 2] = [
        |id| frame(RST_STREAM, id, &7_u32.to_be_bytes()),
        // A last stream ID of 0 means that the server has processed no stream.
        |_| frame(GOAWAY, 0, &[0; 8]),
    ];
    for reject in rejections {
        let gateway = start(&reject_once(reject).await).await;
        for _ in 0..2 {
            let response =
                http2().post(format!("{}/replica/x", gateway.url)).body("b").send().await;
            assert_eq!(response.unwrap().status(), 200);
        }
        let endpoint = &upstream(&gateway, "replica").await.endpoints[0];
        assert_eq!((endpoint.failures, endpoint.breaker), (0, BreakerState::Closed));
    }
}

#[tokio::test]
async fn b2_grpc_stream_is_exempt_from_body_limit_and_timeouts() {
    let echo = Echo::start().await;
    let plain = Backend::always("").await;
    let gateway = start_with(&echo.url, |config| {
        let broker = config.upstreams.get_mut("broker").expect("the upstream is configured");
        broker.endpoints = vec![plain.url.clone()];
        config.base.limits.max_body_bytes = 10;
        config.base.limits.body_timeout_seconds = 1;
        config.base.limits.request_timeout_seconds = 1;
    })
    .await;
    let (sender, messages) = messages();
    let mut client = connect(&gateway).await;
    let response = client.send_request(streamed(&gateway, "/replica/x", messages));
    let send_messages = async {
        sender.send("more than ").await.unwrap();
        // An ordinary request that starts later times out first, which shows that the timeouts have
        // passed.
        let mut raw = RawClient::connect(&gateway.url).await;
        raw.send("POST /broker/x HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\n\r\n").await;
        assert_ne!(status(&raw.read_head().await), 200);
        sender.send("10 bytes").await.unwrap();
        drop(sender);
    };
    let (response, ()) = tokio::join!(response, send_messages);
    let response = response.unwrap().into_body().collect().await.unwrap();
    assert_eq!(response.to_bytes(), "more than 10 bytes");
}

#[tokio::test]
async fn grpc_timeout_is_propagated_and_enforced() {
    let echo = Echo::start().await;
    let gateway = start(&echo.url).await;
    let mut client = connect(&gateway).await;
    let timed = |mut call: Request<Body>, limit: &str| {
        call.headers_mut().insert("grpc-timeout", limit.parse().unwrap());
        call
    };
    let response =
        client.send_request(timed(call(&gateway, "/replica/x", "m"), "60S")).await.unwrap();
    let remaining = response.headers()["x-left"].to_str().unwrap();
    let remaining: u32 = remaining.strip_suffix('m').unwrap().parse().unwrap();
    assert!((1..60_000).contains(&remaining), "{remaining}");
    // The request body never ends, so the server never responds.
    let (_sender, messages) = messages();
    let late = timed(streamed(&gateway, "/replica/x", messages), "200m");
    let response = client.send_request(late).await.unwrap();
    assert_eq!(response.headers()["grpc-status"], "4", "{response:?}");
}

#[tokio::test]
async fn gateway_rejection_is_returned_as_grpc_status() {
    let echo = Echo::start().await;
    let gateway = start(&echo.url).await;
    let mut client = connect(&gateway).await;
    let response = client.send_request(call(&gateway, "/nowhere", "")).await.unwrap();
    assert_eq!(
        (response.status().as_u16(), &response.headers()["grpc-status"]),
        (200, &"12".parse().unwrap())
    );
    let reason = response.headers()["grpc-message"].to_str().unwrap();
    assert!(reason.starts_with("no route matches /nowhere"), "{reason}");
    let plain = http().post(format!("{}/nowhere", gateway.url)).send().await.unwrap();
    assert_eq!(plain.status(), 404);
}
