//! What a user's route can do beyond leading somewhere.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use chassis::testing::Running;
use gateway::Config;
use http::StatusCode;
use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually};
use tokio::sync::Notify;

use crate::discovery;
use crate::span_details::Traced;
use crate::support::raw::{self, exchange};
use crate::support::{Backend, Reply, gateway_with, http, problem, upstream};

/// A gateway with one route for `/shop` to `backend`, changed by `spec`.
pub(crate) async fn shop(backend: &Backend, spec: Value) -> (FakeEtcd, Running<Config>) {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    put(&gateway, "shop", backend, spec).await;
    (etcd, gateway)
}

pub(crate) async fn put(gateway: &Running<Config>, name: &str, backend: &Backend, mut spec: Value) {
    let members = spec.as_object_mut().expect("an object");
    members.entry("match").or_insert(json!({"path_prefix": "/shop"}));
    if !members.contains_key("redirect") {
        members.entry("endpoints").or_insert(json!([backend.url]));
    }
    let url = format!("{}/v1/routes/{name}", gateway.url);
    let request = http().put(url).header("content-type", "application/json");
    let answer = request.body(spec.to_string()).send().await.unwrap();
    let status = answer.status();
    assert!(status.is_success(), "{status}: {}", answer.text().await.unwrap());
}

pub(crate) fn get(gateway: &Running<Config>, path: &str) -> reqwest::RequestBuilder {
    http().get(format!("{}{path}", gateway.url))
}

#[tokio::test]
async fn path_host_and_fields_are_rewritten() {
    let backend = Backend::start(|_| {
        let head = "HTTP/1.1 200 OK\r\nserver: secret\r\ncontent-length: 2\r\n\r\nok";
        Reply::Bytes(head.as_bytes().to_vec())
    })
    .await;
    let rewrite = json!({
        "path_prefix": "/v2",
        "host": "inner.example",
        "request_headers": {"remove": ["x-debug"], "set": {"x-via": "shop"}},
        "response_headers": {"remove": ["server"], "set": {"cache-control": "no-store"}},
    });
    let (_etcd, gateway) = shop(&backend, json!({"rewrite": rewrite})).await;
    let answer = get(&gateway, "/shop/cart?a=b").header("x-debug", "1").send().await.unwrap();
    assert_eq!(answer.headers()["cache-control"], "no-store");
    assert!(!answer.headers().contains_key("server"));
    let seen = backend.only();
    assert_eq!(seen.request_line(), "GET /v2/cart?a=b HTTP/1.1");
    assert_eq!(seen.header("host"), ["inner.example"]);
    assert_eq!(seen.header("x-via"), ["shop"]);
    assert!(seen.header("x-debug").is_empty());
}

#[tokio::test]
async fn a_redirect_is_answered_here() {
    let backend = Backend::always("never asked").await;
    let redirect = json!({"redirect": {"scheme": "https", "host": "new.example", "status": 308}});
    let (_etcd, gateway) = shop(&backend, redirect).await;
    let answer = get(&gateway, "/shop/cart?a=b").send().await.unwrap();
    assert_eq!(answer.status(), StatusCode::PERMANENT_REDIRECT);
    assert_eq!(answer.headers()["location"], "https://new.example/shop/cart?a=b");
    assert!(backend.seen().is_empty());
}

#[tokio::test]
async fn pages_of_other_origins_are_let_in_by_name() {
    let backend = Backend::always("ok").await;
    let cors = json!({"cors": {"origins": ["https://a.example"], "expose": ["etag"]}});
    let (_etcd, gateway) = shop(&backend, cors).await;
    let ask = async |origin: &str| {
        let url = format!("{}/shop/x", gateway.url);
        let request = http().request(http::Method::OPTIONS, url).header("origin", origin);
        request.header("access-control-request-method", "PUT").send().await.unwrap()
    };
    let allowed = ask("https://a.example").await;
    assert_eq!(allowed.status(), StatusCode::NO_CONTENT);
    assert_eq!(allowed.headers()["access-control-allow-origin"], "https://a.example");
    assert_eq!(allowed.headers()["access-control-allow-methods"], "PUT");
    assert!(!ask("https://b.example").await.headers().contains_key("access-control-allow-origin"));
    assert!(backend.seen().is_empty(), "preflights end here");
    let answer =
        get(&gateway, "/shop/x").header("origin", "https://a.example").send().await.unwrap();
    assert_eq!(answer.headers()["access-control-allow-origin"], "https://a.example");
    assert_eq!(answer.headers()["access-control-expose-headers"], "etag");
}

