//! Three brokers: any of them does everything, one may stop, others come and go.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cluster_fixture::{Trio, all_up};
use crate::server::{data, read};

/// Takes and acknowledges through any node, until nothing comes any more.
async fn drain(trio: &Trio, nodes: &[usize], base: &str, take: &str) -> Vec<String> {
    let mut all = Vec::new();
    for turn in 0.. {
        let node = nodes[turn % nodes.len()];
        let mut taken = trio
            .post(node, &format!("{base}/{take}"), json!({ "max": 10, "wait_seconds": 2 }))
            .await;
        let messages: Vec<Value> = serde_json::from_value(taken["messages"].take()).unwrap();
        if messages.is_empty() {
            return all;
        }
        all.extend(data(&messages).into_iter().map(str::to_owned));
        let ids: Vec<_> = messages.iter().map(|message| message["ack_id"].clone()).collect();
        let other = nodes[(turn + 1) % nodes.len()];
        let settled = trio.post(other, &format!("{base}/ack"), json!({ "ack_ids": ids })).await;
        // On a busy machine another may lead meanwhile, and what the last leader had not reported
        // is late then. It comes again.
        let results = settled["results"].as_array().unwrap().iter();
        let settles = |result: &Value| result["result"] == "ok" || result["result"] == "late";
        assert!(results.clone().all(settles) && results.len() == ids.len(), "{settled}");
    }
    unreachable!("it returns when nothing comes")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_broker_does_everything() {
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(1, "/v1/topics/t", json!({ "partitions": 3 })).await;
    trio.put(2, "/v1/topics/t/subscriptions/s", json!({})).await;
    let topic = trio.get(0, "/v1/topics/t").await;
    assert_eq!(topic["replicas"], 3);
    for number in 0..12 {
        let node = number % 3;
        let sent = trio.send(node, "/v1/queues/q/messages", &format!("m{number}")).await;
        assert_eq!(sent.status(), 201);
        let published = trio.send(node, "/v1/topics/t/messages", &format!("e{number}")).await;
        assert_eq!(published.status(), 201);
    }
    for node in 0..3 {
        assert_eq!(trio.get(node, "/v1/queues/q").await["stats"]["messages"], 12);
        assert_eq!(trio.get(node, "/v1/topics/t").await["messages"], 12);
        let read = trio.get(node, "/v1/topics/t/messages?from=earliest&limit=100").await;
        assert_eq!(read["messages"].as_array().unwrap().len(), 12);
        let stats = trio.get(node, "/v1/topics/t/subscriptions/s").await;
        assert_eq!(stats["stats"]["lag"], 12, "{stats}");
    }
    let mut jobs = drain(&trio, &[0, 1, 2], "/v1/queues/q", "receive").await;
    jobs.sort();
    jobs.dedup();
    assert_eq!(jobs.len(), 12);
    let mut events = drain(&trio, &[0, 1, 2], "/v1/topics/t/subscriptions/s", "pull").await;
    events.sort();
    events.dedup();
    assert_eq!(events.len(), 12);
    let sought = json!({ "to": "earliest" });
    trio.post(1, "/v1/topics/t/subscriptions/s/seek", sought).await;
    let stats = trio.get(2, "/v1/topics/t/subscriptions/s").await;
    assert_eq!(stats["stats"]["lag"], 12, "{stats}");
    let deleted = trio.request(1, Method::DELETE, "/v1/queues/q").send().await.unwrap();
    assert!(deleted.status().is_success());
    trio.until(2, "/v1/queues", |list| list["queues"].as_array().unwrap().is_empty()).await;
    trio.until(2, "/v1/cluster", |cluster| cluster["leaving"] == 0).await;
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_wait_at_one_broker_ends_with_a_message_at_another() {
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(0, "/v1/topics/t", json!({ "partitions": 3 })).await;
    trio.put(0, "/v1/topics/t/subscriptions/s", json!({})).await;
    for (take, to) in [
        ("/v1/queues/q/receive", "/v1/queues/q/messages"),
        ("/v1/topics/t/subscriptions/s/pull", "/v1/topics/t/messages"),
    ] {
        let waits = (0..3).map(|node| {
            let body = json!({ "max": 1, "wait_seconds": 30 });
            let request = trio.request(node, Method::POST, take).json(&body);
            async move { read(request.send().await.unwrap()).await }
        });
        let sends = async {
            for number in 0..3 {
                assert_eq!(trio.send(number, to, "x").await.status(), 201);
            }
        };
        let (taken, ()) = tokio::join!(join_all(waits), sends);
        for taken in taken {
            assert_eq!(taken["messages"].as_array().unwrap().len(), 1, "{take}");
        }
    }
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nothing_is_lost_when_a_leader_stops() {
    let mut trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({ "ack_deadline_seconds": 5 })).await;
    for number in 0..20 {
        let sent = trio.send(number % 3, "/v1/queues/q/messages", &format!("m{number:02}")).await;
        assert_eq!(sent.status(), 201);
    }
    let taken = trio.post(0, "/v1/queues/q/receive", json!({ "max": 3 })).await;
    assert_eq!(taken["messages"].as_array().unwrap().len(), 3);
    let leader = trio.leader_of(0, "q").await.expect("somebody leads");
    trio.nodes[leader].kill().await;
    let left: Vec<usize> = (0..3).filter(|node| trio.nodes[*node].is_running()).collect();
    trio.send_surely(left[0], "/v1/queues/q/messages", "m20").await;
    // Those that the consumer of the lost leader held come again after their deadline.
    let mut jobs = Vec::new();
    while jobs.len() < 21 {
        jobs.extend(drain(&trio, &left, "/v1/queues/q", "receive").await);
        jobs.sort();
        jobs.dedup();
    }
    let all: Vec<_> = (0..21).map(|number| format!("m{number:02}")).collect();
    assert_eq!(jobs, all);
    trio.nodes[leader].start().await;
    trio.until(leader, "/v1/queues/q", |queue| queue["stats"]["messages"] == 0).await;
    trio.stop().await;
}

/// At a broker that has no copy, so that the wait is at the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn consumers_that_wait_are_served_by_the_next_leader() {
    let mut trio = Trio::start_four().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    assert_eq!(trio.send(0, "/v1/queues/q/messages", "first").await.status(), 201);
    let place = trio.get(0, "/v1/queues/q").await["placement"]["replicas"].clone();
    let names: Vec<String> = serde_json::from_value(place).unwrap();
    let outsider = trio.nodes.iter().position(|node| !names.contains(&node.name)).unwrap();
    assert_eq!(drain(&trio, &[outsider], "/v1/queues/q", "receive").await, ["first"]);
    let leader = trio.leader_of(0, "q").await.expect("it took a message");
    let wait = trio.request(outsider, Method::POST, "/v1/queues/q/receive");
    let wait = wait.json(&json!({ "max": 1, "wait_seconds": 30 })).send();
    let other = (0..4).find(|node| ![leader, outsider].contains(node)).unwrap();
    let lose = async {
        trio.nodes[leader].kill().await;
        trio.send_surely(other, "/v1/queues/q/messages", "second").await;
    };
    let (taken, ()) = tokio::join!(wait, lose);
    let taken = read(taken.unwrap()).await;
    assert_eq!(taken["messages"][0]["data"], "second", "{taken}");
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_fourth_broker_gets_its_share_and_a_drained_one_loses_all() {
    let mut trio = Trio::start().await;
    for queue in 0..4 {
        trio.put(0, &format!("/v1/queues/q{queue}"), json!({})).await;
        for number in 0..5 {
            let path = format!("/v1/queues/q{queue}/messages");
            assert_eq!(trio.send(0, &path, &format!("m{number}")).await.status(), 201);
        }
    }
    trio.join().await;
    trio.until(0, "/v1/cluster", |cluster| {
        let brokers = cluster["brokers"].as_array().unwrap();
        let is_even = brokers.iter().all(|broker| broker["replicas"] == 3);
        all_up(cluster, 4) && is_even && cluster["moving"] == 0 && cluster["leaving"] == 0
    })
    .await;
    for queue in 0..4 {
        assert_eq!(trio.get(3, &format!("/v1/queues/q{queue}")).await["stats"]["messages"], 5);
    }
    trio.post(3, "/v1/cluster/members/b1/drain", json!({})).await;
    trio.until(3, "/v1/cluster", |cluster| {
        let brokers = cluster["brokers"].as_array().unwrap();
        let drained = brokers.iter().find(|broker| broker["name"] == "b1").unwrap();
        drained["replicas"] == 0 && cluster["moving"] == 0 && cluster["leaving"] == 0
    })
    .await;
    for queue in 0..4 {
        let base = format!("/v1/queues/q{queue}");
        let mut jobs = drain(&trio, &[0, 1, 2, 3], &base, "receive").await;
        jobs.sort();
        jobs.dedup();
        assert_eq!(jobs, ["m0", "m1", "m2", "m3", "m4"]);
    }
    let removed = trio.request(3, Method::DELETE, "/v1/cluster/members/b1").send().await.unwrap();
    assert_eq!(removed.status(), 204);
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn settings_that_are_put_back_while_a_broker_is_drained_leave_the_copies_as_they_are() {
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(0, "/v1/topics/t", json!({})).await;
    trio.post(0, "/v1/cluster/members/b3/drain", json!({})).await;
    let has_left = |place: &Value| place["replicas"].as_array().unwrap().len() == 2;
    trio.until(0, "/v1/queues/q", |queue| has_left(&queue["placement"])).await;
    trio.until(0, "/v1/topics/t", |topic| has_left(&topic["placement"][0])).await;
    let mut queue = trio.get(0, "/v1/queues/q").await["config"].take();
    queue["max_deliveries"] = json!(7);
    let queue = trio.put(0, "/v1/queues/q", queue).await;
    assert_eq!(
        (&queue["config"]["max_deliveries"], &queue["placement"]["wanted"]),
        (&json!(7), &json!(3))
    );
    let topic = trio.get(0, "/v1/topics/t").await;
    let topic = json!({ "replicas": topic["replicas"], "retention": { "seconds": 3_600 } });
    let topic = trio.put(0, "/v1/topics/t", topic).await;
    assert_eq!(topic["placement"][0]["wanted"], 3, "{topic}");
    trio.stop().await;
}

/// Messages with a key: nobody who sends them notices anything, and each is stored once.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn moves_cost_no_request() {
    let trio = Trio::start_four().await;
    for queue in 0..4 {
        trio.put(0, &format!("/v1/queues/q{queue}"), json!({})).await;
    }
    let (all, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let sending = (0..16).map(async |sender: usize| {
        let (node, path) = (sender / 4, format!("/v1/queues/q{}/messages", sender % 4));
        let mut sent = 0;
        while !is_over.load(Ordering::Relaxed) {
            let key = format!("{sender}.{sent}");
            let send = trio.request(node, Method::POST, &path).header("idempotency-key", &key);
            let answer = send.body(key).send().await.unwrap();
            let status = answer.status();
            assert_eq!(status, 201, "{sent} at {node}: {}", answer.text().await.unwrap());
            sent += 1;
        }
        all.fetch_add(sent, Ordering::Relaxed);
    });
    let moving = async {
        for broker in ["b1", "b2"] {
            trio.post(0, &format!("/v1/cluster/members/{broker}/drain"), json!({})).await;
            trio.until(0, "/v1/cluster", |cluster| {
                let brokers = cluster["brokers"].as_array().unwrap();
                let broker = brokers.iter().find(|known| known["name"] == broker).unwrap();
                broker["replicas"] == 0 && cluster["moving"] == 0 && cluster["leaving"] == 0
            })
            .await;
        }
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(join_all(sending), moving);
    let mut stored = 0;
    for queue in 0..4 {
        let queue = trio.get(0, &format!("/v1/queues/q{queue}")).await;
        stored += queue["stats"]["messages"].as_u64().unwrap() as usize;
    }
    assert_eq!(stored, all.into_inner());
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn ready_is_who_knows_a_leader() {
    let mut trio = Trio::start().await;
    let ready = async |trio: &Trio, status: u16| {
        let asking = async {
            while trio.request(0, Method::GET, "/readyz").send().await.unwrap().status() != status {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let asked = tokio::time::timeout(Duration::from_secs(60), asking).await;
        assert!(asked.is_ok(), "/readyz never answers {status}");
    };
    ready(&trio, 200).await;
    trio.nodes[1].kill().await;
    trio.nodes[2].kill().await;
    ready(&trio, 503).await;
    assert_eq!(trio.request(0, Method::GET, "/livez").send().await.unwrap().status(), 200);
    trio.nodes[1].start().await;
    ready(&trio, 200).await;
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn what_is_deleted_at_one_broker_is_gone_at_the_others() {
    let trio = Trio::start().await;
    for number in 0..20 {
        let (queue, sends) = (format!("/v1/queues/q{number}"), [1, 2]);
        trio.put(0, &queue, json!({})).await;
        for node in sends {
            trio.until(node, &queue, |queue| queue["placement"]["leader"].is_string()).await;
        }
        let deleted = trio.request(0, Method::DELETE, &queue).send().await.unwrap();
        assert_eq!(deleted.status(), 204);
        let path = format!("{queue}/messages");
        for node in sends {
            // For a moment they may not have heard of it.
            let mut status = 201;
            while status == 201 {
                status = trio.send(node, &path, "x").await.status().as_u16();
            }
            assert_eq!(status, 404);
        }
    }
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_move_keeps_its_pace_and_everybody_serves_meanwhile() {
    const MESSAGES: u64 = 12;
    let mut trio = Trio::start_with(|config| config.cluster.move_mib_per_second = 1).await;
    trio.put(0, "/v1/topics/t", json!({})).await;
    let (path, body) = ("/v1/topics/t/messages", "x".repeat(1_000_000));
    for _ in 0..MESSAGES {
        assert_eq!(trio.send(0, path, &body).await.status(), 201);
    }
    let leader = trio.leader_of_topic(0, "t").await.expect("it took messages");
    let drained = (leader + 1) % 3;
    trio.join().await;
    trio.until(3, "/v1/cluster", |cluster| all_up(cluster, 4)).await;
    trio.until(3, "/v1/topics/t", |_| true).await;
    let begun = Instant::now();
    let drain = format!("/v1/cluster/members/{}/drain", trio.nodes[drained].name);
    trio.post(leader, &drain, json!({})).await;
    trio.until(3, "/v1/cluster", |cluster| cluster["moving"] == 1).await;
    assert_eq!(trio.get(3, "/v1/cluster").await["move_mib_per_second"], 1);
    // Above all the one that gets the copy.
    for node in 0..4 {
        let sent = Instant::now();
        assert_eq!(trio.send(node, path, "small").await.status(), 201);
        let read = format!("{path}?from={}&limit=1", MESSAGES + node as u64);
        assert_eq!(trio.get(node, &read).await["messages"][0]["data"], "small");
        assert!(sent.elapsed() < Duration::from_secs(4), "it waits for no copy: {node}");
    }
    assert_eq!(trio.get(3, "/v1/cluster").await["moving"], 1, "it takes longer than that");
    trio.until(3, "/v1/cluster", |cluster| cluster["moving"] == 0).await;
    // Some of it is still in memory and goes at once.
    assert!(begun.elapsed() > Duration::from_secs(MESSAGES / 2), "{:?}", begun.elapsed());
    assert!(trio.get(3, "/v1/cluster").await.get("move_mib_per_second").is_none());
    let read = trio.get(3, &format!("{path}?from=0&limit=1")).await;
    assert_eq!(read["messages"][0]["data"], body.as_str());
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_broker_tells_where_a_topic_and_a_queue_live() {
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(0, "/v1/topics/t", json!({ "partitions": 3 })).await;
    let names = |place: &Value| {
        let mut names: Vec<String> = serde_json::from_value(place["replicas"].clone()).unwrap();
        names.sort();
        names
    };
    for node in 0..3 {
        trio.until(node, "/v1/queues/q", |queue| queue["placement"]["leader"].is_string()).await;
        let queue = trio.get(node, "/v1/queues/q").await;
        let place = &queue["placement"];
        assert_eq!(names(place), ["b1", "b2", "b3"]);
        assert!(place["term"].as_u64().unwrap() > 0, "{place}");
        assert!(place.get("moving").is_none(), "{place}");
        let leader = trio.leader_of(node, "q").await.map(|leader| trio.nodes[leader].name.clone());
        assert_eq!(place["leader"].as_str(), leader.as_deref());
        let topic = trio.get(node, "/v1/topics/t").await;
        let places = topic["placement"].as_array().unwrap();
        let partitions: Vec<_> = places.iter().map(|place| &place["partition"]).collect();
        assert_eq!(partitions, [0, 1, 2]);
        assert!(places.iter().all(|place| names(place) == ["b1", "b2", "b3"]), "{topic}");
    }
    // Who leads knows how far the others are.
    let leader = trio.leader_of(0, "q").await.unwrap();
    let up_to_date = |cluster: &Value| {
        let brokers = cluster["brokers"].as_array().unwrap();
        brokers.iter().filter(|broker| broker["lag_entries"] == 0).count() == 2
    };
    trio.until(leader, "/v1/cluster", up_to_date).await;
    // Lists stay short.
    let queues = trio.get(0, "/v1/queues").await;
    assert!(queues["queues"][0].get("placement").is_none(), "{queues}");
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nothing_is_listed_before_all_of_the_catalog_is_known() {
    let mut trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(0, "/v1/topics/t", json!({})).await;
    for node in &mut trio.nodes {
        node.kill().await;
    }
    trio.nodes[0].start().await;
    let lists = ["/v1/queues", "/v1/topics", "/v1/topics/t/subscriptions", "/v1/cluster/groups"];
    for list in lists {
        let refused = trio.request(0, Method::GET, list).send().await.unwrap();
        assert_eq!(refused.status(), 503, "{list}");
        let refused: Value = refused.json().await.unwrap();
        assert_eq!(refused["code"], "unavailable", "{list}");
    }
    let sqs = trio.request(0, Method::POST, "/").header("x-amz-target", "AmazonSQS.ListQueues");
    let refused = sqs.json(&json!({})).send().await.unwrap();
    assert_eq!(refused.status(), 503);
    trio.nodes[1].start().await;
    trio.until(0, "/v1/queues", |list| list["queues"].as_array().unwrap().len() == 1).await;
    trio.until(0, "/v1/topics", |list| list["topics"].as_array().unwrap().len() == 1).await;
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn another_broker_leads_because_it_is_told_to() {
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(0, "/v1/topics/t", json!({ "partitions": 2 })).await;
    assert_eq!(trio.send(0, "/v1/queues/q/messages", "m").await.status(), 201);
    let leader = trio.leader_of(0, "q").await.expect("it took a message");
    let (next, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let to = trio.nodes[next].name.clone();
    // Asked of one that neither leads nor is to lead.
    let done = trio.post(third, TRANSFER, json!({ "queue": "q", "to": to })).await;
    assert_eq!((&done["leader"], &done["moved"]), (&json!(to), &json!(1)), "{done}");
    trio.until(third, "/v1/queues/q", |queue| queue["placement"]["leader"] == to.as_str()).await;
    trio.until(third, "/v1/queues/q", |queue| queue["placement"]["preferred"] == to.as_str()).await;
    let again = trio.post(0, TRANSFER, json!({ "queue": "q", "to": to })).await;
    assert_eq!((&again["leader"], &again["moved"]), (&json!(to), &json!(0)), "{again}");
    assert_eq!(trio.get(0, "/v1/queues/q").await["stats"]["messages"], 1);

    let from = &trio.nodes[next].name;
    let done = trio.post(0, TRANSFER, json!({ "from": from })).await;
    assert!(done.get("stayed").is_none(), "{done}");
    trio.until(third, "/v1/cluster/groups", |groups| {
        let groups = groups["groups"].as_array().unwrap();
        groups.iter().all(|group| group["leader"].is_string() && group["leader"] != from.as_str())
    })
    .await;
    trio.stop().await;
}

const TRANSFER: &str = "/v1/cluster/transfer";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_broker_that_cannot_lead_is_told_why() {
    let mut trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(0, "/v1/queues/two", json!({ "replicas": 2 })).await;
    trio.put(0, "/v1/topics/t", json!({ "partitions": 2 })).await;
    let view = trio.get(0, "/v1/queues/two").await;
    let has = |name: &str| {
        view["placement"]["replicas"].as_array().unwrap().iter().any(|node| node == name)
    };
    let without = ["b1", "b2", "b3"].into_iter().find(|name| !has(name)).unwrap();
    for (asked, status, code) in [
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
        let answer = trio.request(1, Method::POST, TRANSFER).json(&asked).send().await.unwrap();
        assert_eq!(answer.status(), status, "{asked}");
        let problem: Value = answer.json().await.unwrap();
        assert_eq!(problem["code"], code, "{asked}: {problem}");
    }
    let leader = trio.leader_of(0, "q").await.expect("somebody leads");
    let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    trio.nodes[gone].kill().await;
    let asked = json!({ "queue": "q", "to": trio.nodes[gone].name });
    let answer = trio.request(other, Method::POST, TRANSFER).json(&asked).send().await.unwrap();
    assert_eq!(answer.status(), 409);
    assert_eq!(trio.send(other, "/v1/queues/q/messages", "m").await.status(), 201);
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_with_a_wrong_clock_lets_nothing_expire_and_tells() {
    const DAY_MS: i64 = 86_400_000;
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({ "message_ttl_seconds": 7200 })).await;
    assert_eq!(trio.send(0, "/v1/queues/q/messages", "before").await.status(), 201);
    let leader = trio.leader_of(0, "q").await.expect("it took a message");
    trio.until_ready(leader, "[+]clock ok").await;
    trio.nodes[leader].clock.shift(DAY_MS);
    assert_eq!(trio.send(leader, "/v1/queues/q/messages", "after").await.status(), 201);
    trio.until_ready(leader, "[!]clock notice: this machine's clock is 86").await;
    let other = (leader + 1) % 3;
    let told = format!("[!]clock notice: the clock of broker `{}` is 86", trio.nodes[leader].name);
    trio.until_ready(other, &told).await;
    assert_eq!(trio.send(leader, "/v1/queues/q/messages", "later").await.status(), 201);
    let delayed = trio.request(leader, Method::POST, "/v1/queues/q/messages");
    let delayed = delayed.header("x-delay-ms", "3600000").body("tomorrow").send().await.unwrap();
    assert_eq!(delayed.status(), 201);
    let mut jobs = drain(&trio, &[0, 1, 2], "/v1/queues/q", "receive").await;
    jobs.sort();
    assert_eq!(jobs, ["after", "before", "later"]);
    trio.nodes[leader].clock.shift(0);
    trio.until_ready(leader, "[+]clock ok").await;
    trio.until_ready(leader, "[+]copies ok").await;
    trio.stop().await;
}

/// What grows old does so in time, whichever broker took it: the keeper of its leader looks only
/// once a minute if nobody tells it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn who_leads_hears_of_what_expires_from_whoever_took_it() {
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    trio.put(0, "/v1/topics/t", json!({ "retention": { "seconds": 1 } })).await;
    assert_eq!(trio.send(0, "/v1/queues/q/messages", "stays").await.status(), 201);
    let queue = trio.leader_of(0, "q").await.expect("it took a message");
    let other = (queue + 1) % 3;
    let short = trio.request(other, Method::POST, "/v1/queues/q/messages");
    let short = short.header("x-ttl-ms", "50").body("short").send().await.unwrap();
    assert_eq!(short.status(), 201);
    let topic = trio.leader_of_topic(0, "t").await.expect("somebody leads");
    let other = (topic + 1) % 3;
    assert_eq!(trio.send(other, "/v1/topics/t/messages", "old").await.status(), 201);
    let gone = async {
        trio.until(0, "/v1/queues/q", |queue| queue["stats"]["expired"] == 1).await;
        trio.until(0, "/v1/topics/t", |topic| topic["messages"] == 0).await;
    };
    let soon = tokio::time::timeout(Duration::from_secs(25), gone).await;
    assert!(soon.is_ok(), "what expired stays");
    trio.stop().await;
}
