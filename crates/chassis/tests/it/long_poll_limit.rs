//! Long polls and event streams: bounded apart from the requests that have something to do.

use std::net::Ipv4Addr;

use chassis::testing::Running;
use telemetry::metrics::Format;
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::raw::{Answer, PATIENCE, REQUEST, Raw};
use crate::running;
use crate::service::Config;

/// Somebody on this machine.
async fn from(last: u8, server: &Running<Config>) -> Raw {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 0, last), 0).into()).unwrap();
    Raw(socket.connect(server.context.listen).await.unwrap())
}

async fn ask(raw: &mut Raw, path: &str) {
    raw.send(format!("GET {path} HTTP/1.1\r\nhost: trial\r\n\r\n").as_bytes()).await;
}

#[track_caller]
fn check(answer: &Answer, status: u16, code: &str) {
    assert_eq!(answer.status(), status, "{answer:?}");
    assert!(answer.body.contains(&format!("\"code\":\"{code}\"")), "{answer:?}");
    assert!(answer.body.contains("`limits.max_waiting`"), "{answer:?}");
    assert!(answer.header("retry-after").is_some(), "{answer:?}");
}

/// Waits until so many wait.
async fn until_waiting(path: &str, raw: &mut Raw, count: usize, server: &Running<Config>) {
    if path == "/events" {
        assert_eq!(raw.answer().await.status(), 200);
        return;
    }
    let line = format!("http_server_active_requests {count}");
    let arrived = async {
        while !server.context.metrics.encode(Format::OpenMetrics).contains(&line) {
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, arrived).await.expect("the poll arrives");
}

#[tokio::test]
async fn those_who_wait_are_bounded_and_keep_nobody_else_out() {
    for path in ["/poll", "/events"] {
        let server = running(|base| {
            base.limits.max_waiting = 4;
            base.limits.max_in_flight = 1;
        })
        .await;
        let mut waiting = Vec::new();
        for (count, last) in (1..).zip([1, 1, 2, 2]) {
            let mut raw = from(last, &server).await;
            ask(&mut raw, path).await;
            until_waiting(path, &mut raw, count, &server).await;
            waiting.push(raw);
        }
        let mut worker = from(1, &server).await;
        worker.send(REQUEST).await;
        assert_eq!(worker.answer().await.body, "7", "waiting is no work");
        ask(&mut worker, path).await;
        check(&worker.answer().await, 429, "rate-limited");
        let mut late = from(3, &server).await;
        ask(&mut late, path).await;
        check(&late.answer().await, 503, "overloaded");
        drop(waiting);
        let again = async {
            loop {
                ask(&mut late, "/events").await;
                if late.answer().await.status() == 200 {
                    return;
                }
            }
        };
        timeout(PATIENCE, again).await.expect("places come back");
    }
}
