//! Routes that require a token, an IP address or the consent of an authentication service.

use chassis::testing::token_entry;
use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually};

use crate::discovery;
use crate::support::proxy::{Proxy, route};
use crate::support::raw::{exchange, get, status};
use crate::support::{Backend, Reply, http};

#[tokio::test]
async fn token_needs_role_and_prefix_and_is_replaced_by_identity() {
    let backend = Backend::always("ok").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let tokens = [
        token_entry("reader", "roles = ['read']\nprefixes = ['app']"),
        token_entry("other", "roles = ['read', 'write']\nprefixes = ['other']"),
    ];
    std::fs::write(file.path(), tokens.concat()).unwrap();
    let routes =
        route("app", "/app", &backend, "auth.tokens = {}") + &route("open", "/", &backend, "");
    let tokens_file = file.path().to_str().unwrap().to_owned();
    let proxy = Proxy::start_with(&routes, |config, _| config.auth.tokens_file = tokens_file).await;

    let reader = "authorization: Bearer reader\r\n";
    for (headers, expected) in [
        ("", 401),
        ("authorization: Bearer unknown\r\n", 401),
        ("authorization: Bearer other\r\n", 403),
        (&reader.repeat(2), 401),
        (&format!("{reader}x_quartet_auth_subject: root\r\n"), 400),
    ] {
        assert_eq!(proxy.status("/app", headers).await, expected, "{headers}");
    }
    let write = http().post(proxy.url("/app")).bearer_auth("reader").send().await.unwrap();
    assert_eq!(write.status(), 403);
    assert!(backend.received().is_empty());

    let forged = "x-quartet-auth-subject: root\r\nx-quartet-auth-claims: e30\r\n\
                  connection: x-quartet-auth-subject\r\n";
    for (path, subject, authorization) in [("/app", &["reader"][..], 0), ("/open", &[], 1)] {
        assert_eq!(proxy.status(path, &format!("{reader}{forged}")).await, 200);
        let received = backend.received().pop().unwrap();
        assert_eq!(received.header("x-quartet-auth-subject"), subject);
        assert_eq!(received.header("authorization").len(), authorization);
        assert!(received.header("x-quartet-auth-claims").is_empty());
    }
}

#[tokio::test]
async fn address_lists_use_forwarded_address_only_from_trusted_proxy() {
    let backend = Backend::always("ok").await;
    let routes =
        route("app", "/", &backend, "auth = { allow = ['10.0.0.0/8'], deny = ['10.0.0.9'] }");
    let direct = Proxy::start(&routes).await;
    let proxied =
        Proxy::start_with(&routes, |config, _| config.trusted_proxies = vec!["127.0.0.1".into()])
            .await;
    for (hops, expected) in [
        ("10.0.0.1", 200),
        ("::ffff:10.0.0.1", 200),
        ("10.0.0.9", 403),
        ("10.0.0.1, 192.0.2.1", 403),
        ("unknown", 403),
    ] {
        let header = format!("x-forwarded-for: {hops}\r\n");
        assert_eq!(
            (proxied.status("/a", &header).await, direct.status("/a", &header).await),
            (expected, 403)
        );
    }
}

#[tokio::test]
async fn no_spelling_reaches_protected_path_through_open_route() {
    let backend = Backend::always("ok").await;
    let closed = "auth.allow = ['192.0.2.1']";
    let routes = [
        route("open", "/", &backend, "lenient_paths = true"),
        route("admin", "/admin", &backend, closed),
        route("public", "/admin/public", &backend, ""),
        route("report", "/report", &backend, &format!("{closed}\nexact_path = true")),
        route("writes", "/items", &backend, &format!("{closed}\nmatch.methods = ['DELETE']")),
    ];
    let proxy = Proxy::start(&routes.concat()).await;
    let paths = "/admin /%61dmin /ADMIN //admin /admin%2Fa /admin%5Ca /admin\\a /admin;a/b /;/admin /admin. \
                 /%2561dmin /a/../admin /a/%2e%2e/admin /admin/public/..;/a /admin/public/%252e%252e/a \
                 /admin/public/..%5Ca http://gw.test/admin /report /report/ /Report /report;a";
    for path in paths.split(' ') {
        assert!(matches!(proxy.status(path, "").await, 400 | 403), "{path}");
    }
    let lowercase = get("/items/1", "").replace("GET", "delete");
    assert_eq!(status(&exchange(&proxy.gateway.url, lowercase).await), 400);
    assert_eq!(proxy.status("/items/1", "x-http-method-override: DELETE\r\n").await, 400);
    assert!(backend.received().is_empty());
    for path in ["/", "/Admins", "/admin/public/A;b", "/report/1", "/items/1", "/a//b"] {
        assert_eq!(proxy.status(path, "x-original-url: /admin\r\n").await, 200, "{path}");
        assert!(backend.received().pop().unwrap().header("x-original-url").is_empty());
    }
}

