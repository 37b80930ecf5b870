//! Tests of extended queue names and queue options over REST, on three brokers.

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::problem;

/// The queue `w1@host/ü "x"`, followed by a line feed.
const EXTENDED: &str = "/v1/queues/w1%40host%2F%C3%BC%20%22x%22%0A";
const EXTENDED_NAME: &str = "w1@host/ü \"x\"\n";

async fn request(cluster: &Cluster, method: Method, path: &str, body: &Value) -> reqwest::Response {
    cluster.request(1, method, path).json(body).send_when_available().await
}

async fn rejection(cluster: &Cluster, method: Method, path: &str, body: Value) -> String {
    let response = request(cluster, method, path, &body).await;
    problem(response, 400).await["detail"].as_str().unwrap().to_owned()
}

/// Creates a queue, and waits until every broker has it.
async fn create(cluster: &Cluster, path: &str, body: Value) -> Value {
    let created = cluster.put(0, path, body).await;
    for node in 0..3 {
        cluster.until(node, path, |_| true).await;
    }
    created
}

async fn receive(cluster: &Cluster, node: usize, queue: &str) -> Value {
    eventually("a message arrives", async || {
        let request = json!({"max": 1, "wait_seconds": 1, "ack_deadline_seconds": 600});
        let response = cluster.post(node, &format!("{queue}/receive"), request).await;
        response["messages"].get(0).cloned()
    })
    .await
}

async fn reject(cluster: &Cluster, node: usize, queue: &str, message: &Value) {
    let request = json!({"ack_ids": [message["ack_id"]]});
    assert_eq!(cluster.post(node, &format!("{queue}/reject"), request).await["ok"], 1);
}

async fn send(cluster: &Cluster, queue: &str, body: &str) -> u16 {
    cluster.send(2, &format!("{queue}/messages"), body).await.status().as_u16()
}

fn to_queue(name: &str) -> Value {
    json!({"exchange": "", "routing_key": name})
}

#[test]
fn extended_name_needs_opt_in_and_then_works_in_every_route() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        assert!(rejection(&cluster, Method::PUT, EXTENDED, json!({})).await.contains("options"));
        let too_long = format!("/v1/queues/{}", "a".repeat(256));
        rejection(&cluster, Method::PUT, &too_long, json!({"options": {}})).await;
        let created = create(&cluster, EXTENDED, json!({"options": {}})).await;
        assert_eq!(created["name"], EXTENDED_NAME);
        assert_eq!(created.get("options"), None);
        cluster.put(1, EXTENDED, json!({"max_priority": 3})).await;

        let source = "/v1/queues/source";
        let source_view = create(&cluster, source, json!({"dead_letter": EXTENDED_NAME})).await;
        cluster.put(2, source, source_view).await;
        assert_eq!(send(&cluster, source, "job").await, 201);
        reject(&cluster, 0, source, &receive(&cluster, 1, source).await).await;
        let is_rejected = |page: &Value| page["messages"][0]["dead_letter"]["reason"] == "rejected";
        cluster.until(2, &format!("{EXTENDED}/peek"), is_rejected).await;
        let redrive =
            request(&cluster, Method::POST, &format!("{EXTENDED}/redrives"), &json!({})).await;
        assert!(redrive.headers()["location"].to_str().unwrap().starts_with(EXTENDED));
        assert_eq!(receive(&cluster, 0, source).await["data"], "job");

        assert_eq!(send(&cluster, EXTENDED, "direct").await, 201);
        assert_eq!(receive(&cluster, 0, EXTENDED).await["data"], "direct");
        let first = cluster.get(1, "/v1/queues?prefix=w1%40&limit=1").await;
        assert_eq!(first["queues"][0]["name"], EXTENDED_NAME);
        let metrics = cluster.request(2, Method::GET, "/metrics").send_once().await.unwrap();
        assert!(metrics.text().await.unwrap().contains(r#""w1@host/ü \"x\"\n""#));
        for queue in [source, EXTENDED] {
            assert_eq!(request(&cluster, Method::DELETE, queue, &json!({})).await.status(), 204);
        }
        problem(request(&cluster, Method::GET, EXTENDED, &json!({})).await, 404).await;
        cluster.stop().await;
    });
}

