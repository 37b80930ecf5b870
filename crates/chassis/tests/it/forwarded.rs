//! The URLs that a service returns behind a proxy with a path prefix.

use axum::routing::get;
use chassis::testing;
use http::StatusCode;
use serde_json::{Value, json};

use crate::service::{self, Config};

#[tokio::test]
async fn returned_urls_include_forwarded_prefix() {
    let server = testing::start(Config::default(), async |context| {
        let mut service = service::start(context).await?;
        let accepted = || async { (StatusCode::ACCEPTED, [("location", "/tasks/7")]) };
        service.public = service.public.route("/start", get(accepted));
        Ok(service)
    });
    let server = server.await;
    let client = reqwest::Client::new();
    let fetch = async |path: &str| {
        let request = client.get(format!("{}{path}", server.url));
        request.header("x-forwarded-prefix", "/mq").send().await.unwrap()
    };
    let document = async |path: &str| -> Value {
        serde_json::from_str(&fetch(path).await.text().await.unwrap()).unwrap()
    };
    assert_eq!(fetch("/start").await.headers()["location"], "/mq/tasks/7");
    assert_eq!(document("/").await["links"]["docs"], "/mq/docs");
    assert_eq!(document("/openapi.json").await["servers"], json!([{ "url": "/mq" }]));
}
