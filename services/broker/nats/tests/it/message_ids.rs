//! Pipelined messages with `Nats-Msg-Id` that a topic captures.

use std::collections::BTreeMap;
use std::time::Duration;

use broker_testkit::cluster_fixture::Cluster;
use serde_json::{Value, json};
use simulator::{Link, World};

use crate::brokers::ADMIN;
use crate::client::{Client, publish};

const PORT: u16 = 4222;
const DELAY: Duration = Duration::from_millis(10);
/// Starts the payload of a message without an ID. The payload of any other message is its ID.
const WITHOUT_ID: &str = "plain";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Acknowledgement {
    offset: usize,
    is_duplicate: bool,
}

/// Starts four brokers, so that one has no replica of the topic `t`, which captures the subject `a`.
async fn start_capturing(world: &World, topic: Value) -> Cluster {
    let cluster = Cluster::start_prepared(world, 4, |broker| {
        broker.settings = Some(json!({ "nats": { "listen": [broker.machine().address(PORT)] } }));
    })
    .await;
    cluster.put(0, "/v1/topics/t", topic).await;
    cluster.put(0, "/v1/topics/t/capture", json!({ "subjects": ["a"] })).await;
    let link = Link { delay: DELAY, ..Link::LAN };
    cluster.set_links(link, link);
    cluster
}

/// Sends all messages in one write, and returns the connection that receives their acknowledgements.
async fn pipeline(cluster: &Cluster, node: usize, payloads: &[String]) -> Client {
    let address = cluster.nodes[node].machine().address(PORT);
    let mut client = Client::connect(address, json!({ "auth_token": ADMIN })).await;
    let encode = |payload: &String| {
        if payload.starts_with(WITHOUT_ID) {
            return publish(&format!("a acks.{node}"), payload);
        }
        let headers = format!("NATS/1.0\r\nNats-Msg-Id: {payload}\r\n\r\n");
        let total = headers.len() + payload.len();
        format!("HPUB a acks.{node} {} {total}\r\n{headers}{payload}\r\n", headers.len())
    };
    let messages: String = payloads.iter().map(encode).collect();
    client.send(format!("SUB acks.{node} 1\r\n{messages}")).await;
    client
}

async fn acknowledgements(mut client: Client, count: usize) -> Vec<Acknowledgement> {
    let mut received = Vec::new();
    while received.len() < count {
        let operation = client.next().await.unwrap();
        if operation == "PING\r\n" {
            client.send("PONG\r\n").await;
            continue;
        }
        let reply: Value = serde_json::from_str(operation.lines().last().unwrap()).unwrap();
        let offset = reply["offset"].as_u64().unwrap_or_else(|| panic!("{reply}")) as usize;
        received.push(Acknowledgement { offset, is_duplicate: reply["duplicate"] == true });
    }
    received
}

async fn assert_stored(cluster: &Cluster, node: usize, expected: &[String]) {
    let has_expected = |page: &Value| {
        let messages = page["messages"].as_array().unwrap();
        messages.iter().map(|message| &message["data"]).eq(expected)
    };
    cluster.until(node, "/v1/topics/t/messages?from=earliest&limit=1000", has_expected).await;
}

/// The model of a partition, which takes one message at a time.
fn append(log: &mut Vec<String>, payload: &str) -> Acknowledgement {
    if !payload.starts_with(WITHOUT_ID)
        && let Some(offset) = log.iter().position(|stored| stored == payload)
    {
        return Acknowledgement { offset, is_duplicate: true };
    }
    log.push(payload.to_owned());
    Acknowledgement { offset: log.len() - 1, is_duplicate: false }
}

/// Sends 100 messages through each broker, and returns the expected log. Their IDs repeat within a
/// batch and between brokers, and the last broker sends only duplicates.
async fn assert_batched_like_model(world: &World, cluster: &Cluster) -> Vec<String> {
    let mut log = Vec::new();
    for node in 0..4 {
        let payload = |number: usize| match node {
            3 => format!("id-{}", number % 9),
            _ if number % 10 == 9 => WITHOUT_ID.to_owned(),
            _ => format!("id-{}", number % 75 * (node + 1)),
        };
        let payloads: Vec<_> = (0..100).map(payload).collect();
        let expected: Vec<_> = payloads.iter().map(|payload| append(&mut log, payload)).collect();
        let start = world.now();
        let client = pipeline(cluster, node, &payloads).await;
        assert_eq!(acknowledgements(client, payloads.len()).await, expected, "broker {node}");
        let round_trips = world.now().abs_diff(start).div_duration_f64(2 * DELAY);
        assert!(round_trips < 25.0, "100 messages took {round_trips} round trips");
    }
    log
}

#[test]
fn messages_share_commits_and_each_duplicate_gets_offset_of_its_original() {
    for topic in [json!({}), json!({ "settings": { "compression.type": "lz4" } })] {
        simulator::test(async |world| {
            let cluster = start_capturing(&world, topic.clone()).await;
            let log = assert_batched_like_model(&world, &cluster).await;
            assert_stored(&cluster, 0, &log).await;
        });
    }
}

#[test]
fn compacted_topic_remembers_ids_of_replaced_messages() {
    simulator::test(async |world| {
        let cluster = start_capturing(&world, json!({ "compact_by_key": true })).await;
        assert_batched_like_model(&world, &cluster).await;
    });
}

/// The delays kill the leader before and after each step of the publishers' batches.
#[test]
fn racing_publishers_store_each_id_once_when_leader_is_killed() {
    simulator::test(async |world| {
        let mut cluster = start_capturing(&world, json!({})).await;
        let mut log = BTreeMap::new();
        for round in 0..6 {
            let leader = cluster.leader_of_topic(0, "t").await;
            let mut publishers = Vec::new();
            for step in 1..4 {
                let mut payloads: Vec<_> =
                    (0..20).map(|number| format!("id-{round}-{}", number * step)).collect();
                payloads.push(format!("{WITHOUT_ID}-{round}-{step}"));
                let client = pipeline(&cluster, (leader + step) % 4, &payloads).await;
                publishers.push((client, payloads));
            }
            tokio::time::sleep(DELAY * 2 * round).await;
            cluster.nodes[leader].kill().await;

            let mut replies = Vec::new();
            for (client, payloads) in publishers {
                let received = acknowledgements(client, payloads.len()).await;
                replies.extend(received.into_iter().zip(payloads));
            }
            for (reply, payload) in replies.iter().filter(|(reply, _)| !reply.is_duplicate) {
                assert!(log.values().all(|stored| stored != payload), "{payload} is stored twice");
                assert_eq!(log.insert(reply.offset, payload.clone()), None);
            }
            for (reply, payload) in &replies {
                assert_eq!(log.get(&reply.offset), Some(payload));
            }
            cluster.nodes[leader].start().await;
        }
        assert_stored(&cluster, 0, &Vec::from_iter(log.into_values())).await;
    });
}
