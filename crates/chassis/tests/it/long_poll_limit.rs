//! The separate limit on long polls and SSE streams.

use std::net::Ipv4Addr;

use chassis::testing::Running;
use telemetry::metrics::Format;
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::raw::{REQUEST, Raw, RawResponse, TIMEOUT};
use crate::running;
use crate::service::Config;

/// Connects from the address `127.0.0.<last>`.
async fn connect_from(last: u8, server: &Running<Config>) -> Raw {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 0, last), 0).into()).unwrap();
    Raw(socket.connect(server.context.listen).await.unwrap())
}

async fn send_get(raw: &mut Raw, path: &str) {
    raw.send(format!("GET {path} HTTP/1.1\r\nhost: trial\r\n\r\n").as_bytes()).await;
}

#[track_caller]
fn check(response: &RawResponse, status: u16, code: &str) {
    assert_eq!(response.status(), status, "{response:?}");
    assert!(response.body.contains(&format!("\"code\":\"{code}\"")), "{response:?}");
    assert!(response.body.contains("`limits.max_waiting`"), "{response:?}");
    assert!(response.header("retry-after").is_some(), "{response:?}");
}

/// Waits until the server has admitted the stream, or has `count` long polls.
async fn until_waiting(path: &str, raw: &mut Raw, count: usize, server: &Running<Config>) {
    if path == "/events" {
        assert_eq!(raw.response().await.status(), 200);
        return;
    }
    let line = format!("http_server_active_requests {count}");
    let arrived = async {
        while !server.context.metrics.encode(Format::OpenMetrics).contains(&line) {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, arrived).await.expect("the poll arrives");
}

#[tokio::test]
async fn long_polls_are_limited_and_do_not_starve_other_requests() {
    for path in ["/poll", "/events"] {
        let server = running(|base| {
            base.limits.max_waiting = 4;
            base.limits.max_in_flight = 1;
        })
        .await;
        let mut waiting = Vec::new();
        for (count, last) in (1..).zip([1, 1, 2, 2]) {
            let mut raw = connect_from(last, &server).await;
            send_get(&mut raw, path).await;
            until_waiting(path, &mut raw, count, &server).await;
            waiting.push(raw);
        }
        let mut worker = connect_from(1, &server).await;
        worker.send(REQUEST).await;
        assert_eq!(worker.response().await.body, "7", "long polls hold no in-flight permit");
        send_get(&mut worker, path).await;
        check(&worker.response().await, 429, "rate-limited");
        let mut late = connect_from(3, &server).await;
        send_get(&mut late, path).await;
        check(&late.response().await, 503, "overloaded");
        drop(waiting);
        let again = async {
            loop {
                send_get(&mut late, "/events").await;
                if late.response().await.status() == 200 {
                    return;
                }
            }
        };
        timeout(TIMEOUT, again).await.expect("the permits are released");
    }
}
