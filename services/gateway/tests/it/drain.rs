//! A shutdown gives everything in flight the drain period, and then ends it in its protocol.

use std::sync::Arc;

use futures_util::future::join;
use testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::support::proxy::{Proxy, route};
use crate::support::raw::{RawClient, get, status};
use crate::support::{Backend, Reply};

const EVENTS: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\
                      transfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n";
const POST: &str = "POST /a HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";

async fn start(backend: &Backend, drain_seconds: u64) -> Proxy {
    let routes = route("app", "/", backend, "");
    Proxy::start_with(&routes, |config, _| config.base.drain.timeout_seconds = drain_seconds).await
}

#[tokio::test]
async fn event_stream_completes_within_drain_period() {
    let first = Arc::new(Notify::new());
    let last = Arc::new(Notify::new());
    first.notify_one();
    let chunks =
        vec![(EVENTS.into(), first), (b"4\r\nlast\r\n0\r\n\r\n".to_vec(), Arc::clone(&last))];
    let backend = Backend::start(move |_| Reply::Chunks(chunks.clone())).await;
    let proxy = start(&backend, 50).await;
    let mut client = RawClient::connect(&proxy.gateway.url).await;
    client.send(POST).await;
    client.read_until("first").await;
    let draining = proxy.gateway.context.draining.clone();
    let rest = async {
        draining.cancelled().await;
        last.notify_one();
        client.read_to_end().await
    };
    let ((), rest) = join(proxy.gateway.stop(), rest).await;
    assert!(rest.ends_with("last\r\n0\r\n\r\n"), "{rest}");
}

#[tokio::test]
async fn expired_drain_cuts_stream_and_responds_to_waiting_requests() {
    let backend = Backend::start(|received| match received.index {
        0 => Reply::Bytes(EVENTS.into()),
        _ => Reply::Hang(Arc::default()),
    })
    .await;
    let proxy = start(&backend, 1).await;
    let mut clients = Vec::new();
    for (index, request) in [POST, POST, &get("/a", "")].into_iter().enumerate() {
        clients.push(RawClient::connect(&proxy.gateway.url).await);
        clients[index].send(request).await;
        eventually("the request arrives", async || backend.received().get(index).cloned()).await;
    }
    proxy.gateway.stop().await;
    assert!(clients[0].read_to_end().await.ends_with("first\r\n"), "there is no last chunk");
    assert!(clients[1].read_to_end().await.contains(r#""code":"indeterminate""#));
    assert_eq!(status(&clients[2].read_to_end().await), 503);
}

#[tokio::test]
async fn websocket_works_during_drain_and_then_gets_close_frame() {
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let switch = format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}");
    let backend = Backend::start(move |_| Reply::ThenEcho(switch.clone().into())).await;
    let proxy = start(&backend, 3).await;
    let mut client = TcpStream::connect(proxy.gateway.context.listen).await.unwrap();
    client.write_all(format!("GET /a HTTP/1.1\r\nhost: a\r\n{upgrade}").as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    let draining = proxy.gateway.context.draining.clone();
    let frames = async {
        draining.cancelled().await;
        client.write_all(b"\x81\x02hi").await.unwrap();
        let mut frames = Vec::new();
        client.read_to_end(&mut frames).await.unwrap();
        frames
    };
    let ((), frames) = join(proxy.gateway.stop(), frames).await;
    assert_eq!(frames, b"\x81\x02hi\x88\x02\x03\xe9");
}
