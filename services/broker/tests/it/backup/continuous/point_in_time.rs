//! Restores to a point in time, and the operations that help to find it.

use std::cell::Cell;

use reqwest::Method;
use serde_json::{Value, json};

use super::{Archive, separate_in_time, until_time};
use crate::backup::content::{assert_populated, populate};
use crate::backup::{payloads, start_cluster_of_one};
use crate::cluster_fixture::Cluster;
use crate::requests::send_idempotent;
use crate::server::{Broker, data, problem};

async fn delete(broker: &Broker, path: &str) {
    let response = broker.request(Method::DELETE, path).send().await.unwrap();
    assert!(response.status().is_success(), "{path}");
}

#[test]
fn cluster_is_restored_to_before_purge_under_load_and_through_leader_kill() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/jobs", json!({})).await;
        let killed = cluster.leader_of(0, "jobs").await;
        let first = (killed + 1) % 3;
        let second = (killed + 2) % 3;
        let mut archive = Archive::start(&(&cluster, killed)).await;
        let mut sent = Vec::new();
        for round in 0..2 {
            let is_sending = Cell::new(true);
            let load = async {
                for number in 0..40 {
                    let body = format!("{round}-{number}");
                    cluster.send_retrying(first, "/v1/queues/jobs/messages", &body).await;
                    sent.push(body);
                }
                is_sending.set(false);
            };
            let polls = async {
                while is_sending.get() {
                    archive.catch_up(&(&cluster, second)).await;
                }
            };
            tokio::join!(load, polls);
            if round == 0 {
                cluster.nodes[killed].kill().await;
            }
        }
        separate_in_time().await;
        cluster.post(first, "/v1/queues/jobs/purge", json!({})).await;
        archive.catch_up(&(&cluster, first)).await;
        cluster.stop().await;

        let [(purged_ms, operation)] = &archive.operations()[..] else {
            panic!("not one operation")
        };
        assert_eq!(operation, "purge-queue jobs");
        let after = archive.start_restored(Some(*purged_ms)).await;
        assert_eq!(after.get("/v1/queues/jobs/peek").await["messages"], json!([]));
        after.stop().await;

        let data_dir = archive.restore(Some(purged_ms - 1));
        let mut restored = start_cluster_of_one(&world, &data_dir).await;
        let peek = "/v1/queues/jobs/peek?limit=100";
        assert_eq!(payloads(&restored.get(0, peek).await), sent);
        restored.join().await;
        restored.join().await;
        let is_replicated =
            |queue: &Value| queue["placement"]["replicas"].as_array().unwrap().len() == 3;
        restored.until(1, "/v1/queues/jobs", is_replicated).await;
        restored.send_retrying(1, "/v1/queues/jobs/messages", "new").await;
        sent.push("new".to_owned());

        assert!(archive.poll(&(&restored, 1)).await.unwrap_err().contains("another history"));
        let next = Archive::start(&(&restored, 1)).await;
        assert_eq!(next.origin().ancestors, [archive.origin().history.as_str()]);
        restored.stop().await;
        let again = next.start_restored(None).await;
        assert_eq!(payloads(&again.get(peek).await), sent);
        again.stop().await;
    });
}

#[tokio::test]
async fn every_kind_of_state_is_restored_from_changes_and_mistakes_are_listed() {
    let broker = Broker::start().await;
    let mut archive = Archive::start(&broker).await;
    populate(&broker).await;
    let before_ms = separate_in_time().await;
    broker.post("/v1/topics/events/subscriptions/billing/seek", json!({ "to": "latest" })).await;
    broker.post("/v1/topics/events/purge", json!({ "before": 2 })).await;
    broker.put("/v1/topics/events", json!({ "retention": { "seconds": 3600 } })).await;
    broker.post("/v1/queues/dead/purge", json!({})).await;
    for path in ["/v1/topics/prices", "/v1/queues/jobs", "/streams/chat"] {
        delete(&broker, path).await;
    }
    problem(broker.request(Method::DELETE, "/v1/queues/none").send().await.unwrap(), 404).await;
    archive.catch_up(&broker).await;
    delete(&broker, "/v1/topics/events/subscriptions/billing").await;
    archive.catch_up(&broker).await;
    broker.stop().await;

    let mut operations: Vec<String> =
        archive.operations().into_iter().map(|(_, text)| text).collect();
    operations.sort();
    let expected = [
        "delete-queue jobs",
        "delete-stream chat",
        "delete-subscription events/billing",
        "delete-topic prices",
        "lower-topic-retention events",
        "purge-queue dead",
        "purge-topic events",
        "seek-subscription events/billing",
    ];
    assert_eq!(operations, expected);
    let restored = archive.start_restored(Some(before_ms)).await.restart().await;
    assert_populated(&restored).await;
    restored.stop().await;

    let latest = archive.start_restored(None).await;
    problem(latest.request(Method::GET, "/v1/queues/jobs").send().await.unwrap(), 404).await;
    assert_eq!(latest.get("/v1/topics/events").await["messages"], 0);
    latest.stop().await;
}

