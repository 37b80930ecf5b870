//! Tests that a backup keeps extended queue names and queue options.

use serde_json::json;

use super::{download, payloads, start_restored};
use crate::server::Broker;

#[tokio::test]
async fn restored_queue_keeps_its_name_limit_and_dead_letter_exchange() {
    let queue = "/v1/queues/w1%40host";
    let old = Broker::start().await;
    let target = json!({"exchange": "", "routing_key": "dead"});
    let options = json!({"length_limit": {"messages": 1}, "dead_letter_exchange": target});
    old.put("/v1/queues/dead", json!({})).await;
    old.put(queue, json!({"options": options})).await;
    old.send("w1%40host", &["before"]).await;
    let options = old.get(queue).await["options"].take();
    let backup = download(&old).await;
    old.stop().await;

    let restored = start_restored(&backup).await;
    assert_eq!(restored.get(queue).await["options"], options);
    restored.send("w1%40host", &["after"]).await;
    testkit::eventually("the head is dead-lettered", async || {
        (payloads(&restored.get("/v1/queues/dead/peek").await) == ["before"]).then_some(())
    })
    .await;
    assert_eq!(payloads(&restored.get(&format!("{queue}/peek")).await), ["after"]);
    restored.stop().await;
}
