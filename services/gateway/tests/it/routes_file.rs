//! Routes from the routes file, and its reloading.

use std::path::Path;

use chassis::testing::Running;
use gateway::Config;
use testkit::eventually;

use crate::support::{Backend, gateway_with, http, problem, replace_file};

fn write(path: &Path, prefix: &str, backend: &Backend) {
    let text = format!(
        "[routes.shop]\nmatch = {{ path_prefix = \"{prefix}\" }}\nservice = \"shop\"\n\n\
         [upstreams.shop]\nendpoints = [\"{}\"]\n",
        backend.url
    );
    replace_file(path, &text);
}

async fn status(gateway: &Running<Config>, path: &str) -> u16 {
    http().get(format!("{}{path}", gateway.url)).send().await.unwrap().status().as_u16()
}

async fn metrics(gateway: &Running<Config>) -> String {
    let response = http().get(format!("{}/metrics", gateway.url)).send().await.unwrap();
    response.text().await.unwrap()
}

#[tokio::test]
async fn valid_file_change_is_applied_and_invalid_one_is_ignored() {
    let backend = Backend::always("ok").await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("routes.toml");
    write(&path, "/old", &backend);
    let gateway =
        gateway_with(&[], |config| config.routes_file = path.to_string_lossy().into_owned()).await;
    assert_eq!(status(&gateway, "/old").await, 200);

    write(&path, "/new", &backend);
    eventually("the new route serves", async || {
        (status(&gateway, "/new").await == 200).then_some(())
    })
    .await;
    assert_eq!(status(&gateway, "/old").await, 404);

    replace_file(&path, "[routes.shop]\nservice = 7");
    eventually("the file is reported as invalid", async || {
        metrics(&gateway).await.contains("gateway_routes_file_valid 0").then_some(())
    })
    .await;
    assert_eq!(status(&gateway, "/new").await, 200);

    let listed = http().get(format!("{}/v1/routes", gateway.url)).send().await.unwrap();
    let listed = listed.text().await.unwrap();
    assert!(listed.contains(r#""name":"shop","source":"file""#), "{listed}");
    let url = format!("{}/v1/routes/shop", gateway.url);
    let rejected = http().delete(url).send().await.unwrap();
    assert_eq!(rejected.status(), 409);
    assert!(problem(rejected).await.detail.contains("routes file"));
}
