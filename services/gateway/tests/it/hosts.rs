//! Host-based routes, which may take over the gateway's own paths on their host.

use chassis::testing::Running;
use gateway::Config;

use crate::support::{Backend, gateway_with, http};

async fn get(gateway: &Running<Config>, host: &str, path: &str) -> (u16, String) {
    let response = http().get(format!("{}{path}", gateway.url)).header("host", host);
    let response = response.send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test]
async fn host_route_overrides_gateway_paths_only_on_its_host() {
    let broker = Backend::always("broker").await;
    let products = Backend::always("products").await;
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let file = directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        file.to_string_lossy().into_owned()
    };
    let routes = format!(
        "[routes.products]\nmatch = {{ host = \"API.example.com\", path_prefix = \"/v1\" }}\n\
         endpoints = [\"{}\"]\n",
        products.url
    );
    let gateway = gateway_with(&[&broker], |config| {
        config.routes_file = write("routes.toml", &routes);
        config.auth.tokens_file = write("tokens.toml", "token = []\n");
    })
    .await;
    // Proxied requests need none of the gateway's tokens.
    for path in ["/v1/products", "/v1/routes", "/v1/rpc"] {
        for host in ["api.example.com", "Api.Example.com:8080", "api.example.com."] {
            let response = get(&gateway, host, path).await;
            assert_eq!(response, (200, "products".to_owned()), "{host} {path}");
        }
        let line = format!("GET {path} HTTP/1.1");
        assert!(
            products.received().iter().any(|received| received.request_line() == line),
            "{path}"
        );
    }
    // Paths outside the route's prefix still belong to the gateway.
    assert_eq!(get(&gateway, "api.example.com", "/broker/x").await, (200, "broker".to_owned()));
    assert_eq!(get(&gateway, "api.example.com", "/livez").await.0, 200);
    assert_eq!(get(&gateway, "api.example.com", "/%76%33/x").await.0, 404);
    assert_eq!(get(&gateway, "gw.example.com", "/broker/x").await, (200, "broker".to_owned()));
    assert_eq!(get(&gateway, "gw.example.com", "/livez").await.0, 200);
    assert_eq!(get(&gateway, "gw.example.com", "/v1/routes").await.0, 401);
    assert_eq!(get(&gateway, "gw.example.com", "/v1/products").await.0, 404);
}
