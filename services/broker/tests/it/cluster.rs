//! Multi-broker clusters: request routing, failover, rebalancing and leadership transfer.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use testkit::TIMEOUT;
use tokio::time::Instant;

use crate::cluster_fixture::{Cluster, all_up};
use crate::requests::SendRequest as _;
use crate::server::{data, read};

/// Receives and acks messages, rotating through `nodes`, until `count` distinct payloads have
/// arrived and a further receive comes back empty. Returns the sorted payloads without
/// redeliveries. `action` is `receive` or `pull`.
async fn consume_all(
    cluster: &Cluster,
    nodes: &[usize],
    base: &str,
    action: &str,
    count: usize,
) -> Vec<String> {
    let mut all = BTreeSet::new();
    let start = Instant::now();
    for turn in 0.. {
        let node = nodes[turn % nodes.len()];
        let mut received = cluster
            .post(node, &format!("{base}/{action}"), json!({ "max": 10, "wait_seconds": 2 }))
            .await;
        let messages: Vec<Value> = serde_json::from_value(received["messages"].take()).unwrap();
        if messages.is_empty() {
            if all.len() >= count {
                return all.into_iter().collect();
            }
            assert!(start.elapsed() < TIMEOUT, "received only {all:?}");
            continue;
        }
        all.extend(data(&messages).into_iter().map(str::to_owned));
        let ids: Vec<_> = messages.iter().map(|message| message["ack_id"].clone()).collect();
        let other = nodes[(turn + 1) % nodes.len()];
        let settled = cluster.post(other, &format!("{base}/ack"), json!({ "ack_ids": ids })).await;
        // The leader may have changed meanwhile. The ack of a delivery that the old leader had
        // not yet logged is then late, and the message is redelivered.
        let results = settled["results"].as_array().unwrap().iter();
        let settles = |result: &Value| result["result"] == "ok" || result["result"] == "late";
        assert!(results.clone().all(settles) && results.len() == ids.len(), "{settled}");
    }
    unreachable!("the loop returns after an empty receive")
}

#[test]
fn every_broker_serves_every_operation() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(1, "/v1/topics/t", json!({ "partitions": 3 })).await;
        cluster.put(2, "/v1/topics/t/subscriptions/s", json!({})).await;
        let topic = cluster.get(0, "/v1/topics/t").await;
        assert_eq!(topic["replicas"], 3);
        for number in 0..12 {
            let node = number % 3;
            let sent = cluster.send(node, "/v1/queues/q/messages", &format!("m{number}")).await;
            assert_eq!(sent.status(), 201);
            let published =
                cluster.send(node, "/v1/topics/t/messages", &format!("e{number}")).await;
            assert_eq!(published.status(), 201);
        }
        for node in 0..3 {
            assert_eq!(cluster.get(node, "/v1/queues/q").await["stats"]["messages"], 12);
            assert_eq!(cluster.get(node, "/v1/topics/t").await["messages"], 12);
            let read = cluster.get(node, "/v1/topics/t/messages?from=earliest&limit=100").await;
            assert_eq!(read["messages"].as_array().unwrap().len(), 12);
            let stats = cluster.get(node, "/v1/topics/t/subscriptions/s").await;
            assert_eq!(stats["stats"]["lag"], 12, "{stats}");
        }
        let jobs = consume_all(&cluster, &[0, 1, 2], "/v1/queues/q", "receive", 12).await;
        assert_eq!(jobs.len(), 12);
        let events =
            consume_all(&cluster, &[0, 1, 2], "/v1/topics/t/subscriptions/s", "pull", 12).await;
        assert_eq!(events.len(), 12);
        let seek = json!({ "to": "earliest" });
        cluster.post(1, "/v1/topics/t/subscriptions/s/seek", seek).await;
        let stats = cluster.get(2, "/v1/topics/t/subscriptions/s").await;
        assert_eq!(stats["stats"]["lag"], 12, "{stats}");
        let deleted =
            cluster.request(1, Method::DELETE, "/v1/queues/q").send_when_available().await;
        assert!(deleted.status().is_success());
        cluster.until(2, "/v1/queues", |list| list["queues"].as_array().unwrap().is_empty()).await;
        cluster.until(2, "/v1/cluster", |view| view["leaving"] == 0).await;
        cluster.stop().await;
    });
}