#[tokio::test]
async fn options_that_is_not_preflight_reaches_upstream_with_current_cors_policy() {
    let backend = Backend::always("ok").await;
    let cors = |origin: &str| json!({"cors": {"origins": [origin]}});
    let (_etcd, gateway) = shop(&backend, cors("https://a.example")).await;
    let allowed_origin = async || {
        let request = http().request(http::Method::OPTIONS, format!("{}/shop", gateway.url));
        let response = request.header("origin", "https://b.example").send().await.unwrap();
        let headers = response.headers().clone();
        assert_eq!(response.text().await.unwrap(), "ok");
        assert_eq!(headers["vary"], "origin");
        headers.get("access-control-allow-origin").cloned()
    };
    assert_eq!(allowed_origin().await, None);
    put(&gateway, "shop", &backend, cors("*")).await;
    assert_eq!(eventually("the policy is reloaded", allowed_origin).await, "https://b.example");
}

#[tokio::test]
async fn who_asks_too_often_is_told_when_to_come_back() {
    let backend = Backend::always("ok").await;
    let limit = json!({"requests": 2, "per_seconds": 3600, "by": {"header": "x-user"}});
    let spec = json!({"policy": {"rate_limit": limit}});
    let (_etcd, gateway) = shop(&backend, spec.clone()).await;
    let ask =
        async |user: &str| get(&gateway, "/shop").header("x-user", user).send().await.unwrap();
    assert_eq!(ask("ann").await.headers()["ratelimit-policy"], "\"route\";q=2;w=3600");
    assert_eq!(ask("ann").await.status(), StatusCode::OK);
    let refused = ask("ann").await;
    assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
    let wait: u64 = refused.headers()["retry-after"].to_str().unwrap().parse().unwrap();
    assert!((1..=1800).contains(&wait), "{wait}");
    assert_eq!(problem(refused).await.code, "rate-limited");
    assert_eq!(ask("bob").await.status(), StatusCode::OK);
    // A change of another route leaves the limit as it is.
    put(&gateway, "other", &backend, json!({"match": {"path_prefix": "/other"}})).await;
    assert_eq!(ask("ann").await.status(), StatusCode::TOO_MANY_REQUESTS);
}

