//! The exchange with an authentication service: its request, its cookies, and the rate limits before it.

use futures_util::future::join_all;

use crate::span_details::Traced;
use crate::support::backend::RecordedRequest;
use crate::support::proxy::{Proxy, route};
use crate::support::raw::{RawClient, exchange, status};
use crate::support::{Backend, Reply, http, http2};

/// A route from `/app` to `app`, which `service` protects.
struct Setup {
    proxy: Proxy,
    app: Backend,
    service: Backend,
}

impl Setup {
    /// Starts a gateway whose service admits the cookies `user=NAME`, and renews them.
    async fn start(settings: &str) -> Self {
        let app = Backend::always("ok").await;
        let service = Backend::start(check_session).await;
        let proxy = Proxy::start(&protected("app", &app, &service, settings)).await;
        Self { proxy, app, service }
    }

    /// Sends one request for each set of header lines, concurrently, and counts those that get `expected`.
    async fn count(&self, expected: u16, headers: impl Iterator<Item = String>) -> usize {
        let requests = headers.map(|lines| async move { self.proxy.status("/app", &lines).await });
        join_all(requests).await.into_iter().filter(|status| *status == expected).count()
    }
}

fn protected(name: &str, app: &Backend, service: &Backend, settings: &str) -> String {
    let url = &service.url;
    let auth = format!("auth.forward.url = '{url}/check'\nauth.forward.headers = ['x-user']");
    route(name, &format!("/{name}"), app, &format!("{auth}\n{settings}"))
}

fn reply(status: &str, headers: &str) -> Reply {
    Reply::Bytes(format!("HTTP/1.1 {status}\r\n{headers}content-length: 0\r\n\r\n").into())
}

fn check_session(request: &RecordedRequest) -> Reply {
    match request.header("cookie").first().and_then(|cookie| cookie.strip_prefix("user=")) {
        Some(user) => reply("202 Accepted", &format!("x-user: {user}\r\nset-cookie: user=new\r\n")),
        None => reply("401 Unauthorized", ""),
    }
}

fn repeated(count: usize, lines: &str) -> impl Iterator<Item = String> {
    std::iter::repeat_n(lines.to_owned(), count)
}

#[tokio::test]
async fn service_receives_own_host_and_public_url_before_rewrites() {
    let setup = Setup::start("strip_prefix = true\nrewrite.host = 'inner.test'").await;
    let public = setup.proxy.gateway.url.strip_prefix("http://").unwrap();
    let service_host = setup.service.address.to_string();
    for client in [http(), http2()] {
        let mut request = client.post(setup.proxy.url("/app/a?b=c")).header("cookie", "user=ada");
        for name in ["host", "port", "proto", "method", "uri", "for", "server"] {
            request = request.header(format!("x-forwarded-{name}"), "forged");
        }
        let response = request.header("x-real-ip", "forged").body("data").send().await.unwrap();
        assert_eq!(response.status(), 200);

        let check = setup.service.received().pop().unwrap();
        assert_eq!(check.request_line(), "GET /check HTTP/1.1");
        assert!(!check.head.contains("forged"), "{}", check.head);
        for (name, expected) in [
            ("host", service_host.as_str()),
            ("x-forwarded-host", public),
            ("x-forwarded-port", public.rsplit_once(':').unwrap().1),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-method", "POST"),
            ("x-forwarded-uri", "/app/a?b=c"),
            ("x-forwarded-for", "127.0.0.1"),
            ("x-real-ip", "127.0.0.1"),
        ] {
            assert_eq!(check.header(name), [expected], "{name}");
        }
        let forwarded = setup.app.received().pop().unwrap();
        assert_eq!(forwarded.header("host"), ["inner.test"]);
        assert_eq!(forwarded.body, b"data");
    }
}

