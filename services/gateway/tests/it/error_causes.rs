//! Errors relayed from other services keep their cause and status.

use serde_json::{Value, json};

use crate::support::{Backend, Reply, gateway, gateway_with, http, problem};

#[tokio::test]
async fn coordinator_rejection_keeps_status_and_cause() {
    let body = r#"{"error":"etcdserver: permission denied","code":7,"message":"etcdserver: permission denied"}"#;
    let coordinator = Backend::start(move |_| Reply::status("403 Forbidden", body)).await;
    let endpoints = vec![coordinator.url.clone()];
    let gateway = gateway_with(&[], |config| config.base.coordinator.endpoints = endpoints).await;
    let url = format!("{}/v1/routes/shop", gateway.url);
    let route = json!({"match": {"path_prefix": "/shop"}, "service": "shop"});
    for request in [http().put(&url).json(&route), http().patch(&url).json(&route)] {
        let problem = problem(request.send().await.unwrap()).await;
        assert_eq!((problem.status, &*problem.code), (403, "forbidden"), "{}", problem.detail);
        assert!(problem.detail.contains("permission denied"), "{}", problem.detail);
    }
}

#[tokio::test]
async fn broker_rejection_of_async_call_keeps_status_and_cause() {
    let body = r#"{"status":507,"code":"disk-full","detail":"the disk of broker-1 is full"}"#;
    let broker = Backend::start(move |_| Reply::status("507 Insufficient Storage", body)).await;
    let gateway = gateway(&[&broker]).await;
    let call = http().post(format!("{}/v1/rpc", gateway.url)).json(&json!({"method": "echo"}));
    let problem = problem(call.header("prefer", "respond-async").send().await.unwrap()).await;
    assert_eq!((problem.status, &*problem.code), (507, "disk-full"));
    assert!(problem.detail.ends_with("the disk of broker-1 is full"), "{}", problem.detail);
}

#[tokio::test]
async fn plain_text_error_reaches_rpc_client_and_dashboard() {
    let broker = Backend::start(|_| Reply::status("403 Forbidden", "account locked")).await;
    let gateway = gateway(&[&broker]).await;
    let cause = "`broker` returned 403 Forbidden: account locked";
    let call = json!({"method": "queue.send", "data": {"queue": "q", "data": 1}});
    let response = http().post(format!("{}/v1/rpc", gateway.url)).json(&call).send().await.unwrap();
    assert_eq!(response.status(), 403);
    assert_eq!(response.json::<Value>().await.unwrap()["error"], cause);
    let page = http().get(format!("{}/ui/queues", gateway.url)).send().await.unwrap();
    assert_eq!(page.status(), 403);
    assert!(page.text().await.unwrap().contains(cause));
}
