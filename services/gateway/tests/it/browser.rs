//! Requests from browsers to the gateway's own API, its built-in routes and user routes.

use chassis::testing::{Options, Running};
use gateway::Config;
use reqwest::Response;

use crate::support::{Backend, config, gateway_with, http, start_with};

const CHECKED: &str = "sec-quartet-checked";
const BROWSER: (&str, &str) = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101");
const OTHER_ORIGIN: (&str, &str) = ("origin", "https://other.example");
const APP_ORIGIN: (&str, &str) = ("origin", "https://app.example");

async fn get(gateway: &Running<Config>, path: &str, headers: &[(&str, &str)]) -> Response {
    let mut request = http().get(format!("{}{path}", gateway.url));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.send().await.unwrap()
}

/// The checks that the gateway reported with the most recent request.
fn last_checked(backend: &Backend) -> String {
    backend.received().last().unwrap().header(CHECKED).concat()
}

#[tokio::test]
async fn other_origin_and_rebound_host_reach_neither_api_nor_service() {
    let backend = Backend::always("ok").await;
    let gateway = gateway_with(&[&backend], |_| ()).await;
    for path in ["/v1/upstreams", "/ui", "/broker/v1/queues"] {
        assert_eq!(get(&gateway, path, &[OTHER_ORIGIN]).await.status(), 403, "{path}");
        let rebound = [BROWSER, ("host", "other.example")];
        assert_eq!(get(&gateway, path, &rebound).await.status(), 421, "{path}");
    }
    assert!(backend.received().is_empty());
    let link = [("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")];
    for path in ["/ui/login", "/broker/docs"] {
        assert_eq!(get(&gateway, path, &link).await.status(), 200, "{path}");
    }
}

#[tokio::test]
async fn built_in_route_reports_gateway_checks_to_service() {
    let backend = Backend::always("ok").await;
    let mut options = Options::of::<Config>();
    options.extensions.browser.hosts = vec!["gateway.example".to_owned()];
    options.extensions.browser.origins = vec![APP_ORIGIN.1.to_owned()];
    let gateway = start_with(config(&[&backend]), options).await;
    let response =
        get(&gateway, "/broker/v1/queues", &[BROWSER, ("host", "gateway.example")]).await;
    assert_eq!(response.headers()["content-security-policy"], "sandbox; default-src 'none'");
    assert_eq!(last_checked(&backend), "host");
    let response = get(&gateway, "/broker/v1/queues", &[APP_ORIGIN]).await;
    assert_eq!(response.headers()["access-control-allow-origin"], APP_ORIGIN.1);
    assert_eq!(last_checked(&backend), "origin");
    // The broker decides by `broker.streams.origins`.
    assert_eq!(get(&gateway, "/broker/streams/a", &[OTHER_ORIGIN]).await.status(), 200);
    assert_eq!(last_checked(&backend), "");
}

#[tokio::test]
async fn user_route_is_unchanged_and_reports_only_to_our_services() {
    let backend = Backend::always("ok").await;
    let routes = format!(
        "[routes.shop]\nmatch.path_prefix = '/shop'\nendpoints = ['{}']\n\
         [routes.api]\nmatch.path_prefix = '/api'\nservice = 'broker'\ncors.origins = ['{}']\n\
         [routes.app]\nmatch.host = 'app.example'\nservice = 'broker'\n",
        backend.url, APP_ORIGIN.1
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), routes).unwrap();
    let gateway =
        gateway_with(&[&backend], |config| config.routes_file = file.path().display().to_string())
            .await;
    let response = get(&gateway, "/shop", &[OTHER_ORIGIN, ("host", "shop.example")]).await;
    assert_eq!(response.status(), 200);
    for name in ["content-security-policy", "x-content-type-options"] {
        assert!(!response.headers().contains_key(name), "{name}");
    }
    assert_eq!(last_checked(&backend), "");
    for (path, header, checked) in [
        ("/api", APP_ORIGIN, "origin"),
        ("/api", OTHER_ORIGIN, ""),
        ("/page", ("host", "app.example"), "host"),
    ] {
        assert_eq!(get(&gateway, path, &[BROWSER, header]).await.status(), 200, "{header:?}");
        assert_eq!(last_checked(&backend), checked, "{header:?}");
    }
}
