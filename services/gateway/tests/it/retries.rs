//! Retries, retry budgets and connection pooling (rows P1, P2 and P5 of the proxy checklist).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use api::gateway::{BreakerState, EndpointHealth};
use serde_json::json;
use testkit::eventually;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;

use crate::routes::{get, shop};
use crate::support::{Backend, Reply, gateway, gateway_with, http, problem, upstream};

/// Returns a backend whose address has no listener.
async fn dead() -> Backend {
    Backend::always("").await.with_address(testkit::reserved_address())
}

#[tokio::test]
async fn dead_endpoint_fails_no_request() {
    let alive = Backend::always("alive").await;
    let dead = dead().await;
    let gateway = gateway(&[&dead, &alive]).await;
    for method in ["GET", "POST"] {
        for _ in 0..10 {
            let request = http()
                .request(method.parse().unwrap(), format!("{}/broker/x", gateway.url))
                .body("body")
                .send();
            let response = request.await.unwrap();
            assert_eq!(response.status(), 200, "{method}");
            assert_eq!(response.text().await.unwrap(), "alive");
        }
    }
    assert_eq!(alive.received().len(), 20);
    assert!(alive.received().iter().all(|received| received.body == b"body"));
}

#[tokio::test]
async fn unsent_request_fails_over_without_using_retry_budget() {
    let alive = Backend::always("alive").await;
    let endpoints = json!([dead().await.url, alive.url]);
    let policy = json!({"balance": "round_robin"});
    let (_etcd, gateway) = shop(&alive, json!({"endpoints": endpoints, "policy": policy})).await;
    let requests = (0..12).map(|_| get(&gateway, "/shop").send());
    for response in futures_util::future::join_all(requests).await {
        assert_eq!(response.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn unsent_request_fails_over_even_when_client_is_retrying() {
    let alive = Backend::always("alive").await;
    let dead = dead().await;
    let gateway = gateway(&[&dead, &alive]).await;
    for _ in 0..10 {
        let url = format!("{}/broker/x", gateway.url);
        let response = http().post(url).header("x-attempt", "2").body("b").send().await.unwrap();
        assert_eq!(response.status(), 200);
    }
}

#[tokio::test]
async fn killed_endpoint_is_avoided_and_used_again_after_restart() {
    let one = Backend::always("one").await;
    let two = Backend::always("two").await;
    let gateway = gateway(&[&one, &two]).await;
    let get = async || {
        let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(response.status(), 200);
        response.text().await.unwrap()
    };
    for _ in 0..20 {
        get().await;
    }
    let address = one.address;
    drop(one);
    for _ in 0..20 {
        assert_eq!(get().await, "two");
    }
    drop(two);
    let _one = Backend::restart_at(address, |_| Reply::ok("one")).await;
    eventually("the restarted endpoint is used", async || {
        let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        (response.status() == 200).then_some(())
    })
    .await;
}

#[tokio::test]
async fn post_is_retried_only_with_idempotency_key() {
    let backend = Backend::start(|_| Reply::ThenClose(Vec::new())).await;
    let gateway = gateway(&[&backend]).await;
    let url = format!("{}/broker/x", gateway.url);
    let response = http().post(&url).body("once").send().await.unwrap();
    assert_eq!(response.status(), 504);
    let problem = problem(response).await;
    assert_eq!(problem.code, "indeterminate");
    assert!(problem.detail.contains("Idempotency-Key"), "{}", problem.detail);
    assert_eq!(backend.received().len(), 1);

    let failed = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&failed);
    let backend = Backend::start(move |_| match count.fetch_add(1, SeqCst) {
        0 => Reply::ThenClose(Vec::new()),
        1 => Reply::status("503 Service Unavailable", "busy"),
        _ => Reply::ok("done"),
    })
    .await;
    let gateway = crate::support::gateway(&[&backend]).await;
    let response = http()
        .post(format!("{}/broker/v1/queues/jobs/messages", gateway.url))
        .header("idempotency-key", "k1")
        .body("keyed")
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    let received = backend.received();
    assert_eq!(received.len(), 3);
    for (index, received) in received.iter().enumerate() {
        assert_eq!(received.body, b"keyed");
        assert_eq!(received.header("idempotency-key"), ["k1"]);
        assert_eq!(received.header("x-attempt"), [(index + 1).to_string()]);
    }
}

#[tokio::test]
async fn only_idempotent_requests_with_retryable_status_are_retried() {
    for (method, status, headers, attempts) in [
        ("GET", 502, "", 3),
        ("GET", 503, "", 3),
        ("GET", 504, "", 3),
        ("PUT", 503, "", 3),
        ("DELETE", 503, "", 3),
        ("POST", 503, "", 1),
        ("PATCH", 503, "", 1),
        ("PUT", 503, "if-match", 1),
        ("GET", 500, "", 1),
        ("GET", 404, "", 1),
        ("GET", 429, "", 1),
        ("GET", 503, "x-attempt", 1),
    ] {
        let response = format!("HTTP/1.1 {status} x\r\ncontent-length: 1\r\n\r\nx").into_bytes();
        let backend = Backend::start(move |_| Reply::Bytes(response.clone())).await;
        let (_etcd, gateway) = shop(&backend, json!({})).await;
        let mut request =
            http().request(method.parse().unwrap(), format!("{}/shop/x", gateway.url)).body("b");
        if !headers.is_empty() {
            request = request.header(headers, "1");
        }
        let response = request.send().await.unwrap();
        // The client receives the upstream's last response.
        assert_eq!(response.status(), status, "{method} {status}");
        assert_eq!(response.text().await.unwrap(), "x");
        assert_eq!(backend.received().len(), attempts, "{method} {status} {headers}");
    }
}

#[tokio::test]
async fn status_429_with_retry_after_is_retried_on_other_endpoint() {
    let full = Backend::start(|_| {
        Reply::Bytes(
            b"HTTP/1.1 429 Too Many Requests\r\nretry-after: 60\r\ncontent-length: 0\r\n\r\n"
                .to_vec(),
        )
    })
    .await;
    let free = Backend::always("free").await;
    let gateway = gateway(&[&full, &free]).await;
    for _ in 0..10 {
        let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(response.status(), 200);
    }
    // A full queue is no reason to eject the node.
    let view = upstream(&gateway, "broker").await;
    assert!(view.endpoints.iter().all(|endpoint| endpoint.health == EndpointHealth::Healthy));
}

#[tokio::test]
async fn body_larger_than_retry_buffer_is_not_retried() {
    let backend = Backend::start(|_| Reply::status("503 Service Unavailable", "")).await;
    let gateway = gateway(&[&backend]).await;
    let url = format!("{}/broker/v1/kv/x", gateway.url);
    let small = http().put(&url).body(vec![b'x'; 60 * 1024]).send().await.unwrap();
    assert_eq!((small.status().as_u16(), backend.received().len()), (503, 3));
    let large = http().put(&url).body(vec![b'x'; 100 * 1024]).send().await.unwrap();
    assert_eq!((large.status().as_u16(), backend.received().len()), (503, 4));
}

#[tokio::test]
async fn p1_connection_closed_while_idle_fails_no_request() {
    // The backend closes each connection after its response, without sending `Connection: close`.
    let backend =
        Backend::start(|_| Reply::ThenClose(crate::support::backend::response("200 OK", "ok")))
            .await;
    let gateway = gateway(&[&backend]).await;
    let client = http();
    for index in 0..300 {
        let response = client.get(format!("{}/broker/{index}", gateway.url)).send().await.unwrap();
        assert_eq!(response.status(), 200, "{index}");
    }
    let lines: Vec<_> =
        backend.received().iter().map(|received| received.request_line().to_owned()).collect();
    assert_eq!(lines.len(), 300, "no request may arrive twice: {lines:?}");
}

#[tokio::test]
async fn p1_post_arrives_at_most_once_over_closing_connections() {
    let backend = Backend::start(|received| {
        let response = crate::support::backend::response("200 OK", "ok");
        match received.index % 3 {
            0 => Reply::ThenClose(response),
            _ => Reply::Bytes(response),
        }
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let client = http();
    for index in 0..200 {
        let url = format!("{}/broker/{index}", gateway.url);
        let response = client.post(url).body("b").send().await.unwrap();
        // A request written to a closing connection has an unknown outcome, which is reported as
        // 504.
        assert!(matches!(response.status().as_u16(), 200 | 504), "{response:?}");
    }
    let mut lines: Vec<_> =
        backend.received().iter().map(|received| received.request_line().to_owned()).collect();
    let arrived = lines.len();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(lines.len(), arrived, "{lines:?}");
}

#[tokio::test]
async fn retries_are_limited_by_budget() {
    let backend = Backend::start(|_| Reply::status("503 Service Unavailable", "")).await;
    let gateway = gateway_with(&[&backend], |config| {
        config.retry_budget.percent = 10;
        config.retry_budget.floor_per_second = 0;
        // Otherwise the breaker would open before the budget runs out.
        config.breaker.consecutive_failures = u32::MAX;
        config.breaker.min_volume = u32::MAX;
    })
    .await;
    for _ in 0..100 {
        let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(response.status(), 503);
    }
    let attempts = backend.received().len();
    assert!((101..=110).contains(&attempts), "{attempts}");
}

#[tokio::test]
async fn breaker_opens_rejects_and_closes_again() {
    let broken = Arc::new(AtomicUsize::new(1));
    let state = Arc::clone(&broken);
    let backend = Backend::start(move |_| match state.load(SeqCst) {
        0 => Reply::ok("well"),
        _ => Reply::status("503 Service Unavailable", ""),
    })
    .await;
    let gateway = gateway_with(&[&backend], |config| {
        config.breaker.open_min_ms = 100;
        config.breaker.open_max_ms = 100;
        config.breaker.ramp_ms = 100;
    })
    .await;
    let url = format!("{}/broker/x", gateway.url);
    let rejected = eventually("the breaker opens", async || {
        let response = http().post(&url).send().await.unwrap();
        (response.headers().contains_key("content-type")).then_some(response)
    })
    .await;
    assert!(rejected.headers().contains_key("retry-after"));
    assert_eq!(problem(rejected).await.code, "breaker-open");
    let view = upstream(&gateway, "broker").await;
    let endpoint = &view.endpoints[0];
    assert!(matches!(endpoint.breaker, BreakerState::Open | BreakerState::HalfOpen));
    assert_eq!(endpoint.health, EndpointHealth::Ejected);
    assert!(endpoint.last_failure.as_deref().unwrap().contains("503"), "{endpoint:?}");

    broken.store(0, SeqCst);
    eventually("the breaker closes", async || {
        let response = http().post(&url).send().await.unwrap();
        let view = upstream(&gateway, "broker").await;
        (response.status() == 200 && view.endpoints[0].breaker == BreakerState::Closed)
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn unresponsive_endpoint_returns_504_at_deadline() {
    let closed = Arc::new(Notify::new());
    let close = Arc::clone(&closed);
    let backend = Backend::start(move |_| Reply::Hang(Arc::clone(&close))).await;
    let gateway = gateway(&[&backend]).await;
    let url = format!("{}/broker/x", gateway.url);
    let read = http().get(&url).header("x-deadline-ms", "2000").send().await.unwrap();
    assert_eq!(read.status(), 504);
    closed.notified().await;
    let write = http().post(&url).header("x-deadline-ms", "2000").send().await.unwrap();
    assert_eq!(write.status(), 504);
    assert_eq!(problem(write).await.code, "indeterminate");
    closed.notified().await;
    assert_eq!(backend.received().len(), 2);
}

#[tokio::test]
async fn outcome_stays_unknown_when_only_first_attempt_was_sent() {
    let address = Arc::new(std::sync::Mutex::new(None::<Backend>));
    let shared = Arc::clone(&address);
    let backend = Backend::start(move |_| {
        // Simulates a crash while the upstream processes the request.
        drop(shared.lock().unwrap().take());
        Reply::ThenClose(Vec::new())
    })
    .await;
    let url = backend.url.clone();
    let gateway = gateway(&[&backend]).await;
    *address.lock().unwrap() = Some(backend);
    let response =
        http().put(format!("{}/broker/v1/kv/x", gateway.url)).body("b").send().await.unwrap();
    assert_eq!(response.status(), 504, "{url}");
    assert_eq!(problem(response).await.code, "indeterminate");
}

#[tokio::test]
async fn refused_connection_returns_502() {
    let dead = dead().await;
    let gateway = gateway(&[&dead]).await;
    let response = http().post(format!("{}/broker/x", gateway.url)).body("b").send().await.unwrap();
    assert_eq!(response.status(), 502);
    let problem = problem(response).await;
    assert_eq!(problem.code, "unreachable");
    assert!(problem.detail.contains("nothing was sent"), "{}", problem.detail);
    assert!(problem.detail.contains("Connection refused"), "{}", problem.detail);
    assert!(!problem.detail.contains("127.0.0.1"), "{}", problem.detail);
    let view = upstream(&gateway, "broker").await;
    assert!(view.endpoints[0].last_failure.as_deref().unwrap().contains("reached"), "{view:?}");
}

#[tokio::test]
async fn exhausted_pool_returns_503_after_bounded_wait() {
    let closed = Arc::new(Notify::new());
    let close = Arc::clone(&closed);
    let backend = Backend::start(move |received| match received.index {
        0 => Reply::Hang(Arc::clone(&close)),
        _ => Reply::ok("ok"),
    })
    .await;
    let gateway = gateway_with(&[&backend], |config| config.pool.max_connections = 1).await;
    let url = format!("{}/broker/x", gateway.url);
    let holder = {
        let url = url.clone();
        async move { http().get(url).timeout(Duration::from_secs(3)).send().await }
    };
    let waiter = async {
        eventually("the first request has arrived", async || {
            (!backend.received().is_empty()).then_some(())
        })
        .await;
        http().post(&url).send().await.unwrap()
    };
    let (_, response) = tokio::join!(holder, waiter);
    assert_eq!(response.status(), 503);
    assert_eq!(problem(response).await.code, "overloaded");
    // The first client has timed out, so its upstream connection is closed and the pool has
    // capacity again.
    closed.notified().await;
    assert_eq!(http().get(&url).send().await.unwrap().status(), 200);
}

/// Returns a listener that never accepts, and the connections that fill its backlog.
async fn full_backlog() -> (TcpListener, Vec<TcpStream>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    let mut queue = Vec::new();
    while let Ok(connected) =
        tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(address)).await
    {
        queue.push(connected.unwrap());
    }
    (listener, queue)
}

#[tokio::test]
async fn p5_connect_timeout_fails_over_or_returns_502() {
    let (listener, _queue) = full_backlog().await;
    let saturated = Backend::always("").await.with_address(listener.local_addr().unwrap());
    let short_timeout = |config: &mut gateway::Config| config.pool.connect_timeout_ms = 100;
    let gateway = gateway_with(&[&saturated], short_timeout).await;
    let response = http().post(format!("{}/broker/x", gateway.url)).body("b").send().await.unwrap();
    assert_eq!(response.status(), 502);
    assert_eq!(problem(response).await.code, "unreachable");
    let view = upstream(&gateway, "broker").await;
    let failure = view.endpoints[0].last_failure.clone().unwrap();
    assert!(failure.contains("connect timed out after 100ms"), "{failure}");

    let alive = Backend::always("alive").await;
    let gateway = gateway_with(&[&saturated, &alive], short_timeout).await;
    for _ in 0..10 {
        let url = format!("{}/broker/x", gateway.url);
        let response = http().post(url).body("b").send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "alive");
    }
}

#[tokio::test]
async fn pool_opens_minimum_connections_before_first_request() {
    let backend = Backend::always("ok").await;
    let gateway = gateway_with(&[&backend], |config| {
        config.pool.min_open = 2;
        config.pool.idle_timeout_ms = 600_000;
    })
    .await;
    eventually("both connections are open", async || {
        (upstream(&gateway, "broker").await.endpoints[0].pool.idle == 2).then_some(())
    })
    .await;
    let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    assert_eq!((response.status().as_u16(), backend.connections()), (200, 2));
}