#[tokio::test]
async fn leases_delays_and_deduplication_are_restored_and_later_ids_are_not_reused() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({ "ack_deadline_seconds": 600 })).await;
    let mut archive = Archive::start(&broker).await;
    let send = "/v1/queues/q/messages";
    broker.post_raw(send, &[("x-dedup-id", "once")], "held").await;
    let held = broker.receive("/v1/queues/q/receive", 1, 0.0).await;
    broker.post_raw(send, &[("x-delay-ms", "600000")], "delayed").await;
    // Deliveries reach the log in batches.
    let restored = loop {
        archive.catch_up(&broker).await;
        let restored = archive.start_restored(None).await;
        if restored.get("/v1/queues/q").await["stats"]["in_flight"] == 1 {
            break restored;
        }
        restored.stop().await;
    };
    broker.send("q", &["lost"]).await;
    let lost = broker.receive("/v1/queues/q/receive", 1, 0.0).await;
    broker.stop().await;

    assert_eq!(restored.get("/v1/queues/q").await["stats"]["delayed"], 1);
    restored.post_raw(send, &[("x-dedup-id", "once")], "held").await;
    restored.send("q", &["new"]).await;
    let new = restored.receive("/v1/queues/q/receive", 9, 0.0).await;
    assert_eq!(data(&new), ["new"]);
    assert_ne!(new[0]["id"], lost[0]["id"]);
    assert_eq!(restored.settle("/v1/queues/q/ack", &lost, json!({})).await, ["unknown"]);
    assert_eq!(restored.settle("/v1/queues/q/ack", &held, json!({})).await, ["ok"]);
    restored.stop().await;
}

#[test]
fn queues_that_exist_only_between_two_polls_are_archived_from_any_broker() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let mut archive = Archive::start(&(&cluster, 0)).await;
        // Each broker hosts one of the unreplicated queues.
        let queues = [("a", 1), ("b", 1), ("c", 1), ("shared", 3)];
        for (queue, replicas) in queues {
            cluster.put(0, &format!("/v1/queues/{queue}"), json!({ "replicas": replicas })).await;
            cluster.send_retrying(1, &format!("/v1/queues/{queue}/messages"), queue).await;
        }
        let before_ms = separate_in_time().await;
        for (queue, _) in queues {
            send_idempotent(cluster.request(0, Method::DELETE, &format!("/v1/queues/{queue}")))
                .await;
        }
        archive.catch_up(&(&cluster, 2)).await;
        cluster.stop().await;

        let restored = archive.start_restored(Some(before_ms)).await;
        for (queue, _) in queues {
            assert_eq!(payloads(&restored.get(&format!("/v1/queues/{queue}/peek")).await), [queue]);
        }
        restored.stop().await;
    });
}

#[test]
fn entries_of_queue_that_moves_between_two_polls_are_archived() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({ "replicas": 1 })).await;
        let host = cluster.leader_of(0, "q").await;
        let mut archive = Archive::start(&(&cluster, 0)).await;
        cluster.send_retrying(0, "/v1/queues/q/messages", "before").await;
        let name = cluster.nodes[host].name.clone();
        cluster.post(0, &format!("/v1/cluster/members/{name}/drain"), json!({})).await;
        let has_moved = |queue: &Value| {
            let replicas = queue["placement"]["replicas"].as_array().unwrap();
            replicas.iter().all(|replica| *replica != name)
        };
        cluster.until(0, "/v1/queues/q", has_moved).await;
        cluster.send_retrying(0, "/v1/queues/q/messages", "after").await;
        archive.catch_up(&(&cluster, host)).await;
        cluster.stop().await;

        let restored = archive.start_restored(None).await;
        assert_eq!(payloads(&restored.get("/v1/queues/q/peek").await), ["before", "after"]);
        restored.stop().await;
    });
}

#[test]
fn dead_letter_is_not_lost_if_clock_of_its_source_is_behind() {
    simulator::test(async |world| {
        const BEHIND_MS: u64 = 800;
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/dead", json!({ "replicas": 1 })).await;
        let settings = json!({ "replicas": 1, "max_deliveries": 1, "dead_letter": "dead" });
        cluster.put(0, "/v1/queues/jobs", settings).await;
        let source = cluster.leader_of(0, "jobs").await;
        let target = cluster.leader_of(0, "dead").await;
        assert_ne!(source, target);
        cluster.nodes[source].set_clock_offset(-BEHIND_MS.cast_signed());
        cluster.send_retrying(source, "/v1/queues/jobs/messages", "job").await;
        let mut archive = Archive::start(&(&cluster, target)).await;
        // From then on, the slow clock is past the checkpoint too.
        until_time(archive.checkpoint().time_ms + BEHIND_MS).await;

        let before_ms = separate_in_time().await;
        let received = cluster.post(source, "/v1/queues/jobs/receive", json!({})).await;
        let nack = json!({ "ack_ids": [received["messages"][0]["ack_id"]] });
        cluster.post(source, "/v1/queues/jobs/nack", nack).await;
        cluster
            .until(source, "/v1/queues/jobs", |queue| queue["stats"]["dead_lettered"] == 1)
            .await;
        archive.catch_up(&(&cluster, target)).await;
        cluster.stop().await;

        // The restored broker may move the message at any time, so the source is read first.
        let restored = archive.start_restored(Some(before_ms)).await;
        let in_source = restored.get("/v1/queues/jobs").await["stats"]["dead_lettered"] == 0;
        let in_target = payloads(&restored.get("/v1/queues/dead/peek").await) == ["job"];
        assert!(in_source || in_target);
        restored.stop().await;
    });
}

#[tokio::test]
async fn capture_and_its_deletion_are_replayed() {
    let broker = Broker::start().await;
    let mut archive = Archive::start(&broker).await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.put("/v1/queues/q/capture", json!({ "subjects": ["a"] })).await;
    crate::captures::request(&broker, "a", &[], "before").await;
    let before_ms = separate_in_time().await;
    delete(&broker, "/v1/queues/q/capture").await;
    archive.catch_up(&broker).await;
    broker.stop().await;

    let restored = archive.start_restored(Some(before_ms)).await;
    crate::captures::request(&restored, "a", &[], "after").await;
    assert_eq!(payloads(&restored.get("/v1/queues/q/peek").await), ["before", "after"]);
    restored.stop().await;
    let latest = archive.start_restored(None).await;
    assert_eq!(latest.get("/v1/live/captures").await["captures"], json!([]));
    latest.stop().await;
}
