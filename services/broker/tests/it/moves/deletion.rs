//! Deletions and purges of a source whose messages have not moved yet.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use super::{bind, consume, create_full, path, post_lines};
use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, data, read};

const GROUPS: &str = "/v1/cluster/groups";

fn has_retired_queue(groups: &Value) -> bool {
    groups.to_string().contains("q@deleted-")
}

#[test]
fn blocked_dead_letter_outlasts_its_queue_and_leader() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, &path("dead"), json!({ "capacity": { "messages": 1 } })).await;
        cluster.put(0, &path("q"), json!({ "dead_letter": "dead" })).await;
        for (queue, body) in [("dead", "filler"), ("q", "rejected"), ("q", "ready")] {
            cluster.send_retrying(0, &format!("{}/messages", path(queue)), body).await;
        }
        let received = cluster.post(0, "/v1/queues/q/receive", json!({ "max": 1 })).await;
        let ack_ids = [&received["messages"][0]["ack_id"]];
        assert_eq!(
            cluster.post(0, "/v1/queues/q/reject", json!({ "ack_ids": ack_ids })).await["ok"],
            1
        );
        let leader = cluster.leader_of(0, "q").await;
        let node = (leader + 1) % 3;
        read(cluster.request(node, Method::DELETE, &path("q")).send_when_available().await).await;
        assert_eq!(cluster.get(node, "/v1/queues").await["queues"].as_array().unwrap().len(), 1);
        assert_eq!(cluster.put(node, &path("q"), json!({})).await["stats"]["messages"], 0);
        assert!(has_retired_queue(&cluster.get(node, GROUPS).await));

        cluster.nodes[leader].kill().await;
        cluster.put(node, &path("dead"), json!({})).await;
        cluster.until(node, GROUPS, |groups| !has_retired_queue(groups)).await;
        let dead = cluster.get(node, "/v1/queues/dead/peek").await["messages"].take();
        assert_eq!(data(dead.as_array().unwrap()), ["filler", "rejected"]);
        assert_eq!(dead[1]["dead_letter"]["source"], "queue/q");
        assert_eq!(dead[1]["dead_letter"]["reason"], "rejected");
        cluster.stop().await;
    });
}

#[test]
fn deletion_of_dead_letter_queue_ends_retired_queue() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        create_full(&broker, "full").await;
        broker.put(&path("q"), json!({ "dead_letter": "full" })).await;
        broker.send("q", &["a"]).await;
        consume(&broker, "q", "reject", 1).await;
        broker.call(Method::DELETE, &path("q"), json!({})).await;
        let broker = broker.restart().await;
        assert!(has_retired_queue(&broker.get(GROUPS).await));
        broker.call(Method::DELETE, &path("full"), json!({})).await;
        broker.until(GROUPS, |groups| !has_retired_queue(groups)).await;
        broker.stop().await;
    });
}

#[test]
fn purge_of_queue_lets_dead_letters_move_first() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put(&path("dead"), json!({})).await;
        broker.put(&path("q"), json!({ "dead_letter": "dead" })).await;
        broker.send("q", &["rejected", "ready"]).await;
        consume(&broker, "q", "reject", 1).await;
        broker.post("/v1/queues/q/purge", json!({})).await;
        assert_eq!(consume(&broker, "dead", "ack", 1).await, ["rejected"]);
        broker.stop().await;
    });
}

