//! Passwords, fixed responses, static files, path conditions and the headers that describe a client.

use std::os::unix::fs::symlink;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{FakeEtcd, eventually};

use crate::support::proxy::{Proxy, route};
use crate::support::raw::status;
use crate::support::{Backend, http};

/// The hash of `secret`.
pub(crate) const HASH: &str = "$2y$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a";

fn login(credentials: &str) -> String {
    format!("authorization: Basic {}\r\n", STANDARD.encode(credentials))
}

/// Returns a directory, and the path of its public part. Each file contains its own name.
fn site() -> (TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("public");
    std::fs::create_dir_all(root.join("guide")).unwrap();
    for name in ["index.html", "guide/index.html", "a b.css", ".env", "../key"] {
        std::fs::write(root.join(name), name).unwrap();
    }
    for (link, target) in [("inner", "a b.css"), ("outer", "../key"), ("up", "..")] {
        symlink(target, root.join(link)).unwrap();
    }
    (directory, root.to_str().unwrap().to_owned())
}

async fn with_coordinator(routes: &str, etcd: &FakeEtcd) -> Proxy {
    let endpoints = vec![etcd.url.clone()];
    let proxy =
        Proxy::start_with(routes, |config, _| config.base.coordinator.endpoints = endpoints).await;
    wait_for(&proxy, "/unrouted", 404).await;
    proxy
}

async fn wait_for(proxy: &Proxy, path: &str, expected: u16) {
    let has_status = async || (proxy.status(path, "").await == expected).then_some(());
    eventually("the routes are loaded", has_status).await;
}

async fn put(proxy: &Proxy, name: &str, route: &Value) -> u16 {
    let request = http().put(proxy.url(&format!("/v1/routes/{name}")));
    let request = request.header("content-type", "application/json").body(route.to_string());
    request.send().await.unwrap().status().as_u16()
}

#[tokio::test]
async fn password_protects_route_and_survives_put_of_hidden_hash() {
    let etcd = FakeEtcd::start().await;
    let proxy = with_coordinator("", &etcd).await;
    let mut route = json!({
        "match": { "path_prefix": "/a" }, "respond": { "body": "old" },
        "auth": { "basic": { "users": { "ada": HASH } } },
    });
    assert_eq!(put(&proxy, "a", &route).await, 201);
    for path in ["/v1/routes", "/v1/routes/a", "/ui/routes/a"] {
        let page = http().get(proxy.url(path)).send().await.unwrap().text().await.unwrap();
        assert!(page.contains("(hidden)") && !page.contains(HASH), "{page}");
    }
    route["auth"]["basic"]["users"]["ada"] = json!("(hidden)");
    let plan = json!({ "resources": [{ "kind": "route", "name": "a", "settings": route }] });
    let request = http().post(proxy.url("/v1/plan")).header("content-type", "application/json");
    let plan = request.body(plan.to_string()).send().await.unwrap().text().await.unwrap();
    assert_eq!(plan.matches("(hidden)").count(), 2, "{plan}");
    route["respond"]["body"] = json!("new");
    assert_eq!(put(&proxy, "a", &route).await, 200);
    assert_eq!(put(&proxy, "copy", &route).await, 400);

    assert!(proxy.get("/a", "").await.contains("Basic realm=\"restricted\""));
    assert!(proxy.get("/a", &login("ada:secret")).await.ends_with("new"));
    for wrong in ["ada:wrong", "ada:", "bob:secret", "ada"] {
        assert_eq!(proxy.status("/a", &login(wrong)).await, 401, "{wrong}");
    }
}

#[tokio::test]
async fn fixed_response_has_route_policies_and_its_paths_share_one_limit() {
    let body = "x".repeat(2000);
    let routes = format!(
        "[routes.a]\nmatch.path_prefixes = ['/a', '/b']\nrespond.body = '{body}'\ncompress = true\n\
         cors.origins = ['*']\nrewrite.response_headers.set.x-a = '1'\n\
         policy.rate_limit = {{ requests = 1, per_seconds = 86400 }}"
    );
    let proxy = Proxy::start(&routes).await;
    let request = http().get(proxy.url("/a")).header("origin", "http://a.test");
    let response = request.header("accept-encoding", "gzip").send().await.unwrap();
    for name in ["content-encoding", "access-control-allow-origin", "x-a"] {
        assert!(response.headers().contains_key(name), "{name}");
    }
    assert_eq!(proxy.status("/b", "").await, 429);
}

