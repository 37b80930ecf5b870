//! Sites: redirects to HTTPS, response headers, certificates and the API.

use chassis::testing::Options;
use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually};

use crate::route_tls::write_certificate;
use crate::support::proxy::{Proxy, route};
use crate::support::raw::{RawClient, exchange, get, status};
use crate::support::{Backend, Reply, http, http2};
use crate::upgrades::switch;
use crate::web_server::HASH;

const HEADERS: &str = "[sites.'GW.test.']\nresponse_headers.X-Site = 'yes'\n";
const HTTPS_ONLY: &str =
    "[sites.'*.test']\nrequire_https = true\nresponse_headers.x-site = 'yes'\n";
const SITE_HEADER: &str = "\r\nx-site: yes\r\n";

fn add_tls_listener(options: &mut Options) {
    options.extensions.extra_listen = vec!["https://127.0.0.1:0".to_owned()];
}

fn set(options: &mut Options, settings: &Value) {
    options.extensions = options.extensions.clone().with_service(settings);
}

async fn certificate_status(proxy: &Proxy, host: &str) -> Value {
    let response = http().get(proxy.url(&format!("/v1/sites/{host}"))).send().await.unwrap();
    response.json::<Value>().await.unwrap()["certificate_status"].take()
}

#[tokio::test]
async fn redirect_precedes_every_route_for_every_spelling_of_host() {
    let backend = Backend::always("ok").await;
    let routes = route("app", "/", &backend, HTTPS_ONLY);
    let proxy = Proxy::start_with(&routes, |_, options| add_tls_listener(options)).await;
    for path in ["/", "//a/%2f?b=%20&c", "/ui", "/v1/rpc", "/broker/v1/queues", "/metrics"] {
        let response = proxy.get(path, "x-forwarded-proto: https\r\n").await;
        assert_eq!(status(&response), 308, "{response}");
        assert!(response.contains(&format!("location: https://gw.test{path}\r\n")), "{response}");
        assert!(response.contains(SITE_HEADER), "{response}");
    }
    for (target, host, expected) in [
        ("/", "A.b.Test.:80", 308),
        ("http://a.test/", "other", 308),
        ("/", "test", 200),
        ("/.well-known/acme-challenge/token", "a.test", 200),
        ("/.well-known/acme-challenge/../../x", "a.test", 308),
    ] {
        let request = format!("GET {target} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        assert_eq!(
            status(&exchange(&proxy.gateway.url, request).await),
            expected,
            "{host} {target}"
        );
    }
    let addresses = proxy.gateway.context.listeners().client_addresses();
    let direct =
        http().post(proxy.url("/x")).header("host", format!("a.test:{}", addresses[0].port()));
    let expected = format!("https://a.test:{}/x", addresses[1].port());
    assert_eq!(direct.send().await.unwrap().headers()["location"], expected);
}

#[tokio::test]
async fn headers_are_on_responses_of_every_layer() {
    let backend = Backend::always("ok").await;
    let mut routes = route("app", "/app", &backend, HEADERS);
    routes += &route("closed", "/closed", &backend, "auth.allow = ['10.0.0.0/8']");
    routes += "[sites.'127.0.0.1']\nresponse_headers.x-site = 'address'";
    let proxy = Proxy::start(&routes).await;
    for path in ["/app", "/closed", "/absent", "/app/%zz", "/v1/rpc", "/livez", "/broker/v1/queues"]
    {
        let response = proxy.get(path, "").await;
        assert_eq!(response.matches(SITE_HEADER).count(), 1, "{response}");
    }
    let response = http2().get(proxy.url("/app")).send().await.unwrap();
    assert_eq!(response.headers()["x-site"], "address");
}

#[tokio::test]
async fn headers_are_on_rejections_preflights_and_upgrades() {
    let backend = Backend::start(|_| Reply::ThenEcho(switch("websocket"))).await;
    let mut routes = route("app", "/app", &backend, "max_body_bytes = 1\ncors.origins = ['*']");
    routes += &route("login", "/login", &backend, &format!("auth.basic.users.ada = '{HASH}'"));
    routes += "[routes.once]\nmatch.path_prefix = '/once'\nrespond.body = 'ok'\n\
               policy.rate_limit = { requests = 1, per_seconds = 86400 }\n";
    routes += HEADERS;
    let proxy = Proxy::start(&routes).await;
    for (line, headers, expected) in [
        ("GET /app", "connection: upgrade\r\nupgrade: websocket\r\n", 101),
        ("OPTIONS /app", "origin: https://a.test\r\naccess-control-request-method: GET\r\n", 204),
        ("GET /login", "", 401),
        ("POST /app", "content-length: 2\r\nexpect: 100-continue\r\n", 413),
        ("GET /once", "", 200),
        ("GET /once", "", 429),
        ("GET /app", "", 502),
    ] {
        let mut client = RawClient::connect(&proxy.gateway.url).await;
        client.send(format!("{line} HTTP/1.1\r\nhost: gw.test\r\n{headers}\r\n")).await;
        let head = client.read_head().await;
        assert_eq!(status(&head), expected, "{head}");
        assert_eq!(head.matches(SITE_HEADER).count(), 1, "{head}");
    }
}