#[test]
fn long_poll_receives_message_sent_through_other_broker() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/topics/t", json!({ "partitions": 3 })).await;
        cluster.put(0, "/v1/topics/t/subscriptions/s", json!({})).await;
        for (action, to) in [
            ("/v1/queues/q/receive", "/v1/queues/q/messages"),
            ("/v1/topics/t/subscriptions/s/pull", "/v1/topics/t/messages"),
        ] {
            let waits = (0..3).map(|node| {
                let body = json!({ "max": 1, "wait_seconds": 30 });
                let request = cluster.request(node, Method::POST, action).json(&body);
                async move { read(request.send_when_available().await).await }
            });
            let sends = async {
                for number in 0..3 {
                    assert_eq!(cluster.send(number, to, "x").await.status(), 201);
                }
            };
            let (received, ()) = tokio::join!(join_all(waits), sends);
            for received in received {
                assert_eq!(received["messages"].as_array().unwrap().len(), 1, "{action}");
            }
        }
        cluster.stop().await;
    });
}

#[test]
fn leader_failure_loses_no_messages() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({ "ack_deadline_seconds": 5 })).await;
        for number in 0..20 {
            let sent =
                cluster.send(number % 3, "/v1/queues/q/messages", &format!("m{number:02}")).await;
            assert_eq!(sent.status(), 201);
        }
        let received = cluster.post(0, "/v1/queues/q/receive", json!({ "max": 3 })).await;
        assert_eq!(received["messages"].as_array().unwrap().len(), 3);
        let leader = cluster.leader_of(0, "q").await;
        cluster.nodes[leader].kill().await;
        let survivors: Vec<usize> =
            (0..3).filter(|node| cluster.nodes[*node].is_running()).collect();
        cluster.send_retrying(survivors[0], "/v1/queues/q/messages", "m20").await;
        // The messages that were in flight at the old leader are redelivered after their ack deadline.
        let jobs = consume_all(&cluster, &survivors, "/v1/queues/q", "receive", 21).await;
        let all: Vec<_> = (0..21).map(|number| format!("m{number:02}")).collect();
        assert_eq!(jobs, all);
        cluster.nodes[leader].start().await;
        cluster.until(leader, "/v1/queues/q", |queue| queue["stats"]["messages"] == 0).await;
        cluster.stop().await;
    });
}

/// The consumer polls a broker without a replica, which forwards the long poll to the leader.
#[test]
fn long_poll_is_served_by_next_leader() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start_sized(&world, 4).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        assert_eq!(cluster.send(0, "/v1/queues/q/messages", "first").await.status(), 201);
        let placement = cluster.get(0, "/v1/queues/q").await["placement"]["replicas"].clone();
        let names: Vec<String> = serde_json::from_value(placement).unwrap();
        let non_replica =
            cluster.nodes.iter().position(|node| !names.contains(&node.name)).unwrap();
        assert_eq!(
            consume_all(&cluster, &[non_replica], "/v1/queues/q", "receive", 1).await,
            ["first"]
        );
        let leader = cluster.leader_of(0, "q").await;
        let wait = cluster.request(non_replica, Method::POST, "/v1/queues/q/receive");
        let wait = wait.json(&json!({ "max": 1, "wait_seconds": 30 })).send_once();
        let other = (0..4).find(|node| ![leader, non_replica].contains(node)).unwrap();
        let fail_over = async {
            cluster.nodes[leader].kill().await;
            cluster.send_retrying(other, "/v1/queues/q/messages", "second").await;
        };
        let (received, ()) = tokio::join!(wait, fail_over);
        let received = read(received.unwrap()).await;
        assert_eq!(received["messages"][0]["data"], "second", "{received}");
        cluster.stop().await;
    });
}

