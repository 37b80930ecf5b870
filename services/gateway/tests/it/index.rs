//! Index pages: the gateway's own, and those of the services behind it.

use serde_json::Value;

use crate::support::{Backend, gateway, gateway_with, http};

#[tokio::test]
async fn root_route_for_one_host_leaves_index_on_other_hosts() {
    let backend = Backend::always("shop").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let routes = format!(
        "[routes.shop]\nmatch = {{ host = \"shop.example\" }}\nendpoints = [\"{}\"]\n",
        backend.url
    );
    std::fs::write(file.path(), routes).unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    let gateway = gateway_with(&[], |config| config.routes_file = path).await;

    let index: Value = http().get(&gateway.url).send().await.unwrap().json().await.unwrap();
    assert_eq!(index["links"]["docs"], "/docs");
    let routed = http().get(&gateway.url).header("host", "shop.example").send().await.unwrap();
    assert_eq!(routed.text().await.unwrap(), "shop");
    assert_eq!(http().post(&gateway.url).send().await.unwrap().status(), 404);
}

#[tokio::test]
async fn bare_service_prefix_redirects_only_browsers() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let request = || http().get(format!("{}/broker", gateway.url));
    let browser = request().header("accept", "text/html").send().await.unwrap();
    assert_eq!(browser.headers()["location"], "/broker/");
    assert_eq!(request().send().await.unwrap().status(), 200);
    assert_eq!(backend.only_request().request_line(), "GET / HTTP/1.1");
}
