//! Policies of user routes: rewrites, redirects, CORS, rate limits, traffic splitting, mirroring,
//! hedging and compression.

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

/// Starts a gateway with one route from `/shop` to `backend`, with the additional fields of `spec`.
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
    let response = request.body(spec.to_string()).send().await.unwrap();
    let status = response.status();
    assert!(status.is_success(), "{status}: {}", response.text().await.unwrap());
}

pub(crate) fn get(gateway: &Running<Config>, path: &str) -> reqwest::RequestBuilder {
    http().get(format!("{}{path}", gateway.url))
}

// With one thread, the task that rebuilds the route table always runs before the next request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_serves_the_first_request_after_its_put() {
    let backend = Backend::always("ok").await;
    let etcd = FakeEtcd::start().await;
    let mut config = Config::default();
    config.base.coordinator.endpoints = vec![etcd.url.clone()];
    config.base.data_dir = std::path::PathBuf::new();
    // The other tests use virtual time, which needs a runtime with one thread.
    let gateway = chassis::testing::start(config, gateway::start).await;
    for number in 0..200 {
        let path = format!("/route-{number}");
        put(&gateway, &path[1..], &backend, json!({"match": {"path_prefix": path}})).await;
        let response = get(&gateway, &path).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::OK, "{path}");
    }
}

#[tokio::test]
async fn path_host_and_headers_are_rewritten() {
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
    let response = get(&gateway, "/shop/cart?a=b").header("x-debug", "1").send().await.unwrap();
    assert_eq!(response.headers()["cache-control"], "no-store");
    assert!(!response.headers().contains_key("server"));
    let received = backend.only_request();
    assert_eq!(received.request_line(), "GET /v2/cart?a=b HTTP/1.1");
    assert_eq!(received.header("host"), ["inner.example"]);
    assert_eq!(received.header("x-via"), ["shop"]);
    assert!(received.header("x-debug").is_empty());
}

#[tokio::test]
async fn redirect_does_not_reach_upstream() {
    let backend = Backend::always("unused").await;
    let redirect = json!({"redirect": {"scheme": "https", "host": "new.example", "status": 308}});
    let (_etcd, gateway) = shop(&backend, redirect).await;
    let response = get(&gateway, "/shop/cart?a=b").send().await.unwrap();
    assert_eq!(response.status(), StatusCode::PERMANENT_REDIRECT);
    assert_eq!(response.headers()["location"], "https://new.example/shop/cart?a=b");
    assert!(backend.received().is_empty());
}