#[test]
fn joined_broker_gains_replicas_and_drained_broker_loses_all() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        for queue in 0..4 {
            cluster.put(0, &format!("/v1/queues/q{queue}"), json!({})).await;
            for number in 0..5 {
                let path = format!("/v1/queues/q{queue}/messages");
                assert_eq!(cluster.send(0, &path, &format!("m{number}")).await.status(), 201);
            }
        }
        cluster.join().await;
        cluster
            .until(0, "/v1/cluster", |view| {
                let brokers = view["brokers"].as_array().unwrap();
                let is_even = brokers.iter().all(|broker| broker["replicas"] == 3);
                all_up(view, 4) && is_even && view["moving"] == 0 && view["leaving"] == 0
            })
            .await;
        for queue in 0..4 {
            assert_eq!(
                cluster.get(3, &format!("/v1/queues/q{queue}")).await["stats"]["messages"],
                5
            );
        }
        cluster.post(3, "/v1/cluster/members/b1/drain", json!({})).await;
        // A broker that has just given up a replica takes none of that group for a minute.
        for _ in 0..60 {
            for group in cluster.get(3, "/v1/cluster/groups").await["groups"].as_array().unwrap() {
                assert_eq!(group["replicas"].as_array().unwrap().len(), 3, "{group}");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        cluster
            .until(3, "/v1/cluster", |view| {
                let brokers = view["brokers"].as_array().unwrap();
                let drained = brokers.iter().find(|broker| broker["name"] == "b1").unwrap();
                drained["replicas"] == 0 && view["moving"] == 0 && view["leaving"] == 0
            })
            .await;
        for queue in 0..4 {
            let base = format!("/v1/queues/q{queue}");
            let jobs = consume_all(&cluster, &[0, 1, 2, 3], &base, "receive", 5).await;
            assert_eq!(jobs, ["m0", "m1", "m2", "m3", "m4"]);
        }
        let removed = cluster
            .request(3, Method::DELETE, "/v1/cluster/members/b1")
            .send_when_available()
            .await;
        assert_eq!(removed.status(), 204);
        cluster.stop().await;
    });
}

#[test]
fn drain_without_spare_broker_keeps_replicas_and_reports_why() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let replicas = |queue: &Value| queue["placement"]["replicas"].as_array().unwrap().len();
        let blocked = |view: &Value| {
            let mut brokers = view["brokers"].as_array().unwrap().iter();
            brokers.find_map(|broker| Some(broker["drain_blocked"].as_str()?.to_owned()))
        };
        cluster.put(0, "/v1/queues/before", json!({})).await;
        let view = cluster.post(0, "/v1/cluster/members/b3/drain", json!({})).await;
        assert!(blocked(&view).unwrap().contains("no other broker can take 1 of"), "{view}");
        assert_eq!(replicas(&cluster.put(0, "/v1/queues/during", json!({})).await), 2);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(replicas(&cluster.get(0, "/v1/queues/before").await), 3);

        cluster.join().await;
        for path in ["/v1/queues/before", "/v1/queues/during"] {
            let is_on_b4 =
                |queue: &Value| queue["placement"]["replicas"].to_string().contains("b4");
            cluster.until(0, path, |queue| replicas(queue) == 3 && is_on_b4(queue)).await;
        }
        assert_eq!(blocked(&cluster.get(0, "/v1/cluster").await), None);
        cluster.stop().await;
    });
}

#[test]
fn put_of_current_settings_during_drain_keeps_replication_factor() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        cluster.post(0, "/v1/cluster/members/b3/drain?reduce_replicas=true", json!({})).await;
        let has_left = |placement: &Value| placement["replicas"].as_array().unwrap().len() == 2;
        cluster.until(0, "/v1/queues/q", |queue| has_left(&queue["placement"])).await;
        cluster.until(0, "/v1/topics/t", |topic| has_left(&topic["placement"][0])).await;
        let mut queue = cluster.get(0, "/v1/queues/q").await["config"].take();
        queue["max_deliveries"] = json!(7);
        let queue = cluster.put(0, "/v1/queues/q", queue).await;
        assert_eq!(
            (&queue["config"]["max_deliveries"], &queue["placement"]["wanted"]),
            (&json!(7), &json!(3))
        );
        let topic = cluster.get(0, "/v1/topics/t").await;
        let topic = json!({ "replicas": topic["replicas"], "retention": { "seconds": 3_600 } });
        let topic = cluster.put(0, "/v1/topics/t", topic).await;
        assert_eq!(topic["placement"][0]["wanted"], 3, "{topic}");
        cluster.stop().await;
    });
}

