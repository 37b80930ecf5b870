//! `admin_listen`: the gateway's own paths move to a second listener.

use serde_json::json;

use crate::support::proxy::{Proxy, route};
use crate::support::{Backend, Reply, config, http};

const OWN_PATHS: [&str; 8] = [
    "/v1/upstreams",
    "/docs",
    "/openapi.json",
    "/ui/style.css",
    "/metrics",
    "/livez",
    "/readyz",
    "/version",
];

async fn start(routes: &str, broker: &Backend) -> (Proxy, String) {
    let proxy = Proxy::start_with(routes, |settings, options| {
        settings.upstreams = config(&[broker]).upstreams;
        let admin = json!({ "admin_listen": "127.0.0.1:8081" });
        options.extensions = options.extensions.clone().with_service(&admin);
    });
    let proxy = proxy.await;
    let admin =
        format!("http://{}", proxy.gateway.context.listeners().addresses("admin_listen")[0]);
    (proxy, admin)
}

#[tokio::test]
async fn route_has_every_path_of_traffic_port_and_none_of_admin_port() {
    let app = Backend::start(|_| Reply::ok("app")).await;
    let broker = Backend::always("broker").await;
    let (proxy, admin) = start(&route("app", "/", &app, ""), &broker).await;
    for path in OWN_PATHS.into_iter().chain(["/", "/v1/rpc", "/broker/x", "/v3/a"]) {
        assert!(proxy.get(path, "").await.ends_with("\r\n\r\napp"), "{path}");
    }
    let requests = app.received().len();
    for (path, status) in
        OWN_PATHS.map(|path| (path, 200)).into_iter().chain([("/broker/x", 200), ("/a", 404)])
    {
        assert_eq!(
            http().get(format!("{admin}{path}")).send().await.unwrap().status(),
            status,
            "{path}"
        );
    }
    assert_eq!(app.received().len(), requests);
    assert_eq!(proxy.logged("/metrics").await["route"], "app");
}

#[tokio::test]
async fn traffic_port_serves_built_in_routes_and_rpc_but_no_management() {
    let app = Backend::always("app").await;
    let broker = Backend::always("broker").await;
    let (proxy, _) = start(&route("app", "/v1/orders", &app, ""), &broker).await;
    let get = async |path: &str| http().get(proxy.url(path)).send().await.unwrap();
    for path in OWN_PATHS.into_iter().chain(["/", "/v1/routes", "/v1/rpc/../routes", "/ui"]) {
        assert_eq!(get(path).await.status(), 404, "{path}");
    }
    assert_eq!(get("/v1/orders").await.text().await.unwrap(), "app");
    assert_eq!(get("/broker/x").await.text().await.unwrap(), "broker");
    let call = http().post(proxy.url("/v1/rpc")).json(&json!({ "method": "echo", "data": 1 }));
    assert_eq!(call.send().await.unwrap().status(), 200);
}