#[tokio::test]
async fn public_scheme_and_trusted_proxy_satisfy_require_https() {
    let backend = Backend::always("ok").await;
    let proxy = Proxy::start_with(&route("app", "/", &backend, HTTPS_ONLY), |config, options| {
        config.trusted_proxies = vec!["127.0.0.1".to_owned()];
        set(options, &json!({ "public_scheme": "https", "https_port": 8443 }));
        options.extensions.extra_listen =
            ["127.0.0.1:0?public_scheme=https", "127.0.0.1:0"].map(str::to_owned).into();
    })
    .await;
    let addresses = proxy.gateway.context.listeners().client_addresses();
    for (index, headers, expected) in
        [(0, "", 200), (1, "", 200), (2, "", 308), (2, "x-forwarded-proto: https\r\n", 200)]
    {
        let response = exchange(&format!("http://{}", addresses[index]), get("/x", headers)).await;
        assert_eq!(status(&response), expected, "{index}: {response}");
        assert_eq!(response.contains("https://gw.test:8443/x"), expected == 308);
    }
}

#[tokio::test]
async fn listener_without_tls_table_serves_site_certificate_and_keeps_it_over_bad_one() {
    let directory = tempfile::tempdir().unwrap();
    let [certificate, key] = write_certificate(directory.path(), "one.test", false);
    let backend = Backend::always("ok").await;
    let site = format!(
        "[sites.'one.test']\ncertificate_file = '{certificate}'\nkey_file = '{key}'\n{HTTPS_ONLY}"
    );
    let routes = route("app", "/", &backend, &site);
    let server = Proxy::start_with(&routes, |_, options| add_tls_listener(options)).await;
    assert_eq!(certificate_status(&server, "one.test").await["state"], "valid");

    let original = format!("{certificate}.original");
    std::fs::copy(&certificate, &original).unwrap();
    let [other, other_key] = write_certificate(directory.path(), "two.test", false);
    std::fs::rename(other, certificate).unwrap();
    std::fs::rename(other_key, key).unwrap();
    eventually("the files are rejected", async || {
        (certificate_status(&server, "one.test").await["state"] == "failing").then_some(())
    })
    .await;
    assert!(server.metrics().await.contains(r#"name="one.test""#));
    let page = http().get(server.url("/ui/routes")).send().await.unwrap();
    assert!(page.text().await.unwrap().contains("site-one.test"));

    let address = server.gateway.context.listeners().client_addresses()[1];
    let routes = format!(
        "[routes.r]\nmatch.path_prefix = '/'\nendpoints = ['https://{address}']\n\
         tls = {{ ca_file = '{original}', server_name = 'one.test' }}"
    );
    assert_eq!(Proxy::start(&routes).await.status("/x", "").await, 200);
}

#[tokio::test]
async fn acme_failure_is_in_status() {
    let authority = Backend::always("not a directory").await;
    let proxy = Proxy::start_with("sites.'gw.test'.certificate = 'acme'", |_, options| {
        set(options, &json!({ "acme": { "directory": authority.url } }));
        add_tls_listener(options);
    })
    .await;
    let failed = eventually("the order fails", async || {
        let current = certificate_status(&proxy, "gw.test").await;
        current["last_error"].is_string().then_some(current)
    })
    .await;
    assert_eq!(failed["state"], "missing");
    assert!(!authority.received().is_empty(), "{failed}");
}

#[tokio::test]
async fn stored_site_applies_immediately_and_cannot_name_files() {
    let etcd = FakeEtcd::start().await;
    let gateway = crate::discovery::gateway(&etcd).await;
    let url = format!("{}/v1/sites/*.Test.", gateway.url);
    for (site, expected) in [
        (json!({ "certificate_file": "node.pem", "key_file": "node.key" }), 400),
        (json!({ "require_https": true }), 201),
    ] {
        assert_eq!(http().put(&url).json(&site).send().await.unwrap().status(), expected);
    }
    assert_eq!(etcd.get("quartet/sites/*.test").unwrap(), r#"{"require_https":true}"#);
    assert_eq!(status(&exchange(&gateway.url, get("/livez", "")).await), 308);
    assert_eq!(http().delete(&url).send().await.unwrap().status(), 204);
    assert_eq!(status(&exchange(&gateway.url, get("/livez", "")).await), 200);
}

#[tokio::test]
async fn gateway_without_sites_serves_challenge_of_another_gateway() {
    let etcd = FakeEtcd::start().await;
    let gateway = crate::discovery::gateway(&etcd).await;
    etcd.put("quartet/acme/challenges/token", "token.thumbprint");
    let url = format!("{}/.well-known/acme-challenge", gateway.url);
    let response = http().get(format!("{url}/token")).send().await.unwrap();
    assert_eq!(response.text().await.unwrap(), "token.thumbprint");
    assert_eq!(http().get(format!("{url}/unknown")).send().await.unwrap().status(), 404);
}