/// Every send has an idempotency key, so each one succeeds and is stored exactly once.
#[test]
fn replica_moves_fail_no_request() {
    simulator::test(async |world| {
        const SEND_PAUSE: Duration = Duration::from_millis(40);
        let cluster = Cluster::start_sized(&world, 4).await;
        for queue in 0..4 {
            cluster.put(0, &format!("/v1/queues/q{queue}"), json!({})).await;
        }
        let all = AtomicUsize::new(0);
        let is_done = AtomicBool::new(false);
        let sending = (0..16).map(async |sender: usize| {
            let node = sender / 4;
            let path = format!("/v1/queues/q{}/messages", sender % 4);
            let mut sent = 0;
            while !is_done.load(Ordering::Relaxed) {
                let key = format!("{sender}.{sent}");
                let send =
                    cluster.request(node, Method::POST, &path).header("idempotency-key", &key);
                let response = send.body(key).send_once().await.unwrap();
                let status = response.status();
                assert_eq!(status, 201, "{sent} at {node}: {}", response.text().await.unwrap());
                sent += 1;
                tokio::time::sleep(SEND_PAUSE).await;
            }
            all.fetch_add(sent, Ordering::Relaxed);
        });
        let moving = async {
            for broker in ["b1", "b2"] {
                let drain = format!("/v1/cluster/members/{broker}/drain?reduce_replicas=true");
                cluster.post(0, &drain, json!({})).await;
                cluster
                    .until(0, "/v1/cluster", |view| {
                        let brokers = view["brokers"].as_array().unwrap();
                        let broker =
                            brokers.iter().find(|listed| listed["name"] == broker).unwrap();
                        broker["replicas"] == 0 && view["moving"] == 0 && view["leaving"] == 0
                    })
                    .await;
            }
            is_done.store(true, Ordering::Relaxed);
        };
        tokio::join!(join_all(sending), moving);
        let mut stored = 0;
        for queue in 0..4 {
            let queue = cluster.get(0, &format!("/v1/queues/q{queue}")).await;
            stored += queue["stats"]["messages"].as_u64().unwrap() as usize;
        }
        assert_eq!(stored, all.into_inner());
        cluster.stop().await;
    });
}

#[test]
fn readiness_requires_known_leader() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let ready = async |cluster: &Cluster, status: u16| {
            let poll = async {
                while cluster.request(0, Method::GET, "/readyz").send_once().await.unwrap().status()
                    != status
                {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            let result = tokio::time::timeout(Duration::from_secs(60), poll).await;
            assert!(result.is_ok(), "/readyz never returned {status}");
        };
        ready(&cluster, 200).await;
        cluster.nodes[1].kill().await;
        cluster.nodes[2].kill().await;
        ready(&cluster, 503).await;
        assert_eq!(
            cluster.request(0, Method::GET, "/livez").send_once().await.unwrap().status(),
            200
        );
        cluster.nodes[1].start().await;
        ready(&cluster, 200).await;
        cluster.stop().await;
    });
}

#[test]
fn deleted_queue_disappears_from_other_brokers() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        for number in 0..20 {
            let queue = format!("/v1/queues/q{number}");
            let sends = [1, 2];
            cluster.put(0, &queue, json!({})).await;
            for node in sends {
                cluster.until(node, &queue, |queue| queue["placement"]["leader"].is_string()).await;
            }
            let deleted = cluster.request(0, Method::DELETE, &queue).send_when_available().await;
            assert_eq!(deleted.status(), 204);
            let path = format!("{queue}/messages");
            for node in sends {
                // The other brokers may apply the deletion slightly later, and it leaves the outcome of a
                // concurrent send unknown.
                let mut status = 201;
                while matches!(status, 201 | 504) {
                    status = cluster.send(node, &path, "x").await.status().as_u16();
                }
                assert_eq!(status, 404);
            }
        }
        cluster.stop().await;
    });
}