#[tokio::test]
async fn service_receives_public_host_of_trusted_proxy() {
    let app = Backend::always("ok").await;
    let service = Backend::always("").await;
    let routes = protected("app", &app, &service, "");
    let proxy =
        Proxy::start_with(&routes, |config, _| config.trusted_proxies = vec!["127.0.0.1".into()])
            .await;
    let headers = "x-forwarded-host: forged.test, shop.test\r\nx-forwarded-proto: https\r\n\
                   x-forwarded-for: 192.0.2.1\r\nx-forwarded-uri: /forged\r\n";
    assert_eq!(proxy.status("/app", headers).await, 200);
    let check = service.only_request();
    for (name, expected) in [
        ("x-forwarded-host", "shop.test"),
        ("x-forwarded-port", "443"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-uri", "/app"),
        ("x-real-ip", "192.0.2.1"),
    ] {
        assert_eq!(check.header(name), [expected], "{name}");
    }
}

#[tokio::test]
async fn service_receives_credentials_but_no_framing_or_connection_headers() {
    let setup = Setup::start("").await;
    let request = "POST /app HTTP/1.1\r\nhost: gw.test\r\ncookie: user=ada\r\n\
                   connection: close, x-hop, te\r\nx-hop: 1\r\nte: trailers\r\ntrailer: x-sum\r\n\
                   proxy-authorization: Basic eA==\r\nexpect: 100-continue\r\n\
                   transfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
    assert!(exchange(&setup.proxy.gateway.url, request).await.contains("200 OK"));
    let check = setup.service.only_request();
    assert_eq!(check.header("proxy-authorization"), ["Basic eA=="]);
    for name in
        ["connection", "x-hop", "te", "trailer", "expect", "transfer-encoding", "content-length"]
    {
        assert!(check.header(name).is_empty(), "{name}: {}", check.head);
    }
    assert!(setup.app.only_request().header("proxy-authorization").is_empty());
}

#[tokio::test]
async fn split_session_cookie_passes_in_both_directions() {
    let parts: Vec<_> = (0..6).map(|index| format!("s_{index}={}", "x".repeat(4000))).collect();
    let renewal: String = parts.iter().map(|part| format!("set-cookie: {part}\r\n")).collect();
    let service = Backend::start(move |_| reply("200 OK", &renewal)).await;
    let app = Backend::start(|_| reply("200 OK", "set-cookie: cart=1\r\n")).await;
    let proxy = Proxy::start(&protected("app", &app, &service, "")).await;

    let mut request = http().get(proxy.url("/app"));
    request = request.header("cookie", parts.join("; "));
    let response = request.send().await.unwrap();
    let cookies: Vec<_> = response.headers().get_all("set-cookie").iter().collect();
    assert_eq!(cookies[0], "cart=1");
    assert_eq!(cookies[1..], parts.iter().collect::<Vec<_>>());

    let client = reqwest::Client::builder().no_proxy().http2_prior_knowledge();
    let client = client.http2_max_header_list_size(64 * 1024).build().unwrap();
    let mut request = client.get(proxy.url("/app"));
    for part in &parts {
        request = request.header("cookie", part);
    }
    let response = request.send().await.unwrap();
    assert_eq!(response.headers().get_all("set-cookie").iter().count(), 7);
    for check in service.received() {
        assert_eq!(check.header("cookie"), [parts.join("; ")]);
    }
}

#[tokio::test]
async fn renewed_cookie_reaches_client_with_local_replies() {
    let app = Backend::always("ok").await;
    let stopped = Backend::always("ok").await;
    let service = Backend::start(check_session).await;
    let redirect = format!(
        "[routes.moved]\nmatch.path_prefix = '/moved'\nredirect.host = 'new.test'\n\
         auth.forward.url = '{}'\n",
        service.url
    );
    let limit = "policy.rate_limit = { requests = 1, per_seconds = 3600, by.header = 'x-user' }";
    let routes = [
        protected("down", &stopped, &service, ""),
        protected("small", &app, &service, "max_body_bytes = 1"),
        protected("limited", &app, &service, limit),
        protected("rewritten", &app, &service, "rewrite.response_headers.remove = ['set-cookie']"),
        redirect,
    ];
    let proxy = Proxy::start(&routes.concat()).await;
    drop(stopped);
    let cases = [
        ("/down", 502),
        ("/small", 413),
        ("/limited", 200),
        ("/limited", 429),
        ("/rewritten", 200),
        ("/moved", 302),
    ];
    for (index, (path, expected)) in cases.into_iter().enumerate() {
        let request = http().post(proxy.url(path)).header("cookie", "user=ada");
        let response = request.header("x-case", index).body("data").send().await.unwrap();
        assert_eq!(response.status(), expected, "{path}");
        assert_eq!(response.headers()["set-cookie"], "user=new", "{path}");
    }
}

#[tokio::test]
async fn websocket_is_checked_and_its_101_has_renewed_cookie() {
    let switch =
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let app = Backend::start(move |_| Reply::ThenEcho(switch.into())).await;
    let service = Backend::start(check_session).await;
    let proxy = Proxy::start(&protected("app", &app, &service, "")).await;
    let upgrade =
        "GET /app HTTP/1.1\r\nhost: gw.test\r\nconnection: upgrade\r\nupgrade: websocket\r\n";

    let mut anonymous = RawClient::connect(&proxy.gateway.url).await;
    anonymous.send(format!("{upgrade}\r\n")).await;
    assert_eq!(status(&anonymous.read_head().await), 401);

    let mut client = RawClient::connect(&proxy.gateway.url).await;
    client.send(format!("{upgrade}cookie: user=ada\r\n\r\n")).await;
    let head = client.read_head().await;
    assert_eq!(status(&head), 101);
    assert!(head.contains("set-cookie: user=new"), "{head}");
    client.send("echo.").await;
    assert_eq!(client.read_until(".").await, "echo.");
    assert_eq!(app.only_request().header("x-user"), ["ada"]);
    assert!(service.received().iter().all(|check| check.header("upgrade").is_empty()));
}

#[tokio::test]
async fn cookies_setting_selects_cookies_by_name() {
    let app = Backend::always("ok").await;
    let renewal = "set-cookie: id=1\r\nset-cookie: idle=2\r\nset-cookie: part_0=3\r\n";
    let service = Backend::start(move |_| reply("200 OK", renewal)).await;
    let routes = protected("some", &app, &service, "auth.forward.cookies = ['id', 'part*']")
        + &protected("none", &app, &service, "auth.forward.cookies = []");
    let proxy = Proxy::start(&routes).await;
    for (path, expected) in [("/some", &["id=1", "part_0=3"][..]), ("/none", &[])] {
        let response = http().get(proxy.url(path)).send().await.unwrap();
        let cookies: Vec<_> = response.headers().get_all("set-cookie").iter().collect();
        assert_eq!(cookies, expected);
    }
}

#[tokio::test]
async fn limit_by_address_or_for_all_applies_once_before_service() {
    for key in ["client", "all"] {
        let limit =
            format!("policy.rate_limit = {{ requests = 5, per_seconds = 3600, by = '{key}' }}");
        let setup = Setup::start(&limit).await;
        let admitted = setup.proxy.get("/app", "cookie: user=ada\r\n").await;
        assert!(admitted.contains("ratelimit: \"route\";r=4;"), "{admitted}");
        assert_eq!(setup.count(429, repeated(20, "")).await, 16);
        assert_eq!(setup.service.received().len(), 5);
    }
}

#[tokio::test]
async fn anonymous_client_uses_up_no_quota_of_user_and_cannot_flood_service() {
    // The service sets the first header. It only verifies the second.
    for key in ["x-user", "x-tenant"] {
        let limit = format!(
            "policy.rate_limit = {{ requests = 3, per_seconds = 86400, by.header = '{key}' }}"
        );
        let setup = Setup::start(&limit).await;
        assert_eq!(setup.count(401, repeated(20, &format!("{key}: ada\r\n"))).await, 3);
        assert_eq!(setup.service.received().len(), 3);
        for user in ["ada", "bob"] {
            let headers = format!("cookie: user={user}\r\n{key}: {user}\r\n");
            assert_eq!(setup.count(200, repeated(20, &headers)).await, 3, "{key}: {user}");
        }
        assert_eq!(setup.service.received().len(), 9);
    }
}

#[tokio::test]
async fn only_checks_without_admission_count_against_address() {
    let limit = "policy.rate_limit = { requests = 2, per_seconds = 86400, by.header = 'x-user' }";
    let setup = Setup::start(limit).await;
    for user in 0..60 {
        assert_eq!(setup.proxy.status("/app", &format!("cookie: user={user}\r\n")).await, 200);
    }
    let guesses = (0..80).map(|guess| format!("cookie: guess={guess}\r\n"));
    assert_eq!(setup.count(429, guesses).await, 30);
    assert_eq!(setup.service.received().len(), 60 + 50);
}

#[tokio::test]
async fn check_has_client_span_and_metric() {
    let setup = Setup::start("").await;
    let request = http().get(setup.proxy.url("/app")).header("cookie", "user=ada");
    let traced = Traced::send(request, 3).await;
    let check = traced.of_kind("client")[0];
    assert_eq!(check.attributes["url.full"], format!("{}/check", setup.service.url));
    assert_eq!(check.attributes["http.response.status_code"], "202");
    let parent = setup.service.only_request().header("traceparent").concat();
    assert!(parent.contains(&check.context.span_id.to_string()), "{parent}");
    assert_eq!(traced.of_kind("server")[0].attributes["quartet.auth.method"], "forward");

    assert_eq!(setup.proxy.status("/app", "").await, 401);
    let metrics = setup.proxy.metrics().await;
    for outcome in ["admitted", "denied"] {
        let series = format!(
            "gateway_forward_auth_duration_seconds_count{{route=\"app\",outcome=\"{outcome}\"}} 1"
        );
        assert!(metrics.contains(&series), "{metrics}");
    }
}

const PER_USER: &str =
    "policy.rate_limit = { requests = 2, per_seconds = 86400, by.header = 'x-user' }";

#[tokio::test]
async fn rejected_requests_of_one_session_do_not_limit_others_at_its_address() {
    for (cookie, checks) in [("user=ada", 70), ("expired=1", 50)] {
        let setup = Setup::start(PER_USER).await;
        for page in 0..70 {
            setup
                .proxy
                .status(&format!("/app?page={page}"), &format!("cookie: {cookie}\r\n"))
                .await;
        }
        assert_eq!(setup.service.received().len(), checks, "{cookie}");
        let colleagues = (0..5).map(|user| format!("cookie: user={user}\r\n"));
        assert_eq!(setup.count(200, colleagues).await, 5, "{cookie}");
    }
}

#[tokio::test]
async fn admitted_session_is_served_after_guesses_have_exhausted_its_address() {
    let setup = Setup::start(PER_USER).await;
    assert_eq!(setup.proxy.status("/app", "cookie: user=ada\r\n").await, 200);
    let guesses = (0..60).map(|guess| format!("cookie: guess={guess}\r\n"));
    assert_eq!(setup.count(429, guesses).await, 10);
    assert_eq!(setup.proxy.status("/app", "cookie: user=ada\r\n").await, 200);
}

#[tokio::test]
async fn failures_of_service_do_not_exhaust_address() {
    let app = Backend::always("ok").await;
    let service = Backend::start(|_| reply("500 Internal Server Error", "")).await;
    let proxy = Proxy::start(&protected("app", &app, &service, PER_USER)).await;
    for user in 0..60 {
        assert_eq!(proxy.status("/app", &format!("cookie: user={user}\r\n")).await, 503);
    }
}

#[tokio::test]
async fn denied_session_leaves_shared_limit_to_others_and_guesses_stay_limited() {
    for key in ["client", "all"] {
        let limit =
            format!("policy.rate_limit = {{ requests = 5, per_seconds = 86400, by = '{key}' }}");
        let setup = Setup::start(&limit).await;
        assert_eq!(setup.count(401, repeated(20, "cookie: expired=1\r\n")).await, 5);
        assert_eq!(setup.count(200, repeated(20, "cookie: user=bob\r\n")).await, 5);

        let setup = Setup::start(&limit).await;
        for guess in 0..70 {
            setup.proxy.status("/app", &format!("cookie: guess={guess}\r\n")).await;
        }
        assert_eq!(setup.service.received().len(), 50 + 5);
    }
}
