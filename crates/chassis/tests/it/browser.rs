//! Requests from browsers: other origins, DNS rebinding and stored content.

use axum::Router;
use axum::routing::{any, get};
use chassis::RouteTable;
use chassis::config::Browser;
use chassis::testing::{self, Running};
use http::{Method, header};
use reqwest::{Client, Response};

use crate::service::{self, Config};

type Headers<'a> = &'a [(&'a str, &'a str)];

const CHROME: (&str, &str) =
    ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 Chrome/140.0 Safari/537.36");
const OTHER_HOST: (&str, &str) = ("host", "other.example:3100");
const OTHER_ORIGIN: (&str, &str) = ("origin", "https://other.example");
const CROSS_SITE: (&str, &str) = ("sec-fetch-site", "cross-site");
const STORED: &str = "<script>document.title = 'ran'</script>";

/// Serves `/fast` on the fast path and `/routed` through the router.
async fn start(browser: Browser) -> Running<Config> {
    let mut config = Config::default();
    let mut options = testing::Options::of::<Config>();
    options.extensions.browser = browser;
    config.base.advertise = "trial.internal:3100".to_owned();
    testing::start_with(config, options, async |context| {
        let stored = || async { ([(header::CONTENT_TYPE, "text/html")], STORED) };
        let routes = RouteTable::new()
            .fast(&Method::GET, "/fast", stored)
            .fast(&Method::POST, "/fast", stored)
            .route("/routed", get(stored).post(stored));
        let (public, front) = routes.with_state(());
        let peer = Some(Router::new().route("/peer", any(|| async { "ok" })));
        Ok(chassis::Service { public, front: Some(front), peer, ..service::start(context).await? })
    })
    .await
    .unwrap()
}

struct Fixture {
    server: Running<Config>,
    client: Client,
}

impl Fixture {
    async fn new(browser: Browser) -> Self {
        Self { server: start(browser).await, client: Client::new() }
    }

    async fn send(&self, method: Method, path: &str, headers: Headers<'_>) -> Response {
        let mut request = self.client.request(method, format!("{}{path}", self.server.url));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.send().await.unwrap()
    }

    async fn get(&self, path: &str, headers: Headers<'_>) -> u16 {
        self.send(Method::GET, path, headers).await.status().as_u16()
    }
}

#[tokio::test]
async fn other_origin_is_rejected_on_router_and_fast_path() {
    let fixture = Fixture::new(Browser::default()).await;
    let pages: [Headers<'_>; 6] = [
        &[OTHER_ORIGIN],
        &[("origin", "null")],
        &[("origin", "http://127.0.0.1:1")],
        &[CROSS_SITE],
        &[("sec-fetch-site", "same-site")],
        &[CHROME, ("referer", "http://other.example/page")],
    ];
    for headers in pages {
        for (method, path) in
            [(Method::GET, "/fast"), (Method::POST, "/fast"), (Method::POST, "/routed")]
        {
            let response = fixture.send(method, path, headers).await;
            assert_eq!(response.status(), 403, "{path} {headers:?}");
            assert!(response.text().await.unwrap().contains("browser.origins of the trial"));
        }
    }
    let http2 = Client::builder().http2_prior_knowledge().build().unwrap();
    let url = &fixture.server.url;
    for (origin, status) in [(OTHER_ORIGIN.1, 403), (url.as_str(), 200)] {
        let request = http2.post(format!("{url}/fast")).header("origin", origin);
        assert_eq!(request.send().await.unwrap().status(), status, "{origin}");
    }
}

#[tokio::test]
async fn rebound_host_is_rejected_for_browsers() {
    let fixture = Fixture::new(Browser::default()).await;
    let browsers: [Headers<'_>; 4] = [
        &[OTHER_HOST, CHROME],
        &[OTHER_HOST, ("origin", "http://other.example:3100")],
        &[OTHER_HOST, ("user-agent", "curl/8"), ("accept-language", "*"), ("priority", "u=4")],
        &[("host", "localhost.other.example"), ("x-forwarded-host", "localhost"), CHROME],
    ];
    for headers in browsers {
        for path in ["/fast", "/routed", "/", "/metrics"] {
            let response = fixture.send(Method::GET, path, headers).await;
            assert_eq!(response.status(), 421, "{path} {headers:?}");
            assert!(response.text().await.unwrap().contains("browser.hosts of the trial"));
        }
    }
}

#[tokio::test]
async fn other_clients_may_use_any_host() {
    let fixture = Fixture::new(Browser::default()).await;
    let clients: [Headers<'_>; 4] = [
        &[OTHER_HOST],
        &[OTHER_HOST, ("user-agent", "node"), ("sec-fetch-mode", "cors"), ("accept-language", "*")],
        &[OTHER_HOST, ("user-agent", "Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.4.6")],
        &[OTHER_HOST, ("referer", "http://redirected.example/")],
    ];
    for headers in clients {
        assert_eq!(fixture.get("/fast", headers).await, 200, "{headers:?}");
    }
}

