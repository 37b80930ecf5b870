//! Access log entries and per-route metrics.

use std::path::PathBuf;
use std::sync::Arc;

use chassis::testing::Running;
use gateway::Config;
use serde_json::{Value, json};
use testkit::eventually;
use tokio::sync::Notify;

use crate::support::backend::response;
use crate::support::raw::{RawClient, exchange, get, status};
use crate::support::{Backend, Reply, access_log, gateway_with, http, http2};

/// Starts a gateway with an access log and `routes` (TOML), which treats the test as a trusted
/// proxy.
async fn gateway(backend: &Backend, routes: &str) -> (Running<Config>, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let service = format!("[upstreams.pay]\nendpoints = [\"{}\"]\n", backend.url);
    std::fs::write(file("routes.toml"), format!("{routes}\n{service}")).unwrap();
    let gateway = gateway_with(&[backend], |config| {
        config.routes_file = file("routes.toml");
        config.access_log.file = file("access.log");
        config.trusted_proxies = vec!["127.0.0.0/8".to_owned()];
    })
    .await;
    (gateway, directory)
}

/// Waits until the access log has at least `count` lines, and returns them.
async fn lines(directory: &tempfile::TempDir, count: usize) -> Vec<Value> {
    let file: PathBuf = directory.path().join("access.log");
    eventually("all lines are written", async || {
        let lines = access_log(&file);
        (lines.len() >= count).then_some(lines)
    })
    .await
}

#[tokio::test]
async fn h6_clients_behind_trusted_proxy_are_distinguished() {
    let backend = Backend::always("ok").await;
    let route = r#"
        [routes.shop]
        match = { path_prefix = "/shop" }
        service = "pay"
        policy = { rate_limit = { requests = 1, per_seconds = 60, by = "client" } }
    "#;
    let (gateway, directory) = gateway(&backend, route).await;
    // The client is the rightmost untrusted address. Anything to its left is supplied by that
    // client and is ignored.
    for (hops, expected) in [
        ("192.0.2.1", 200),
        ("192.0.2.2, 127.0.0.9", 200),
        ("192.0.2.3, 192.0.2.1", 429),
        ("192.0.2.4, 192.0.2.2", 429),
    ] {
        let headers = format!("x-forwarded-for: {hops}\r\nx-forwarded-proto: https\r\n");
        let response = exchange(&gateway.url, get("/shop", &headers)).await;
        assert_eq!(status(&response), expected, "{hops}");
    }
    let received = &backend.received()[1];
    assert_eq!(received.header("x-forwarded-for"), ["192.0.2.2, 127.0.0.9, 127.0.0.1"]);
    assert_eq!(received.header("x-forwarded-proto"), ["https"]);
    let lines = lines(&directory, 4).await;
    let clients: Vec<_> = lines.iter().map(|line| line["client"].as_str().unwrap()).collect();
    assert_eq!(clients, ["192.0.2.1", "192.0.2.2", "192.0.2.1", "192.0.2.2"]);
}

async fn metrics(gateway: &Running<Config>) -> String {
    let response = http().get(format!("{}/metrics", gateway.url)).send().await.unwrap();
    response.text().await.unwrap()
}