#[tokio::test]
async fn gateways_share_a_rate_by_what_their_clients_ask_for() {
    let backend = Backend::always("ok").await;
    let limit = json!({"requests": 1000, "per_seconds": 3600, "by": "all", "shared": true});
    let (etcd, gateway) = shop(&backend, json!({"policy": {"rate_limit": limit}})).await;
    // How many more requests it would let through now.
    let left = async || {
        let answer = get(&gateway, "/shop").send().await.unwrap();
        let left = answer.headers()["ratelimit"].to_str().unwrap().split([';', '=']).nth(2);
        left.unwrap().parse::<u32>().unwrap()
    };
    assert_eq!(left().await, 999, "it is alone");
    etcd.register("gateway", "gateway-1", &gateway.url);
    etcd.register("gateway", "gateway-2", "http://127.0.0.1:9");
    eventually("half of it is the other one's", async || (left().await < 500).then_some(())).await;
    eventually("the other one can know what is wanted here", async || {
        left().await;
        let wants = etcd.get("quartet/wants/gateway-1")?;
        (wants == r#"{"shop":1.0}"#).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_full_route_refuses_and_the_others_go_on() {
    let release = Arc::new(Notify::new());
    let held = Arc::clone(&release);
    let slow = Backend::start(move |_| {
        let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok".to_vec();
        Reply::Pieces(vec![(answer, Arc::clone(&held))])
    })
    .await;
    let (_etcd, gateway) = shop(&slow, json!({"policy": {"max_in_flight": 1}})).await;
    let quick = Backend::always("quick").await;
    put(&gateway, "other", &quick, json!({"match": {"path_prefix": "/other"}})).await;
    let others = async {
        eventually("the first is there", async || (slow.seen().len() == 1).then_some(())).await;
        let refused = get(&gateway, "/shop").send().await.unwrap();
        assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(problem(refused).await.code, "overloaded");
        assert_eq!(get(&gateway, "/other").send().await.unwrap().status(), StatusCode::OK);
        release.notify_one();
    };
    let (first, ()) = tokio::join!(get(&gateway, "/shop").send(), others);
    assert_eq!(first.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn a_canary_gets_its_share_or_those_who_ask_for_it() {
    let (old, new) = (Backend::always("old").await, Backend::always("new").await);
    let (etcd, gateway) = shop(&old, json!({})).await;
    etcd.register("canary", "canary-1", &new.url);
    let text = async |request: reqwest::RequestBuilder| {
        request.send().await.unwrap().text().await.unwrap()
    };
    assert_eq!(text(get(&gateway, "/shop")).await, "old");
    let matches = json!({"path_prefix": "/shop", "headers": {"x-canary": "*"}});
    put(&gateway, "canary", &new, json!({"match": matches})).await;
    assert_eq!(text(get(&gateway, "/shop").header("x-canary", "yes")).await, "new");
    assert_eq!(text(get(&gateway, "/shop")).await, "old");
    let split = json!([{"service": "canary", "weight": 100}]);
    put(&gateway, "shop", &old, json!({"policy": {"split": split}})).await;
    eventually("both answer", async || {
        let mut answers = Vec::new();
        for _ in 0..20 {
            answers.push(text(get(&gateway, "/shop")).await);
        }
        (answers.contains(&"old".into()) && answers.contains(&"new".into())).then_some(())
    })
    .await;
    // With a hash each user stays with one of them.
    let policy = json!({"split": split, "balance": "consistent_hash", "hash_header": "x-user"});
    put(&gateway, "shop", &old, json!({"policy": policy})).await;
    for user in ["ann", "bob", "cleo"] {
        let first = text(get(&gateway, "/shop").header("x-user", user)).await;
        for _ in 0..5 {
            assert_eq!(text(get(&gateway, "/shop").header("x-user", user)).await, first);
        }
    }
}

#[tokio::test]
async fn a_mirror_gets_a_copy_and_delays_nobody() {
    let (real, copy) = (Backend::always("real").await, Backend::always("copy").await);
    let (etcd, gateway) = shop(&real, json!({"policy": {"mirror": {"service": "next"}}})).await;
    etcd.register("next", "next-1", &copy.url);
    let url = format!("{}/shop/x?y", gateway.url);
    eventually("a copy arrives", async || {
        let answer = http().post(&url).body("order").send().await.unwrap();
        assert_eq!(answer.text().await.unwrap(), "real");
        (!copy.seen().is_empty()).then_some(())
    })
    .await;
    let seen = copy.seen().remove(0);
    assert_eq!(seen.request_line(), "POST /shop/x?y HTTP/1.1");
    assert_eq!((seen.body.as_slice(), seen.header("x-mirrored")), (&b"order"[..], vec!["true"]));
    assert!(real.seen()[0].header("x-mirrored").is_empty());
}

#[tokio::test]
async fn a_request_that_takes_long_is_overtaken() {
    let is_stuck = Arc::new(AtomicBool::new(false));
    let (stuck, never) = (Arc::clone(&is_stuck), Arc::new(Notify::new()));
    let one = Backend::start(move |_| match stuck.load(SeqCst) {
        true => Reply::Hang(Arc::clone(&never)),
        false => Reply::ok("quick"),
    })
    .await;
    let two = Backend::always("quick").await;
    let policy = json!({"hedge": true, "balance": "round_robin"});
    let (_etcd, gateway) = shop(&one, json!({"policy": policy})).await;
    let ask = async || {
        let answer = get(&gateway, "/shop").send().await.unwrap();
        assert_eq!(answer.text().await.unwrap(), "quick");
    };
    // That takes one period of ten seconds.
    eventually("it is known how long answers take", async || {
        for _ in 0..20 {
            ask().await;
        }
        upstream(&gateway, "route:shop").await.hedge_after_ms
    })
    .await;
    let spec = json!({"endpoints": [one.url, two.url], "policy": policy});
    put(&gateway, "shop", &one, spec).await;
    is_stuck.store(true, SeqCst);
    let mut attempts = Vec::new();
    for _ in 0..4 {
        let traced = Traced::send(get(&gateway, "/shop"), 2).await;
        assert_eq!(traced.body, "quick");
        attempts.extend(traced.of_kind("client").into_iter().cloned());
    }
    let has = |key: &str| attempts.iter().any(|span| span.attributes.contains_key(key));
    assert!(has("quartet.attempt.cancelled") && has("quartet.attempt.reason"), "{attempts:?}");
    assert!(attempts.iter().all(|span| !span.failed), "{attempts:?}");
    let stuck = upstream(&gateway, "route:shop").await.endpoints;
    assert!(stuck.iter().all(|endpoint| endpoint.failures == 0), "nobody failed: {stuck:?}");
}

#[tokio::test]
async fn answers_are_compressed_for_whoever_takes_that() {
    use std::io::Read as _;

    let page = "0123456789".repeat(1_000);
    let backend = {
        let page = page.clone();
        Backend::start(move |seen| {
            let kind = if seen.request_line().contains("photo") { "image/png" } else { "text/html" };
            let head = format!(
                "HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n",
                page.len()
            );
            Reply::Bytes((head + &page).into_bytes())
        })
        .await
    };
    let (_etcd, gateway) = shop(&backend, json!({"compress": true})).await;
    let plain = get(&gateway, "/shop").send().await.unwrap();
    assert_eq!(
        (&plain.headers()["etag"], plain.content_length()),
        (&"\"1\"".parse().unwrap(), Some(10_000))
    );
    let ask = async |path: &str| {
        get(&gateway, path).header("accept-encoding", "gzip").send().await.unwrap()
    };
    assert!(!ask("/shop/photo").await.headers().contains_key("content-encoding"));
    let answer = ask("/shop").await;
    assert_eq!(answer.headers()["content-encoding"], "gzip");
    assert_eq!(answer.headers()["vary"], "accept-encoding");
    assert_eq!(answer.headers()["etag"], "W/\"1\"");
    let body = answer.bytes().await.unwrap();
    assert!(body.len() < 1_000, "{}", body.len());
    let mut text = String::new();
    flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text).unwrap();
    assert_eq!(text, page);
}

/// A gateway with these routes in its file, behind a proxy on this machine.
async fn with_file(routes: &str) -> (tempfile::TempDir, Running<Config>) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("routes.toml");
    std::fs::write(&file, routes).unwrap();
    let gateway = gateway_with(&[], |config| {
        config.routes_file = file.to_string_lossy().into_owned();
        config.trusted_proxies = vec!["127.0.0.1".to_owned()];
    })
    .await;
    (directory, gateway)
}

#[tokio::test]
async fn an_escape_leads_past_no_route() {
    let (all, admin) = (Backend::always("all").await, Backend::always("admin").await);
    let (_file, gateway) = with_file(&format!(
        "[routes.all]\nmatch.path_prefix = \"/\"\nendpoints = [\"{}\"]\n\
         [routes.admin]\nmatch.path_prefix = \"/admin/%7Eann\"\nendpoints = [\"{}\"]\n",
        all.url, admin.url
    ))
    .await;
    for path in ["/admin/~ann", "/%61dmin/%7eann", "/adm%69n/%7Eann"] {
        let answer = get(&gateway, &format!("{path}/%c3%a4%2B?%61")).send().await.unwrap();
        assert_eq!(answer.text().await.unwrap(), "admin", "{path}");
    }
    for seen in admin.seen() {
        assert_eq!(seen.request_line(), "GET /admin/~ann/%C3%A4%2B?%61 HTTP/1.1");
    }
    for (path, status) in
        [("/%76%31/routes", 404), ("/%62roker/x", 404), ("/%6%31dmin", 400), ("/a%", 400)]
    {
        let answer = exchange(&gateway.url, raw::get(path, "")).await;
        assert_eq!(raw::status(&answer), status, "{path}: {answer}");
    }
    assert!(all.seen().is_empty());
}

#[tokio::test]
async fn who_is_where_a_redirect_leads_is_served() {
    let shop = Backend::always("shop").await;
    let (_file, gateway) = with_file(&format!(
        "[routes.shop]\nmatch.host = \"shop.example\"\nendpoints = [\"{}\"]\n\
         [routes.to-https]\nmatch.host = \"shop.example\"\nredirect.scheme = \"https\"\n\
         [routes.to-www]\nmatch.path_prefix = \"/\"\nredirect.host = \"shop.example\"\n",
        shop.url
    ))
    .await;
    let ask = async |scheme: &str, host: &str| {
        let request = get(&gateway, "/cart?a=b").header("host", host);
        request.header("x-forwarded-proto", scheme).send().await.unwrap()
    };
    for (scheme, host, location) in [
        ("http", "shop.example:8080", "https://shop.example/cart?a=b"),
        ("https", "www.shop.example", "https://shop.example/cart?a=b"),
    ] {
        assert_eq!(ask(scheme, host).await.headers()["location"], location);
    }
    assert_eq!(ask("https", "shop.example").await.text().await.unwrap(), "shop");
}

#[tokio::test]
async fn a_preflight_finds_the_route_of_the_fields_that_it_announces() {
    let backend = Backend::always("ok").await;
    let (_file, gateway) = with_file(&format!(
        "[routes.new]\nmatch = {{ path_prefix = \"/shop\", headers = {{ x-canary = \"yes\" }} }}\n\
         endpoints = [\"{}\"]\ncors.origins = [\"https://a.example\"]\n",
        backend.url
    ))
    .await;
    let ask = async |fields: &str| {
        let request = http().request(http::Method::OPTIONS, format!("{}/shop", gateway.url));
        let request = request.header("access-control-request-method", "GET");
        let request = request.header("access-control-request-headers", fields);
        request.header("origin", "https://a.example").send().await.unwrap().status()
    };
    assert_eq!(ask("x-other, X-Canary").await, StatusCode::NO_CONTENT);
    assert_eq!(ask("x-other").await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_name_without_an_address_is_named() {
    let (_file, gateway) =
        with_file("[routes.shop]\nmatch.path_prefix = \"/shop\"\ndns = \"nowhere.invalid:80\"\n")
            .await;
    let answer = get(&gateway, "/shop").send().await.unwrap();
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
    let problem = problem(answer).await;
    assert_eq!(problem.code, "no-endpoint");
    assert!(problem.detail.contains("`dns`"), "{}", problem.detail);
}

#[tokio::test]
async fn what_would_have_no_effect_is_refused_and_serves_where_it_was_stored() {
    let backend = Backend::always("ok").await;
    let (etcd, gateway) = shop(&backend, json!({})).await;
    let spec = json!({
        "match": {"path_prefix": "/old"},
        "endpoints": [backend.url],
        "policy": {"hash_header": "x-user"},
    });
    let url = format!("{}/v1/routes/old", gateway.url);
    let refused = http().put(url).json(&spec).send().await.unwrap();
    assert_eq!(refused.status(), StatusCode::BAD_REQUEST);
    assert!(problem(refused).await.detail.contains("consistent_hash"));
    // An older gateway took it.
    etcd.put("quartet/routes/old", &spec.to_string());
    eventually("it serves", async || {
        (get(&gateway, "/old").send().await.unwrap().status() == 200).then_some(())
    })
    .await;
}

#[tokio::test]
async fn index_is_served_until_a_route_matches_root() {
    let backend = Backend::always("home page").await;
    let (_etcd, gateway) = shop(&backend, json!({})).await;
    let index: Value = get(&gateway, "/").send().await.unwrap().json().await.unwrap();
    assert_eq!(index["links"]["dashboard"], "/ui");
    put(&gateway, "site", &backend, json!({"match": {"path_prefix": "/"}})).await;
    assert_eq!(get(&gateway, "/").send().await.unwrap().text().await.unwrap(), "home page");
}

#[tokio::test]
async fn trailing_slash_is_ignored_on_own_paths_and_kept_on_proxied_paths() {
    let backend = Backend::always("ok").await;
    let (_etcd, gateway) = shop(&backend, json!({})).await;
    for path in ["/ui/", "/docs/", "/v1/routes/", "/shop/cart/"] {
        assert_eq!(get(&gateway, path).send().await.unwrap().status(), 200, "{path}");
    }
    assert_eq!(backend.only().request_line(), "GET /shop/cart/ HTTP/1.1");
}