#[tokio::test]
async fn header_values_may_have_utf8() {
    let routes = "[routes.a]\nmatch.path_prefix = '/a'\nmatch.headers.x-city = 'Zürich'\n\
         respond.headers.x-fixed = 'café'\nrewrite.response_headers.set.x-set = 'naïve'\n\
         [routes.moved]\nmatch.path_prefix = '/moved'\nredirect.host = 'new.test'";
    let proxy = Proxy::start(routes).await;
    let response = proxy.get("/a", "x-city: Zürich\r\n").await;
    for line in ["x-fixed: café\r\n", "x-set: naïve\r\n"] {
        assert!(response.contains(line), "{response}");
    }
    assert_eq!(proxy.status("/a", "x-city: Bern\r\n").await, 404);
    let response = proxy.get("/moved/café", "").await;
    assert!(response.contains("location: http://new.test/moved/café\r\n"), "{response}");
}

#[tokio::test]
async fn files_are_served_only_from_their_directory() {
    let (_directory, root) = site();
    let routes =
        format!("[routes.s]\nmatch.path_prefix = '/s'\nstrip_prefix = true\nfiles.root = '{root}'");
    let proxy = Proxy::start(&routes).await;
    for (path, expected) in [
        ("/s/", "\r\nindex.html"),
        ("/s/guide/", "guide/index.html"),
        ("/s/a%20b.css", "text/css"),
        ("/s/inner", "a b.css"),
        ("/s", "location: /s/\r\n"),
        ("/s/guide?a", "location: /s/guide/?a\r\n"),
    ] {
        let response = proxy.get(path, "").await;
        assert!(response.contains(expected), "{path}: {response}");
    }
    for path in ["../key", "%2e%2e/key", "..%2Fkey", "%252e%252e/key", "outer", "up/key", ".env"] {
        let response = proxy.get(&format!("/s/{path}"), "").await;
        assert!(matches!(status(&response), 400 | 404), "{path}: {response}");
    }
    assert_eq!(proxy.status("/s/", "range: bytes=0-1\r\n").await, 206);
    assert_eq!(proxy.status("/s/", "range: bytes=0-1\r\nif-range: \"old\"\r\n").await, 200);
}

#[tokio::test]
async fn preconditions_compare_the_entity_tag_that_was_served() {
    let (_directory, root) = site();
    let routes = format!("[routes.s]\nmatch.path_prefix = '/'\nfiles.root = '{root}'");
    let proxy = Proxy::start(&routes).await;
    let response = http().get(proxy.url("/index.html")).send().await.unwrap();
    let current = response.headers()["etag"].to_str().unwrap();
    for (header, etag, expected) in [
        ("if-match", current, 200),
        ("if-match", "\"old\"", 412),
        ("if-none-match", current, 304),
        ("if-none-match", "\"old\"", 200),
    ] {
        let precondition = format!("{header}: {etag}\r\n");
        assert_eq!(proxy.status("/index.html", &precondition).await, expected, "{precondition}");
    }
}

#[tokio::test]
async fn missing_file_is_served_by_fallback_or_application() {
    let (_directory, root) = site();
    let backend = Backend::always("application").await;
    let mut routes = route("app", "/", &backend, &format!("files.root = '{root}'"));
    routes += &format!("[routes.spa]\nmatch.path_prefix = '/spa'\nfiles.root = '{root}'\n");
    routes += "files.fallback = 'index.html'";
    let proxy = Proxy::start(&routes).await;
    for (path, body) in [("/inner", "a b.css"), ("/@ada", "application"), ("/spa/x", "index.html")]
    {
        assert!(proxy.get(path, "").await.ends_with(body), "{path}");
    }
    let posted = http().post(proxy.url("/inner")).send().await.unwrap();
    assert_eq!(posted.text().await.unwrap(), "application");
}