#[test]
fn options_are_validated_patched_and_kept() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let queue = "/v1/queues/q";
        let arguments = json!({"x-max-length": 5, "x-message-ttl": 0, "x-team": "billing"});
        let declare = json!({"arguments": arguments, "overrides": {"x-max-priority": 255}});
        let mut view = create(&cluster, queue, json!({"declare": declare})).await;
        let limit = json!({"messages": 5, "overflow": "drop-head"});
        assert_eq!(view["options"], json!({"length_limit": limit, "priority_range": 255}));
        assert_eq!(view["config"]["message_ttl_seconds"], 0.0);
        assert_eq!(
            view["declaration"]["arguments"],
            json!({"x-max-length": 5, "x-message-ttl": 0})
        );
        assert_eq!(cluster.put(1, queue, view["config"].clone()).await["options"], view["options"]);
        view["options"]["single_active_consumer"] = json!(true);
        assert_eq!(cluster.put(2, queue, view.clone()).await["options"], view["options"]);

        let patch = json!({"options": {"length_limit": {"bytes": 9}, "priority_range": null}});
        let patched: Value =
            request(&cluster, Method::PATCH, queue, &patch).await.json().await.unwrap();
        let limit = json!({"messages": 5, "bytes": 9, "overflow": "drop-head"});
        assert_eq!(
            patched["options"],
            json!({"length_limit": limit, "single_active_consumer": true})
        );
        assert_eq!(patched["declaration"], view["declaration"]);
        let listed = cluster.get(1, "/v1/queues").await;
        assert_eq!(listed["queues"][0]["options"], patched["options"]);

        let both =
            json!({"dead_letter": "q", "options": {"dead_letter_exchange": {"exchange": "x"}}});
        for (body, named) in [
            (json!({"options": {"auto_delet": true}}), "auto_delet"),
            (json!({"options": {"length_limit": {}}}), "length_limit"),
            (json!({"options": {"length_limit": {"bytes": 1, "overflow": "x"}}}), "overflow"),
            (json!({"options": {"expires_after_seconds": 0}}), "expires_after_seconds"),
            (json!({"declare": {"arguments": {"x-queue-type": "stream"}}}), "x-queue-type"),
            (json!({"message_ttl_seconds": 0}), "message_ttl_seconds"),
            (both, "both"),
        ] {
            let detail = rejection(&cluster, Method::PUT, "/v1/queues/other", body).await;
            assert!(detail.contains(named), "{detail}");
        }
        assert_eq!(cluster.put(0, queue, json!({"options": {}})).await.get("options"), None);
        cluster.stop().await;
    });
}

#[test]
fn retry_loop_repeats_across_leader_change_and_cycle_without_rejection_ends() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let work = "/v1/queues/work";
        // The delay queue does not exist yet.
        create(&cluster, work, json!({"options": {"dead_letter_exchange": to_queue("delay")}}))
            .await;
        let options = json!({"dead_letter_exchange": to_queue("work")});
        let delay = json!({"message_ttl_seconds": 0.01, "options": options});
        create(&cluster, "/v1/queues/delay", delay).await;
        assert_eq!(send(&cluster, work, "job").await, 201);
        let leader = cluster.leader_of(0, "work").await;
        let node = (leader + 1) % 3;
        for round in 0..4 {
            if round == 2 {
                cluster.until(node, work, |view| view["stats"]["dead_lettered"] == 2).await;
                cluster.nodes[leader].kill().await;
            }
            let message = receive(&cluster, node, work).await;
            assert_eq!(message["data"], "job");
            if round > 0 {
                assert_eq!(message["dead_letter"]["source"], "queue/delay");
                assert_eq!(
                    message["dead_letter"]["history"].as_array().unwrap().len(),
                    2 * round - 1
                );
            }
            reject(&cluster, node, work, &message).await;
        }
        cluster.until(node, work, |view| view["stats"]["sent"] == 5).await;

        // The message now expires in both queues, and no consumer rejects it any more.
        let patch =
            cluster.request(node, Method::PATCH, work).json(&json!({"message_ttl_seconds": 0.01}));
        send_idempotent(patch).await;
        cluster.until(node, work, |view| view["stats"]["expired"] == 1).await;
        assert_eq!(cluster.get(node, "/v1/queues/delay").await["stats"]["sent"], 4);
        cluster.stop().await;
    });
}

#[test]
fn overflow_reaches_dead_letter_exchange_once_it_has_room() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let dead = "/v1/queues/dead";
        create(&cluster, dead, json!({"capacity": {"messages": 1}})).await;
        for (overflow, status, kept, moved) in
            [("drop-head", 201, "c", ["a", "b"]), ("reject-publish-dlx", 429, "a", ["b", "c"])]
        {
            let queue = format!("/v1/queues/{overflow}");
            let limit = json!({"messages": 1, "overflow": overflow});
            let options = json!({"length_limit": limit, "dead_letter_exchange": to_queue("dead")});
            create(&cluster, &queue, json!({"options": options})).await;
            for (body, status) in [("a", 201), ("b", status), ("c", status)] {
                assert_eq!(send(&cluster, &queue, body).await, status, "{overflow} {body}");
            }
            assert_eq!(receive(&cluster, 1, &queue).await["data"], kept);
            for body in moved {
                let message = receive(&cluster, 0, dead).await;
                assert_eq!(message["data"], body);
                assert_eq!(message["dead_letter"]["reason"], "maxlen");
                cluster
                    .post(0, &format!("{dead}/ack"), json!({"ack_ids": [message["ack_id"]]}))
                    .await;
            }
            cluster.until(0, &queue, |view| view["stats"]["dead_lettered"] == 2).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn unused_queue_expires_unless_it_is_dead_letter_queue() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        create(&cluster, "/v1/queues/kept", json!({})).await;
        create(&cluster, "/v1/queues/source", json!({"dead_letter": "kept"})).await;
        create(&cluster, "/v1/queues/unused", json!({})).await;
        for queue in ["/v1/queues/kept", "/v1/queues/unused"] {
            let expiring = json!({"options": {"expires_after_seconds": 0.5}});
            let status = request(&cluster, Method::PUT, queue, &expiring).await.status();
            // The queue can expire before the response describes it.
            assert!(status == 200 || queue.ends_with("unused"), "{status}");
        }
        for node in 0..3 {
            cluster
                .until(node, "/v1/queues", |list| list["queues"].as_array().unwrap().len() == 2)
                .await;
        }
        assert_eq!(send(&cluster, "/v1/queues/kept", "job").await, 201);
        cluster.stop().await;
    });
}