#[test]
fn removal_from_subscription_lets_dead_letters_and_forwards_move_first() {
    simulator::test(async |_| {
        const TOPIC: &str = "/v1/topics/t";
        const FAILING: &str = "/v1/topics/t/subscriptions/failing";
        let broker = Broker::start().await;
        for queue in ["dead", "copies"] {
            broker.put(&path(queue), json!({})).await;
        }
        bind(&broker, "amq.fanout", "", "copies").await;
        broker.put(TOPIC, json!({})).await;
        broker
            .put(
                &format!("{TOPIC}/subscriptions/relay"),
                json!({ "forward": { "exchange": "amq.fanout" } }),
            )
            .await;
        for (method, removal, body) in [
            (Method::POST, format!("{FAILING}/seek"), json!({ "to": "latest" })),
            (Method::POST, format!("{TOPIC}/purge"), json!({ "before": "latest" })),
            (Method::DELETE, FAILING.to_owned(), json!({})),
            (Method::DELETE, TOPIC.to_owned(), json!({})),
        ] {
            broker.put(FAILING, json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
            post_lines(&broker, &format!("{TOPIC}/messages"), [json!({ "data": removal })]).await;
            let pulled = broker.receive(&format!("{FAILING}/pull"), 1, 20.0).await;
            broker.settle(&format!("{FAILING}/nack"), &pulled, json!({})).await;
            broker.call(method, &removal, body).await;
            for queue in ["dead", "copies"] {
                assert_eq!(consume(&broker, queue, "ack", 1).await, [removal.as_str()]);
            }
        }
        broker.stop().await;
    });
}

/// Leaves one dead letter of the subscription `t/s` waiting for the queue `full`.
async fn block_dead_letter(cluster: &Cluster, queue: Value) {
    const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
    cluster.put(0, &path("full"), queue).await;
    cluster.send_retrying(0, "/v1/queues/full/messages", "filler").await;
    cluster.put(0, "/v1/topics/t", json!({})).await;
    cluster.put(0, SUBSCRIPTION, json!({ "max_deliveries": 1, "dead_letter": "full" })).await;
    for body in ["failed", "unread"] {
        assert_eq!(cluster.send(0, "/v1/topics/t/messages", body).await.status(), 201);
    }
    let pull = json!({ "max": 1, "wait_seconds": 5 });
    let pulled = cluster.post(0, &format!("{SUBSCRIPTION}/pull"), pull).await;
    let nack = json!({ "ack_ids": [pulled["messages"][0]["ack_id"]] });
    cluster.post(0, &format!("{SUBSCRIPTION}/nack"), nack).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
}

async fn peek_full(cluster: &Cluster, node: usize) -> Vec<Value> {
    let page = cluster.get(node, "/v1/queues/full/peek").await;
    page["messages"].as_array().unwrap().clone()
}

#[test]
fn deletion_of_subscription_or_topic_stores_blocked_dead_letter() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        for (deleted, changes_leader) in [
            ("/v1/topics/t/subscriptions/s", false),
            ("/v1/topics/t", false),
            ("/v1/topics/t", true),
        ] {
            block_dead_letter(&cluster, json!({ "capacity": { "messages": 1 } })).await;
            if changes_leader {
                let next = &cluster.nodes[(cluster.leader_of_topic(0, "t").await + 1) % 3].name;
                cluster.post(0, "/v1/cluster/transfer", json!({ "topic": "t", "to": next })).await;
            }
            let deletion = cluster.request(1, Method::DELETE, deleted).send_when_available().await;
            assert!(deletion.status().is_success(), "{}", deletion.text().await.unwrap());
            let messages = peek_full(&cluster, 0).await;
            assert_eq!(data(&messages), ["filler", "failed"]);
            assert!(messages[1].to_string().contains("topic/t/subscription/s"), "{messages:?}");
            read(cluster.request(0, Method::DELETE, &path("full")).send_when_available().await)
                .await;
        }
        cluster.stop().await;
    });
}

#[test]
fn deletion_of_topic_fails_while_dead_letter_queue_is_down() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        block_dead_letter(&cluster, json!({ "capacity": { "messages": 1 }, "replicas": 1 })).await;
        let host = cluster.leader_of(0, "full").await;
        let other = (host + 1) % 3;
        cluster.nodes[host].stop().await;
        let deletion = cluster.request(other, Method::DELETE, "/v1/topics/t").send_once().await;
        let problem = deletion.unwrap().text().await.unwrap();
        assert!(problem.contains("nothing was deleted"), "{problem}");

        cluster.nodes[host].start().await;
        read(cluster.request(other, Method::DELETE, "/v1/topics/t").send_when_available().await)
            .await;
        assert_eq!(data(&peek_full(&cluster, other).await), ["filler", "failed"]);
        cluster.stop().await;
    });
}
