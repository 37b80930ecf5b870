//! Changes to a broker while a client downloads its backup.

use reqwest::Method;
use serde_json::json;

use super::{download, payloads, start_download, start_restored};
use crate::server::{Broker, read};

/// Appends 18 MB, which is more than socket buffers hold and enough to trigger a snapshot.
async fn fill(broker: &Broker, path: &str) {
    let body = "x".repeat(100_000);
    for _ in 0..180 {
        assert_eq!(broker.post_raw(path, &[], &body).await.status(), 201);
    }
}

/// A broker whose backup stalls in its first group until the client reads it.
async fn start_with_large_topic() -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/topics/large", json!({})).await;
    fill(&broker, "/v1/topics/large/messages").await;
    broker
}

#[tokio::test]
async fn slow_download_survives_purge_compaction_and_deletion() {
    let broker = start_with_large_topic().await;
    for queue in ["purged", "deleted"] {
        broker.put(&format!("/v1/queues/{queue}"), json!({})).await;
        broker.send(queue, &[queue]).await;
    }
    let response = start_download(&broker).await;
    read(broker.request(Method::DELETE, "/v1/queues/deleted").send().await.unwrap()).await;
    broker.post("/v1/queues/purged/purge", json!({})).await;
    fill(&broker, "/v1/queues/purged/messages").await;
    let backup = response.bytes().await.unwrap();
    broker.stop().await;

    let restored = start_restored(&backup).await;
    for queue in ["purged", "deleted"] {
        assert_eq!(payloads(&restored.get(&format!("/v1/queues/{queue}/peek")).await), [queue]);
    }
    let last = restored.get("/v1/topics/large/messages?from=179").await;
    assert_eq!(payloads(&last), ["x".repeat(100_000)]);
    restored.stop().await;
}

#[tokio::test]
async fn shutdown_during_download_aborts_response() {
    let broker = start_with_large_topic().await;
    let response = start_download(&broker).await;
    let ((), body) = tokio::join!(biased; broker.stop(), response.bytes());
    assert!(body.is_err());
}

#[tokio::test]
async fn backups_succeed_while_queues_are_created_and_deleted() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/kept", json!({})).await;
    broker.send("kept", &["message"]).await;
    let churn = async {
        loop {
            broker.put("/v1/queues/temporary", json!({})).await;
            let delete = broker.request(Method::DELETE, "/v1/queues/temporary");
            read(delete.send().await.unwrap()).await;
        }
    };
    let backups = async {
        for _ in 0..20 {
            download(&broker).await;
        }
        download(&broker).await
    };
    let backup = tokio::select! {
        backup = backups => backup,
        () = churn => unreachable!(),
    };
    broker.stop().await;
    let restored = start_restored(&backup).await;
    assert_eq!(payloads(&restored.get("/v1/queues/kept/peek").await), ["message"]);
    restored.stop().await;
}