#[test]
fn replica_move_is_throttled_and_blocks_no_request() {
    simulator::test(async |world| {
        const MESSAGES: u64 = 12;
        let mut cluster =
            Cluster::start_with(&world, |config| config.cluster.move_mib_per_second = 1).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let path = "/v1/topics/t/messages";
        let body = "x".repeat(1_000_000);
        for _ in 0..MESSAGES {
            assert_eq!(cluster.send(0, path, &body).await.status(), 201);
        }
        let leader = cluster.leader_of_topic(0, "t").await;
        let drained = (leader + 1) % 3;
        cluster.join().await;
        cluster.until(3, "/v1/cluster", |view| all_up(view, 4)).await;
        cluster.until(3, "/v1/topics/t", |_| true).await;
        let start = Instant::now();
        let drain_path = format!("/v1/cluster/members/{}/drain", cluster.nodes[drained].name);
        cluster.post(leader, &drain_path, json!({})).await;
        cluster.until(3, "/v1/cluster", |view| view["moving"] == 1).await;
        assert_eq!(cluster.get(3, "/v1/cluster").await["move_mib_per_second"], 1);
        // Every broker serves requests during the move, including the one that receives the replica.
        for node in 0..4 {
            assert_eq!(cluster.send(node, path, "small").await.status(), 201);
            let read = format!("{path}?from={}&limit=1", MESSAGES + node as u64);
            assert_eq!(cluster.get(node, &read).await["messages"][0]["data"], "small");
            assert_eq!(
                cluster.get(3, "/v1/cluster").await["moving"],
                1,
                "node {node} waited for the move"
            );
        }

        cluster.until(3, "/v1/cluster", |view| view["moving"] == 0).await;
        // Only half is required, because entries that are still in memory are sent unthrottled.
        assert!(start.elapsed() > Duration::from_secs(MESSAGES / 2), "{:?}", start.elapsed());
        assert!(cluster.get(3, "/v1/cluster").await.get("move_mib_per_second").is_none());
        let read = cluster.get(3, &format!("{path}?from=0&limit=1")).await;
        assert_eq!(read["messages"][0]["data"], body.as_str());
        cluster.stop().await;
    });
}

#[test]
fn every_broker_reports_placement() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/topics/t", json!({ "partitions": 3 })).await;
        let names = |placement: &Value| {
            let mut names: Vec<String> =
                serde_json::from_value(placement["replicas"].clone()).unwrap();
            names.sort();
            names
        };
        for node in 0..3 {
            let leader = cluster.nodes[cluster.leader_of(node, "q").await].name.as_str();
            cluster
                .until(node, "/v1/queues/q", |queue| queue["placement"]["leader"] == leader)
                .await;
            let queue = cluster.get(node, "/v1/queues/q").await;
            let placement = &queue["placement"];
            assert_eq!(names(placement), ["b1", "b2", "b3"]);
            assert!(placement["term"].as_u64().unwrap() > 0, "{placement}");
            assert!(placement.get("moving").is_none(), "{placement}");

            let topic = cluster.get(node, "/v1/topics/t").await;
            let placements = topic["placement"].as_array().unwrap();
            let partitions: Vec<_> =
                placements.iter().map(|placement| &placement["partition"]).collect();
            assert_eq!(partitions, [0, 1, 2]);
            assert!(
                placements.iter().all(|placement| names(placement) == ["b1", "b2", "b3"]),
                "{topic}"
            );
        }
        // The leader reports the lag of its followers.
        let leader = cluster.leader_of(0, "q").await;
        let up_to_date = |view: &Value| {
            let brokers = view["brokers"].as_array().unwrap();
            brokers.iter().filter(|broker| broker["lag_entries"] == 0).count() == 2
        };
        cluster.until(leader, "/v1/cluster", up_to_date).await;
        // Lists omit the placement.
        let queues = cluster.get(0, "/v1/queues").await;
        assert!(queues["queues"][0].get("placement").is_none(), "{queues}");
        cluster.stop().await;
    });
}