#[tokio::test]
async fn stored_route_serves_files_only_within_file_roots() {
    let (_directory, root) = site();
    let etcd = FakeEtcd::start().await;
    let proxy = with_coordinator(&format!("file_roots = ['{root}']"), &etcd).await;
    let files = |below: &str| {
        let root = format!("{root}/{below}");
        json!({ "match": { "path_prefix": "/" }, "files": { "root": root } })
    };
    for (below, expected) in [("..", 400), ("up", 400), ("guide", 201)] {
        assert_eq!(put(&proxy, "f", &files(below)).await, expected, "{below}");
    }
    assert_eq!(proxy.status("/index.html", "").await, 200);
    etcd.put("quartet/routes/f", &files("up").to_string());
    wait_for(&proxy, "/key", 503).await;
}

#[tokio::test]
async fn new_redirect_loop_is_rejected_and_stored_one_affects_no_other_route() {
    let etcd = FakeEtcd::start().await;
    let redirect = |from: &str, to: &str| json!({ "match": { "path_prefix": from }, "redirect": { "path_prefix": to } });
    etcd.put("quartet/routes/old", &redirect("/old", "/old").to_string());
    let proxy = with_coordinator("", &etcd).await;
    assert_eq!(put(&proxy, "a", &redirect("/a", "/b")).await, 201);
    assert_eq!(put(&proxy, "b", &redirect("/b", "/a")).await, 400);
    assert_eq!(proxy.status("/a", "").await, 302);
}

#[tokio::test]
async fn redirect_and_rewrite_add_or_remove_trailing_slash() {
    let backend = Backend::always("ok").await;
    let mut routes =
        route("app", "/app", &backend, "exact_path = true\nrewrite.path_prefix = '/v2/'");
    for (name, from, to) in [("add", "/a", "/a/"), ("remove", "/b/", "/b")] {
        routes += &format!("[routes.{name}]\nmatch.path_prefix = '{from}'\nexact_path = true\n");
        routes += &format!("redirect.path_prefix = '{to}'\n");
    }
    let proxy = Proxy::start(&routes).await;
    assert!(proxy.get("/a?q", "").await.contains("gw.test/a/?q\r\n"));
    assert!(proxy.get("/b/", "").await.contains("gw.test/b\r\n"));
    proxy.get("/app", "").await;
    assert_eq!(backend.only_request().request_line(), "GET /v2/ HTTP/1.1");
}

#[tokio::test]
async fn regex_and_path_list_hold_for_every_spelling() {
    let backend = Backend::always("ok").await;
    let routes = route("app", "/", &backend, "")
        + &route("css", "/b", &backend, "match.path_regex = '[.]css$'")
        + "[routes.list]\nmatch.path_prefixes = ['/a', '/b']\nrespond.status = 403\n\
           [routes.regex]\nmatch.path_regex = '^/api/\\d+/keys$'\nrespond.status = 403";
    let proxy = Proxy::start(&routes).await;
    for (paths, expected) in [
        (&["/api/x/keys", "/ab", "/b/x.css"][..], 200),
        (&["/api/1/keys?a", "/api/%31/keys", "/a/x", "/b"], 403),
        (&["/API/1/keys", "/api/1%2Fkeys", "/api/1/keys;a", "/B", "/b/x;.css"], 400),
    ] {
        for path in paths {
            assert_eq!(proxy.status(path, "").await, expected, "{path}");
        }
    }
}

#[tokio::test]
async fn only_trusted_proxy_chooses_address_port_and_request_id() {
    let claims = "x-forwarded-for: 192.0.2.1\r\nx-real-ip: 192.0.2.2\r\nx-forwarded-port: 8443\r\n\
                  x-request-id: chosen\r\n";
    for (trusted, address, port) in [("127.0.0.1", "192.0.2.1", "8443"), ("::1", "127.0.0.1", "80")]
    {
        let backend = Backend::always("ok").await;
        let routes = route("app", "/", &backend, "add_request_id = true");
        let proxies = vec![trusted.to_owned()];
        let proxy = Proxy::start_with(&routes, |config, _| config.trusted_proxies = proxies).await;
        let response = proxy.get("/x", claims).await;
        let received = backend.only_request();
        assert_eq!(received.header("x-real-ip"), [address]);
        assert_eq!(received.header("x-forwarded-port"), [port]);
        let id = received.header("x-request-id")[0];
        assert_eq!(id == "chosen", trusted == "127.0.0.1");
        assert!(response.contains(&format!("x-request-id: {id}\r\n")), "{response}");
        assert_eq!(proxy.logged("/x").await["request_id"], id);
    }
}