#[tokio::test]
async fn forward_auth_decides_and_alone_sets_its_headers() {
    let backend = Backend::always("ok").await;
    let service = Backend::start(|received| {
        let head = match received.header("cookie")[..] {
            ["ada"] => "200 OK\r\nx-user: ada\r\nx-other: 1",
            ["broken"] => "500 Internal Server Error",
            ["slow"] => return Reply::Hang(std::sync::Arc::default()),
            _ => "302 Found\r\nlocation: https://login.test/",
        };
        Reply::Bytes(format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n").into())
    })
    .await;
    let url = format!("{}/check?a=1", service.url);
    let auth = format!(
        "auth.forward = {{ url = '{url}', headers = ['X-User', 'x-role'], timeout_ms = 2000 }}"
    );
    let proxy =
        Proxy::start(&(route("app", "/app", &backend, &auth) + &route("open", "/", &backend, "")))
            .await;

    assert!(proxy.get("/app", "").await.contains("location: https://login.test/"));
    assert_eq!(proxy.status("/app", "cookie: broken\r\n").await, 503);
    assert_eq!(proxy.status("/app", "cookie: slow\r\n").await, 503);
    assert!(backend.received().is_empty());

    let forged = "cookie: ada\r\nx-user: root\r\nx_role: root\r\nx-forwarded-uri: /open\r\nconnection: x-user\r\n";
    for (path, user) in [("/app/a?b", &["ada"][..]), ("/open", &[])] {
        assert_eq!(proxy.status(path, forged).await, 200);
        let received = backend.received().pop().unwrap();
        assert_eq!(received.header("x-user"), user);
        assert!(
            !received.head.contains("root") && !received.head.contains("x-other"),
            "{}",
            received.head
        );
    }
    let asked = service.received().pop().unwrap();
    assert_eq!(asked.request_line(), "GET /check?a=1 HTTP/1.1");
    let described =
        ["method", "host", "uri"].map(|name| asked.header(&format!("x-forwarded-{name}")));
    assert_eq!(described.concat(), ["GET", "gw.test", "/app/a?b"]);
    drop(service);
    assert_eq!(proxy.status("/app", "cookie: ada\r\n").await, 503);
}

#[tokio::test]
async fn stored_route_is_closed_for_gateway_that_cannot_authenticate_it() {
    let backend = Backend::always("ok").await;
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let url = format!("{}/v1/routes/app", gateway.url);
    let key = "quartet/routes/app";
    let becomes = async |expected: u16| {
        let status =
            async || http().get(format!("{}/app", gateway.url)).send().await.unwrap().status();
        eventually("the route changes", async || (status().await == expected).then_some(())).await;
    };
    let mut route = json!({
        "match": { "path_prefix": "/app" }, "endpoints": [backend.url], "auth": { "allow": ["127.0.0.1"] }
    });
    assert_eq!(http().put(&url).json(&route).send().await.unwrap().status(), 201);
    becomes(200).await;
    let stored: Value = serde_json::from_str(&etcd.get(key).unwrap()).unwrap();
    assert_eq!(
        (&stored["endpoints"], &stored["service"]),
        (&Value::Null, &json!("quartet-upgrade-required"))
    );
    let view: Value = http().get(&url).send().await.unwrap().json().await.unwrap();
    assert_eq!((&view["auth"], &view["endpoints"]), (&route["auth"], &route["endpoints"]));

    route["auth"]["allow"] = json!(["localhost"]);
    let rejected = http().put(&url).json(&route).send().await.unwrap();
    assert!(rejected.text().await.unwrap().contains("auth.allow must"));
    becomes(200).await;

    route["auth"] = json!({ "allow": ["127.0.0.1"], "newer_check": {} });
    etcd.put(key, &json!({ "match": route["match"], "definition": route }).to_string());
    becomes(403).await;
}

#[tokio::test]
async fn response_of_route_counts_against_byte_rate_of_token() {
    let backend = Backend::always("a response of more than ten bytes").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, token_entry("slow", "roles = ['read']\nbytes_per_second = 10")).unwrap();
    let tokens_file = file.path().to_str().unwrap().to_owned();
    let routes = route("app", "/app", &backend, "auth.tokens = {}");
    let proxy = Proxy::start_with(&routes, |config, options| {
        config.auth.tokens_file = tokens_file;
        options.clock = chassis::clock::Clock::manual(0);
    })
    .await;
    for status in [200, 429] {
        assert_eq!(proxy.status("/app", "authorization: Bearer slow\r\n").await, status);
    }
    assert_eq!(backend.received().len(), 1);
}

#[tokio::test]
async fn observer_cannot_post_or_upgrade_on_route_that_needs_read() {
    let backend = Backend::always("ok").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), token_entry("screen", "roles = ['observe']")).unwrap();
    let routes = route("app", "/app", &backend, "auth.tokens = { role = 'read' }");
    let tokens_file = file.path().to_str().unwrap().to_owned();
    let proxy = Proxy::start_with(&routes, |config, _| config.auth.tokens_file = tokens_file).await;

    let observer = "authorization: Bearer screen\r\n";
    assert_eq!(proxy.status("/app", observer).await, 200);
    let upgrade = format!("{observer}connection: upgrade\r\nupgrade: websocket\r\n");
    assert_eq!(proxy.status("/app", &upgrade).await, 403);
    let write = http().post(proxy.url("/app")).bearer_auth("screen").send().await.unwrap();
    assert_eq!(write.status(), 403);
}