#[test]
fn lists_are_unavailable_until_catalog_is_current() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        for node in &mut cluster.nodes {
            node.kill().await;
        }
        cluster.nodes[0].start().await;
        let lists =
            ["/v1/queues", "/v1/topics", "/v1/topics/t/subscriptions", "/v1/cluster/groups"];
        for list in lists {
            let rejected = cluster.request(0, Method::GET, list).send_once().await.unwrap();
            assert_eq!(rejected.status(), 503, "{list}");
            let rejected: Value = rejected.json().await.unwrap();
            assert_eq!(rejected["code"], "unavailable", "{list}");
        }
        let sqs =
            cluster.request(0, Method::POST, "/").header("x-amz-target", "AmazonSQS.ListQueues");
        let rejected = sqs.json(&json!({})).send_once().await.unwrap();
        assert_eq!(rejected.status(), 503);
        cluster.nodes[1].start().await;
        cluster.until(0, "/v1/queues", |list| list["queues"].as_array().unwrap().len() == 1).await;
        cluster.until(0, "/v1/topics", |list| list["topics"].as_array().unwrap().len() == 1).await;
        cluster.stop().await;
    });
}

#[test]
fn leadership_transfer_moves_leader() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/topics/t", json!({ "partitions": 2 })).await;
        assert_eq!(cluster.send(0, "/v1/queues/q/messages", "m").await.status(), 201);
        let leader = cluster.leader_of(0, "q").await;
        let next = (leader + 1) % 3;
        let third = (leader + 2) % 3;
        let to = cluster.nodes[next].name.clone();
        // Send the request to a broker that is neither the leader nor the target.
        let done = cluster.post(third, TRANSFER, json!({ "queue": "q", "to": to })).await;
        assert_eq!((&done["leader"], &done["moved"]), (&json!(to), &json!(1)), "{done}");
        cluster
            .until(third, "/v1/queues/q", |queue| queue["placement"]["leader"] == to.as_str())
            .await;
        cluster
            .until(third, "/v1/queues/q", |queue| queue["placement"]["preferred"] == to.as_str())
            .await;
        let again = cluster.post(0, TRANSFER, json!({ "queue": "q", "to": to })).await;
        assert_eq!((&again["leader"], &again["moved"]), (&json!(to), &json!(0)), "{again}");
        assert_eq!(cluster.get(0, "/v1/queues/q").await["stats"]["messages"], 1);

        let from = &cluster.nodes[next].name;
        let done = cluster.post(0, TRANSFER, json!({ "from": from })).await;
        assert!(done.get("stayed").is_none(), "{done}");
        cluster
            .until(third, "/v1/cluster/groups", |groups| {
                let groups = groups["groups"].as_array().unwrap();
                groups
                    .iter()
                    .all(|group| group["leader"].is_string() && group["leader"] != from.as_str())
            })
            .await;
        cluster.stop().await;
    });
}

#[test]
fn transfer_of_all_groups_omits_queues_deleted_meanwhile() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let queues: Vec<_> = (0..40).map(|number| format!("/v1/queues/q{number}")).collect();
        for queue in &queues {
            cluster.put(0, queue, json!({})).await;
        }
        let transfer = cluster.post(0, TRANSFER, json!({ "from": cluster.nodes[1].name }));
        let deletions = queues
            .iter()
            .map(|queue| cluster.request(0, Method::DELETE, queue).send_when_available());
        let (done, deleted) = tokio::join!(transfer, join_all(deletions));
        assert!(deleted.into_iter().all(|response| response.status().is_success()));
        assert!(done.get("stayed").is_none(), "{done}");
        cluster.stop().await;
    });
}

const TRANSFER: &str = "/v1/cluster/transfer";