#[tokio::test]
async fn cors_allows_only_listed_origins() {
    let backend = Backend::always("ok").await;
    let cors = json!({"cors": {"origins": ["https://a.example"], "expose": ["etag"]}});
    let (_etcd, gateway) = shop(&backend, cors).await;
    let send = async |origin: &str| {
        let url = format!("{}/shop/x", gateway.url);
        let request = http().request(http::Method::OPTIONS, url).header("origin", origin);
        request.header("access-control-request-method", "PUT").send().await.unwrap()
    };
    let allowed = send("https://a.example").await;
    assert_eq!(allowed.status(), StatusCode::NO_CONTENT);
    assert_eq!(allowed.headers()["access-control-allow-origin"], "https://a.example");
    assert_eq!(allowed.headers()["access-control-allow-methods"], "PUT");
    assert!(!send("https://b.example").await.headers().contains_key("access-control-allow-origin"));
    assert!(backend.received().is_empty(), "preflights are not forwarded");
    let response =
        get(&gateway, "/shop/x").header("origin", "https://a.example").send().await.unwrap();
    assert_eq!(response.headers()["access-control-allow-origin"], "https://a.example");
    assert_eq!(response.headers()["access-control-expose-headers"], "etag");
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
async fn exceeded_rate_limit_returns_429_with_retry_after() {
    let backend = Backend::always("ok").await;
    let limit = json!({"requests": 2, "per_seconds": 3600, "by": {"header": "x-user"}});
    let spec = json!({"policy": {"rate_limit": limit}});
    let (_etcd, gateway) = shop(&backend, spec.clone()).await;
    let send =
        async |user: &str| get(&gateway, "/shop").header("x-user", user).send().await.unwrap();
    assert_eq!(send("ann").await.headers()["ratelimit-policy"], "\"route\";q=2;w=3600");
    assert_eq!(send("ann").await.status(), StatusCode::OK);
    let rejected = send("ann").await;
    assert_eq!(rejected.status(), StatusCode::TOO_MANY_REQUESTS);
    let wait: u64 = rejected.headers()["retry-after"].to_str().unwrap().parse().unwrap();
    assert!((1..=1800).contains(&wait), "{wait}");
    assert_eq!(problem(rejected).await.code, "rate-limited");
    assert_eq!(send("bob").await.status(), StatusCode::OK);
    // Changing another route does not reset the limit.
    put(&gateway, "other", &backend, json!({"match": {"path_prefix": "/other"}})).await;
    assert_eq!(send("ann").await.status(), StatusCode::TOO_MANY_REQUESTS);
}

#[tokio::test]
async fn shared_rate_limit_is_split_between_gateways_by_demand() {
    let backend = Backend::always("ok").await;
    let limit = json!({"requests": 1000, "per_seconds": 3600, "by": "all", "shared": true});
    let (etcd, gateway) = shop(&backend, json!({"policy": {"rate_limit": limit}})).await;
    // Returns the remaining quota from the `RateLimit` header.
    let remaining = async || {
        let response = get(&gateway, "/shop").send().await.unwrap();
        let remaining = response.headers()["ratelimit"].to_str().unwrap().split([';', '=']).nth(2);
        remaining.unwrap().parse::<u32>().unwrap()
    };
    assert_eq!(remaining().await, 999, "a single gateway has the full quota");
    etcd.register("gateway", "gateway-1", &gateway.url);
    etcd.register("gateway", "gateway-2", &format!("http://{}", testkit::reserved_address()));
    eventually("the other gateway gets half of the quota", async || {
        (remaining().await < 500).then_some(())
    })
    .await;
    eventually("the gateway publishes its demand", async || {
        remaining().await;
        let demand = etcd.get("quartet/wants/gateway-1")?;
        (demand == r#"{"shop":1.0}"#).then_some(())
    })
    .await;
}

#[tokio::test]
async fn route_at_concurrency_limit_does_not_affect_other_routes() {
    let release = Arc::new(Notify::new());
    let gate = Arc::clone(&release);
    let slow = Backend::start(move |_| {
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok".to_vec();
        Reply::Chunks(vec![(response, Arc::clone(&gate))])
    })
    .await;
    let (_etcd, gateway) = shop(&slow, json!({"policy": {"max_in_flight": 1}})).await;
    let quick = Backend::always("quick").await;
    put(&gateway, "other", &quick, json!({"match": {"path_prefix": "/other"}})).await;
    let others = async {
        eventually("the first request has arrived", async || {
            (slow.received().len() == 1).then_some(())
        })
        .await;
        let rejected = get(&gateway, "/shop").send().await.unwrap();
        assert_eq!(rejected.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(problem(rejected).await.code, "overloaded");
        assert_eq!(get(&gateway, "/other").send().await.unwrap().status(), StatusCode::OK);
        release.notify_one();
    };
    let (first, ()) = tokio::join!(get(&gateway, "/shop").send(), others);
    assert_eq!(first.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn canary_is_selected_by_header_or_weight() {
    let old = Backend::always("old").await;
    let new = Backend::always("new").await;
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
    eventually("both versions get traffic", async || {
        let mut responses = Vec::new();
        for _ in 0..20 {
            responses.push(text(get(&gateway, "/shop")).await);
        }
        (responses.contains(&"old".into()) && responses.contains(&"new".into())).then_some(())
    })
    .await;
    // Consistent hashing keeps each user on one side of the split.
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
async fn mirror_receives_copy_without_affecting_response() {
    let real = Backend::always("real").await;
    let copy = Backend::always("copy").await;
    let (etcd, gateway) = shop(&real, json!({"policy": {"mirror": {"service": "next"}}})).await;
    etcd.register("next", "next-1", &copy.url);
    let url = format!("{}/shop/x?y", gateway.url);
    eventually("a mirrored request arrives", async || {
        let response = http().post(&url).body("order").send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "real");
        (!copy.received().is_empty()).then_some(())
    })
    .await;
    let received = copy.received().remove(0);
    assert_eq!(received.request_line(), "POST /shop/x?y HTTP/1.1");
    assert_eq!(
        (received.body.as_slice(), received.header("x-mirrored")),
        (&b"order"[..], vec!["true"])
    );
    assert!(real.received()[0].header("x-mirrored").is_empty());
}

#[tokio::test]
async fn slow_request_is_hedged() {
    let is_stuck = Arc::new(AtomicBool::new(false));
    let stuck = Arc::clone(&is_stuck);
    let never = Arc::new(Notify::new());
    let one = Backend::start(move |_| match stuck.load(SeqCst) {
        true => Reply::Hang(Arc::clone(&never)),
        false => Reply::ok("quick"),
    })
    .await;
    let two = Backend::always("quick").await;
    let policy = json!({"hedge": true, "balance": "round_robin"});
    let (_etcd, gateway) = shop(&one, json!({"policy": policy})).await;
    let send = async || {
        let response = get(&gateway, "/shop").send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "quick");
    };
    // The hedge delay is known after one 10-second window.
    eventually("the hedge delay is known", async || {
        for _ in 0..20 {
            send().await;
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
    assert!(
        stuck.iter().all(|endpoint| endpoint.failures == 0),
        "a hedged attempt is not a failure: {stuck:?}"
    );
}

#[tokio::test]
async fn response_is_compressed_if_client_accepts_gzip() {
    use std::io::Read as _;

    let page = "0123456789".repeat(1_000);
    let backend = {
        let page = page.clone();
        Backend::start(move |received| {
            let kind = if received.request_line().contains("photo") { "image/png" } else { "text/html" };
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
    let send = async |path: &str| {
        get(&gateway, path).header("accept-encoding", "gzip").send().await.unwrap()
    };
    assert!(!send("/shop/photo").await.headers().contains_key("content-encoding"));
    let response = send("/shop").await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    assert_eq!(response.headers()["vary"], "accept-encoding");
    assert_eq!(response.headers()["etag"], "W/\"1\"");
    let body = response.bytes().await.unwrap();
    assert!(body.len() < 1_000, "{}", body.len());
    let mut text = String::new();
    flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text).unwrap();
    assert_eq!(text, page);

    for accepted in ["identity;q=0", "br, *;q=0"] {
        let request = get(&gateway, "/shop").header("accept-encoding", accepted);
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200, "{accepted}");
        assert_eq!(response.text().await.unwrap(), page, "{accepted}");
    }
}

/// Starts a gateway with `routes` in its routes file, which treats the test as a trusted proxy.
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
async fn percent_encoding_cannot_bypass_route() {
    let all = Backend::always("all").await;
    let admin = Backend::always("admin").await;
    let (_file, gateway) = with_file(&format!(
        "[routes.all]\nmatch.path_prefix = \"/\"\nendpoints = [\"{}\"]\n\
         [routes.admin]\nmatch.path_prefix = \"/admin/%7Eann\"\nendpoints = [\"{}\"]\n",
        all.url, admin.url
    ))
    .await;
    for path in ["/admin/~ann", "/%61dmin/%7eann", "/adm%69n/%7Eann"] {
        let response = get(&gateway, &format!("{path}/%c3%a4%2B?%61")).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "admin", "{path}");
    }
    for received in admin.received() {
        assert_eq!(received.request_line(), "GET /admin/~ann/%C3%A4%2B?%61 HTTP/1.1");
    }
    for (path, status) in
        [("/%76%31/routes", 404), ("/%62roker/x", 404), ("/%6%31dmin", 400), ("/a%", 400)]
    {
        let response = exchange(&gateway.url, raw::get(path, "")).await;
        assert_eq!(raw::status(&response), status, "{path}: {response}");
    }
    assert!(all.received().is_empty());
}

#[tokio::test]
async fn redirect_is_skipped_when_request_is_already_at_target() {
    let shop = Backend::always("shop").await;
    let (_file, gateway) = with_file(&format!(
        "[routes.shop]\nmatch.host = \"shop.example\"\nendpoints = [\"{}\"]\n\
         [routes.to-https]\nmatch.host = \"shop.example\"\nredirect.scheme = \"https\"\n\
         [routes.to-www]\nmatch.path_prefix = \"/\"\nredirect.host = \"shop.example\"\n",
        shop.url
    ))
    .await;
    let send = async |scheme: &str, host: &str| {
        let request = get(&gateway, "/cart?a=b").header("host", host);
        request.header("x-forwarded-proto", scheme).send().await.unwrap()
    };
    for (scheme, host, location) in [
        ("http", "shop.example:8080", "https://shop.example/cart?a=b"),
        ("https", "www.shop.example", "https://shop.example/cart?a=b"),
    ] {
        assert_eq!(send(scheme, host).await.headers()["location"], location);
    }
    assert_eq!(send("https", "shop.example").await.text().await.unwrap(), "shop");
}

#[tokio::test]
async fn preflight_matches_route_by_requested_headers() {
    let backend = Backend::always("ok").await;
    let (_file, gateway) = with_file(&format!(
        "[routes.new]\nmatch = {{ path_prefix = \"/shop\", headers = {{ x-canary = \"yes\" }} }}\n\
         endpoints = [\"{}\"]\ncors.origins = [\"https://a.example\"]\n",
        backend.url
    ))
    .await;
    let send = async |headers: &str| {
        let request = http().request(http::Method::OPTIONS, format!("{}/shop", gateway.url));
        let request = request.header("access-control-request-method", "GET");
        let request = request.header("access-control-request-headers", headers);
        request.header("origin", "https://a.example").send().await.unwrap().status()
    };
    assert_eq!(send("x-other, X-Canary").await, StatusCode::NO_CONTENT);
    assert_eq!(send("x-other").await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn unresolvable_dns_name_returns_503_naming_setting() {
    let (_file, gateway) =
        with_file("[routes.shop]\nmatch.path_prefix = \"/shop\"\ndns = \"nowhere.invalid:80\"\n")
            .await;
    let response = get(&gateway, "/shop").send().await.unwrap();
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    let problem = problem(response).await;
    assert_eq!(problem.code, "no-endpoint");
    assert!(problem.detail.contains("`dns`"), "{}", problem.detail);
}

#[tokio::test]
async fn ineffective_setting_is_rejected_but_already_stored_route_serves() {
    let backend = Backend::always("ok").await;
    let (etcd, gateway) = shop(&backend, json!({})).await;
    let spec = json!({
        "match": {"path_prefix": "/old"},
        "endpoints": [backend.url],
        "policy": {"hash_header": "x-user"},
    });
    let url = format!("{}/v1/routes/old", gateway.url);
    let rejected = http().put(url).json(&spec).send().await.unwrap();
    assert_eq!(rejected.status(), StatusCode::BAD_REQUEST);
    assert!(problem(rejected).await.detail.contains("consistent_hash"));
    // An older gateway accepted and stored this route.
    etcd.put("quartet/routes/old", &spec.to_string());
    eventually("the route serves", async || {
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
    assert_eq!(backend.only_request().request_line(), "GET /shop/cart/ HTTP/1.1");
}