#[tokio::test]
async fn browser_may_use_addresses_localhost_and_configured_hosts() {
    let hosts = vec!["Quartet.example".to_owned()];
    let fixture = Fixture::new(Browser { hosts, ..Browser::default() }).await;
    for host in [
        "10.0.0.7:1",
        "[::1]:1",
        "localhost",
        "a.localhost:1",
        "trial.internal",
        "quartet.example.",
    ] {
        let origin = format!("http://{host}");
        let headers = [CHROME, ("host", host), ("origin", &origin)];
        assert_eq!(fixture.send(Method::POST, "/fast", &headers).await.status(), 200, "{host}");
    }
    assert_eq!(fixture.get("/fast", &[CHROME, OTHER_HOST]).await, 421);
}

#[tokio::test]
async fn link_from_other_site_opens_only_pages() {
    let fixture = Fixture::new(Browser::default()).await;
    let link =
        |destination| [CROSS_SITE, ("sec-fetch-mode", "navigate"), ("sec-fetch-dest", destination)];
    for path in ["/", "/docs", "/metrics"] {
        assert_eq!(fixture.get(path, &link("document")).await, 200, "{path}");
        assert_eq!(fixture.get(path, &link("iframe")).await, 403, "{path}");
    }
    assert_eq!(fixture.get("/routed", &link("document")).await, 403);
    assert_eq!(fixture.get("/routed", &[("sec-fetch-site", "none")]).await, 200);
}

#[tokio::test]
async fn listed_origin_gets_preflight_and_cors_headers() {
    let origins = vec!["https://Other.example:443".to_owned()];
    let fixture = Fixture::new(Browser { origins, ..Browser::default() }).await;
    let preflight = [
        OTHER_ORIGIN,
        ("access-control-request-method", "POST"),
        ("access-control-request-headers", "authorization"),
    ];
    let response = fixture.send(Method::OPTIONS, "/fast", &preflight).await;
    assert_eq!(response.status(), 204);
    assert_eq!(response.headers()["access-control-allow-headers"], "authorization");
    for (path, status) in [("/fast", 200), ("/missing", 404)] {
        let page = [OTHER_ORIGIN, CROSS_SITE, ("host", "api.example")];
        let response = fixture.send(Method::POST, path, &page).await;
        assert_eq!(response.status(), status);
        assert_eq!(response.headers()["access-control-allow-origin"], OTHER_ORIGIN.1);
    }
    assert_eq!(fixture.get("/fast", &[("origin", "http://other.example")]).await, 403);
}

#[tokio::test]
async fn peer_listener_rejects_browsers_despite_wildcards() {
    let any = vec!["*".to_owned()];
    let fixture = Fixture::new(Browser { hosts: any.clone(), origins: any }).await;
    let request = || fixture.client.post(format!("{}/peer", fixture.server.peer_url));
    assert_eq!(request().send().await.unwrap().status(), 200);
    let from_page = request().header(OTHER_ORIGIN.0, OTHER_ORIGIN.1);
    assert_eq!(from_page.send().await.unwrap().status(), 403);
}

#[tokio::test]
async fn stored_content_is_sandboxed_and_unchanged() {
    let fixture = Fixture::new(Browser::default()).await;
    for path in ["/fast", "/routed"] {
        let response = fixture.send(Method::GET, path, &[]).await;
        let headers = response.headers();
        assert_eq!(headers["content-security-policy"], "sandbox; default-src 'none'");
        assert_eq!(headers["x-content-type-options"], "nosniff");
        assert_eq!(headers["content-type"], "text/html");
        assert_eq!(response.text().await.unwrap(), STORED);
    }
    let response = fixture.send(Method::GET, "/fast", &[CHROME]).await;
    assert_eq!(response.headers()["cross-origin-resource-policy"], "same-origin");
    for destination in ["script", "serviceworker"] {
        let headers = [("sec-fetch-site", "same-origin"), ("sec-fetch-dest", destination)];
        assert_eq!(fixture.get("/fast", &headers).await, 403, "{destination}");
        assert_eq!(fixture.get("/docs/init.js", &headers).await, 200, "{destination}");
    }
    for page in ["/", "/docs"] {
        let response = fixture.send(Method::GET, page, &[CHROME, ("accept", "text/html")]).await;
        let policy = response.headers()["content-security-policy"].to_str().unwrap();
        assert!(!policy.contains("sandbox"), "{page}: {policy}");
    }
}