#[test]
fn invalid_leadership_transfer_is_rejected() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/queues/two", json!({ "replicas": 2 })).await;
        cluster.put(0, "/v1/topics/t", json!({ "partitions": 2 })).await;
        let view = cluster.get(0, "/v1/queues/two").await;
        let has = |name: &str| {
            view["placement"]["replicas"].as_array().unwrap().iter().any(|node| node == name)
        };
        let without = ["b1", "b2", "b3"].into_iter().find(|name| !has(name)).unwrap();
        for (request, status, code) in [
            (json!({ "queue": "two", "to": without }), 409, "conflict"),
            (json!({ "queue": "q", "to": "b9" }), 404, "member-not-found"),
            (json!({ "queue": "none", "to": "b1" }), 404, "queue-not-found"),
            (json!({ "topic": "none", "to": "b1" }), 404, "topic-not-found"),
            (json!({ "topic": "t", "partition": 2, "to": "b1" }), 404, "partition-not-found"),
            (json!({ "topic": "t", "to": "b1" }), 400, "invalid-request"),
            (json!({ "queue": "q" }), 400, "invalid-request"),
            (json!({ "to": "b1" }), 400, "invalid-request"),
            (json!({ "queue": "q", "topic": "t", "to": "b1" }), 400, "invalid-request"),
            (json!({ "from": "b1", "to": "b1" }), 400, "invalid-request"),
            (json!({ "from": "b9" }), 404, "member-not-found"),
            (json!({ "streams": 0, "to": "b1" }), 404, "not-found"),
        ] {
            let response = cluster
                .request(1, Method::POST, TRANSFER)
                .json(&request)
                .send_when_available()
                .await;
            assert_eq!(response.status(), status, "{request}");
            let problem: Value = response.json().await.unwrap();
            assert_eq!(problem["code"], code, "{request}: {problem}");
        }
        let leader = cluster.leader_of(0, "q").await;
        let stopped = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        cluster.nodes[stopped].kill().await;
        let request = json!({ "queue": "q", "to": cluster.nodes[stopped].name });
        let response = cluster
            .request(other, Method::POST, TRANSFER)
            .json(&request)
            .send_when_available()
            .await;
        assert_eq!(response.status(), 409);
        assert_eq!(cluster.send(other, "/v1/queues/q/messages", "m").await.status(), 201);
        cluster.stop().await;
    });
}

#[test]
fn leader_clock_skew_is_reported_and_expires_nothing() {
    simulator::test(async |world| {
        const DAY_MS: i64 = 86_400_000;
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({ "message_ttl_seconds": 7200 })).await;
        assert_eq!(cluster.send(0, "/v1/queues/q/messages", "before").await.status(), 201);
        let leader = cluster.leader_of(0, "q").await;
        cluster.until_ready(leader, "[+]clock ok").await;
        cluster.nodes[leader].set_clock_offset(DAY_MS);
        assert_eq!(cluster.send(leader, "/v1/queues/q/messages", "after").await.status(), 201);
        cluster.until_ready(leader, "[!]clock notice: this machine's clock is 86").await;
        let other = (leader + 1) % 3;
        let notice =
            format!("[!]clock notice: the clock of broker `{}` is 86", cluster.nodes[leader].name);
        cluster.until_ready(other, &notice).await;
        assert_eq!(cluster.send(leader, "/v1/queues/q/messages", "later").await.status(), 201);
        let delayed = cluster.request(leader, Method::POST, "/v1/queues/q/messages");
        let delayed =
            delayed.header("x-delay-ms", "3600000").body("tomorrow").send_when_available().await;
        assert_eq!(delayed.status(), 201);
        let jobs = consume_all(&cluster, &[0, 1, 2], "/v1/queues/q", "receive", 3).await;
        assert_eq!(jobs, ["after", "before", "later"]);
        cluster.nodes[leader].set_clock_offset(0);
        cluster.until_ready(leader, "[+]clock ok").await;
        cluster.until_ready(leader, "[+]copies ok").await;
        cluster.stop().await;
    });
}

/// The leader's maintenance task runs only once a minute unless it is woken, so a message that
/// arrives through another broker must wake it too.
#[test]
fn messages_sent_through_follower_expire_promptly() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/topics/t", json!({ "retention": { "seconds": 1 } })).await;
        assert_eq!(cluster.send(0, "/v1/queues/q/messages", "stays").await.status(), 201);
        let queue = cluster.leader_of(0, "q").await;
        let other = (queue + 1) % 3;
        let short = cluster.request(other, Method::POST, "/v1/queues/q/messages");
        let short = short.header("x-ttl-ms", "50").body("short").send_when_available().await;
        assert_eq!(short.status(), 201);
        let topic = cluster.leader_of_topic(0, "t").await;
        let other = (topic + 1) % 3;
        assert_eq!(cluster.send(other, "/v1/topics/t/messages", "old").await.status(), 201);
        let expiry = async {
            cluster.until(0, "/v1/queues/q", |queue| queue["stats"]["expired"] == 1).await;
            cluster.until(0, "/v1/topics/t", |topic| topic["messages"] == 0).await;
        };
        let result = tokio::time::timeout(Duration::from_secs(25), expiry).await;
        assert!(result.is_ok(), "expired messages were not removed in time");
        cluster.stop().await;
    });
}