#[tokio::test]
async fn each_route_has_own_duration_and_problem_series() {
    let backend = Backend::always("ok").await;
    let routes = r#"
        [routes.cards]
        match = { path_prefix = "/cards" }
        service = "pay"
        policy = { rate_limit = { requests = 1, per_seconds = 60 } }

        [routes.cash]
        match = { path_prefix = "/cash" }
        service = "pay"
    "#;
    let (gateway, directory) = gateway(&backend, routes).await;
    for (path, expected) in [("/cards", 200), ("/cards", 429), ("/cash", 200), ("/broker/x", 200)] {
        assert_eq!(status(&exchange(&gateway.url, get(path, "")).await), expected);
    }
    let metrics = metrics(&gateway).await;
    for line in [
        r#"gateway_route_duration_seconds_count{route="cards",outcome="2xx"} 1"#,
        r#"gateway_route_duration_seconds_count{route="cards",outcome="error"} 1"#,
        r#"gateway_route_duration_seconds_count{route="cash",outcome="2xx"} 1"#,
        r#"gateway_route_problems_total{route="cards",code="rate-limited"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line}\n{metrics}");
    }
    let lines = lines(&directory, 4).await;
    let routes: Vec<_> = lines.iter().map(|line| &line["route"]).collect();
    assert_eq!(routes, [&json!("cards"), &json!("cards"), &json!("cash"), &Value::Null]);

    // The series of a deleted route are removed.
    std::fs::write(directory.path().join("routes.toml"), "").unwrap();
    eventually("the route's series are removed", async || {
        let metrics = self::metrics(&gateway).await;
        (!metrics.contains("{route=\"")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn b4_client_disconnect_is_logged_and_counted() {
    let backend = Backend::start(|_| Reply::Hang(Arc::new(Notify::new()))).await;
    let route = "[routes.slow]\nmatch = { path_prefix = \"/slow\" }\nservice = \"pay\"\n";
    let (gateway, directory) = gateway(&backend, route).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send("GET /slow/x HTTP/1.1\r\nhost: gw.test\r\n\r\n").await;
    eventually("the request has arrived", async || (backend.received().len() == 1).then_some(()))
        .await;
    drop(raw);
    let line = &lines(&directory, 1).await[0];
    let logged = (&line["path"], &line["status"], &line["code"], &line["route"]);
    assert_eq!(logged, (&json!("/slow/x"), &json!(499), &json!("cancelled"), &json!("slow")));
    let metrics = metrics(&gateway).await;
    for line in [
        r#"gateway_route_duration_seconds_count{route="slow",outcome="left"} 1"#,
        r#"gateway_call_duration_seconds_count{service="pay",outcome="left"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line}\n{metrics}");
    }
}

#[tokio::test]
async fn rpc_calls_are_logged_with_method_name() {
    let backend = Backend::always("ok").await;
    let (gateway, directory) = gateway(&backend, "").await;
    for (method, expected) in [("echo", 200), ("none", 404)] {
        let call = http().post(format!("{}/v1/rpc", gateway.url)).json(&json!({"method": method}));
        assert_eq!(call.send().await.unwrap().status(), expected);
    }
    let lines = lines(&directory, 2).await;
    for (line, (called, status)) in lines.iter().zip([("echo", 200), ("none", 404)]) {
        let logged = (&line["path"], &line["call"], &line["status"]);
        assert_eq!(logged, (&json!("/v1/rpc"), &json!(called), &json!(status)));
    }
}

#[tokio::test]
async fn http2_authority_is_logged_as_host() {
    let backend = Backend::always("ok").await;
    let (gateway, directory) = gateway(&backend, "").await;
    http2().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    let line = &lines(&directory, 1).await[0];
    assert_eq!(line["host"], gateway.context.listen.to_string());
}

#[tokio::test]
async fn head_response_is_logged_as_complete() {
    let backend = Backend::always("ok").await;
    let (gateway, directory) = gateway(&backend, "").await;
    http().head(format!("{}/v1/upstreams", gateway.url)).send().await.unwrap();
    assert_eq!(lines(&directory, 1).await[0]["status"], 200);
}

#[tokio::test]
async fn response_is_logged_when_its_body_ends() {
    let go = Arc::new(Notify::new());
    let rest = Arc::new(Notify::new());
    let first_gate = Arc::clone(&go);
    let last_gate = Arc::clone(&rest);
    let backend = Backend::start(move |received| {
        if !received.request_line().contains("/slow") {
            return Reply::ok("ok");
        }
        let mut first = response("200 OK", "0123456789");
        let last = first.split_off(first.len() - 6);
        Reply::Chunks(vec![(first, Arc::clone(&first_gate)), (last, Arc::clone(&last_gate))])
    })
    .await;
    let (gateway, directory) = gateway(&backend, "").await;
    go.notify_one();
    let slow = http().get(format!("{}/broker/slow", gateway.url)).send().await.unwrap();
    let quick = http().get(format!("{}/broker/quick", gateway.url)).send().await.unwrap();
    assert_eq!(quick.text().await.unwrap(), "ok");
    assert_eq!(lines(&directory, 1).await[0]["path"], "/broker/quick");
    rest.notify_one();
    assert_eq!(slow.text().await.unwrap(), "0123456789");

    // The next client disconnects in the middle of the body.
    go.notify_one();
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send("GET /broker/slow HTTP/1.1\r\nhost: gw.test\r\n\r\n").await;
    raw.read_until("0123").await;
    drop(raw);
    let lines = lines(&directory, 3).await;
    assert_eq!(lines[2]["code"], "cancelled");
    let logged = lines.iter().map(|line| (&line["path"], &line["status"], &line["bytes"]));
    let expected = [("/broker/quick", 200, 2), ("/broker/slow", 200, 10), ("/broker/slow", 200, 4)];
    let expected = expected.map(|(path, status, bytes)| (json!(path), json!(status), json!(bytes)));
    assert!(
        logged.eq(expected.iter().map(|(path, status, bytes)| (path, status, bytes))),
        "{lines:?}"
    );
}

#[tokio::test]
async fn request_in_flight_does_not_restore_series_of_deleted_route() {
    let release = Arc::new(Notify::new());
    let gate = Arc::clone(&release);
    let backend = Backend::start(move |received| {
        if received.request_line().contains("/slow") {
            let failure = response("503 Service Unavailable", "");
            return Reply::Chunks(vec![(failure, Arc::clone(&gate))]);
        }
        Reply::ok("ok")
    })
    .await;
    let (_etcd, gateway) = crate::routes::shop(&backend, json!({})).await;
    crate::routes::get(&gateway, "/shop").send().await.unwrap();
    let changed = json!({"policy": {"retries": 0}});
    crate::routes::put(&gateway, "shop", &backend, changed).await;
    let series = r#"gateway_route_duration_seconds_count{route="shop",outcome="2xx"} 1"#;
    assert!(metrics(&gateway).await.contains(series));

    let slow = http().post(format!("{}/shop/slow", gateway.url)).send();
    let delete = async {
        eventually("the request has arrived", async || {
            (backend.received().len() == 2).then_some(())
        })
        .await;
        http().delete(format!("{}/v1/routes/shop", gateway.url)).send().await.unwrap();
        let is_gone = async || (!metrics(&gateway).await.contains("shop\"")).then_some(());
        eventually("the series are removed", is_gone).await;
        release.notify_one();
    };
    let (slow, ()) = tokio::join!(slow, delete);
    assert_eq!(slow.unwrap().status(), 503);
    let metrics = metrics(&gateway).await;
    assert!(!metrics.contains("shop\""), "{metrics}");
}
