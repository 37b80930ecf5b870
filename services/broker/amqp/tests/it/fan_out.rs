//! One large message for many receivers, and the memory budget for backlogs.

use std::time::Duration;

use amqp::method::*;
use amqp::{FieldTable, Properties};
use broker_testkit::cluster_fixture::Cluster;
use broker_testkit::cluster_node::Node;
use broker_testkit::poll::eventually;
use broker_testkit::requests::{SendRequest as _, read};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use simulator::{Link, World};
use tokio::time::sleep;

use crate::brokers::{ADMIN, Broker, Setup};
use crate::client::*;

const PORT: u16 = 5672;
/// A memory budget that holds 10 queued messages.
const BUDGET_BYTES: u64 = 1_100;

/// Starts three brokers. The last one has this memory budget.
async fn start_cluster(world: &World, budget_bytes: u64) -> Cluster {
    let started = std::cell::Cell::new(0);
    Cluster::start_prepared(world, 3, |broker| {
        let is_last = started.replace(started.get() + 1) == 2;
        broker.settings = Some(json!({
            "amqp": { "listen": [broker.machine().address(PORT)] },
            "broker": { "max_backlog_memory_bytes": if is_last { budget_bytes } else { 0 } },
        }));
    })
    .await
}

async fn connect(broker: &Node, frame_max: u32) -> Client {
    let handshake = Handshake { token: ADMIN, frame_max, ..Handshake::default() };
    Client::connect(broker.machine().address(PORT), handshake).await.unwrap()
}

/// Binds new queues to `amq.fanout`, and enables confirms.
async fn bind_queues(publisher: &mut Client, count: usize) -> Vec<String> {
    publisher.call(ConfirmSelect::default()).await;
    let queues: Vec<_> = (0..count).map(|number| format!("q{number}")).collect();
    for queue in &queues {
        publisher.declare(durable(queue)).await;
        publisher.call(binding("amq.fanout", "", queue)).await;
    }
    queues
}

async fn fan_out(publisher: &mut Client, body: &str) {
    publisher.publish(route("amq.fanout", ""), &Properties::default(), body.as_bytes()).await;
}

fn text(bytes: usize) -> String {
    "0123456789".repeat(bytes / 10)
}

/// Most queues have their leader on another broker, which defers its replies.
#[test]
fn consumers_on_one_broker_get_large_messages_in_order_with_any_frame_size() {
    simulator::test(async |world| {
        let brokers = start_cluster(&world, 0).await.nodes;
        let mut publisher = connect(&brokers[0], 131_072).await;
        let mut consumers = Vec::new();
        let queues = bind_queues(&mut publisher, 24).await;
        for (queue, frame_max) in queues.iter().zip([4_096, 131_072].into_iter().cycle()) {
            let mut client = connect(&brokers[1], frame_max).await;
            client.call(consumer(queue)).await;
            consumers.push(client);
        }
        let bodies = [text(300_000), text(10), text(300_000)];
        for body in &bodies {
            fan_out(&mut publisher, body).await;
        }
        assert_eq!(publisher.confirms(1..=3).await, [true; 3]);
        for client in &mut consumers {
            for body in &bodies {
                let message = client.delivery().await;
                assert!(message.body == body && !message.redelivered);
            }
        }
    });
}

#[test]
fn fan_out_that_outlasts_publish_timeout_is_confirmed() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world, 0).await;
        let mut publisher = connect(&cluster.nodes[0], 131_072).await;
        let queues = bind_queues(&mut publisher, 48).await;
        let slow = Link::megabits(8);
        cluster.set_links(slow, slow);
        fan_out(&mut publisher, &text(1_000_000)).await;
        sleep(Duration::from_secs(40)).await;
        cluster.set_links(Link::LAN, Link::LAN);
        assert_eq!(publisher.confirms([1]).await, [true]);
        for queue in &queues {
            assert_eq!(publisher.ready(queue).await, 1);
        }
    });
}

/// Runs `change` during a slow fan-out whose last queue, `temporary`, has these arguments. The other
/// queues must get the message, and a new queue of that name must not.
async fn check_change_during_fan_out(
    world: &World,
    arguments: FieldTable,
    change: impl AsyncFnOnce(&Cluster, &mut Client),
) {
    let cluster = start_cluster(world, 0).await;
    let mut publisher = connect(&cluster.nodes[0], 131_072).await;
    let mut owner = connect(&cluster.nodes[1], 131_072).await;
    let queues = bind_queues(&mut publisher, 24).await;
    owner.declare(QueueDeclare { arguments, ..durable("temporary") }).await;
    owner.call(binding("amq.fanout", "", "temporary")).await;
    cluster.set_links(Link::megabits(16), Link::megabits(16));
    fan_out(&mut publisher, &text(500_000)).await;
    sleep(Duration::from_millis(100)).await;
    change(&cluster, &mut owner).await;
    owner.declare(durable("temporary")).await;
    assert_eq!(publisher.confirms([1]).await, [true]);
    assert_eq!(owner.ready("temporary").await, 0);
    for queue in &queues {
        assert_eq!(publisher.ready(queue).await, 1);
    }
}

#[test]
fn queue_recreated_during_fan_out_affects_no_other_copy() {
    simulator::test(async |world| {
        let delete = async |_: &Cluster, owner: &mut Client| {
            owner.call(QueueDelete { queue: "temporary".into(), ..QueueDelete::default() }).await;
        };
        Box::pin(check_change_during_fan_out(&world, FieldTable::new(), delete)).await;
    });
}

#[test]
fn queue_that_expires_during_fan_out_affects_no_other_copy() {
    simulator::test(async |world| {
        let arguments = FieldTable::new().with("x-expires", 1_000);
        let await_expiry = async |cluster: &Cluster, _: &mut Client| {
            let is_gone = |view: &Value| !view.to_string().contains("temporary");
            cluster.until(1, "/v1/cluster/groups?limit=1000", is_gone).await;
        };
        Box::pin(check_change_during_fan_out(&world, arguments, await_expiry)).await;
    });
}

#[tokio::test]
async fn concurrent_receives_of_one_message_fit_into_budget_for_few_copies() {
    let setup = Setup { max_buffered_bytes: Some(4 << 20), ..Setup::default() };
    let broker = Broker::start_with(setup).await;
    let mut publisher = broker.connect().await;
    let queues = bind_queues(&mut publisher, 30).await;
    let body = text(500_000);
    fan_out(&mut publisher, &body).await;
    assert_eq!(publisher.confirms([1]).await, [true]);
    let receive =
        |queue| broker.request(Method::POST, &format!("/v1/queues/{queue}/receive")).send();
    for response in join_all(queues.iter().map(receive)).await {
        assert!(read(response.unwrap()).await["messages"][0]["data"] == body);
    }
    assert_eq!(broker.metric("http_server_buffer_rejections_total").await, 0.0);
}

/// Waits until a broker rejects a send that the queue itself would never accept, for lack of memory.
async fn memory_rejection(cluster: &Cluster, node: usize) -> Value {
    eventually("the broker rejects sends", async || {
        let send =
            cluster.request(node, Method::POST, "/v1/queues/tiny/messages").body(text(2_000));
        let problem: Value = send.send_once().await.unwrap().json().await.unwrap();
        (problem["limit"] == "memory").then_some(problem)
    })
    .await
}

#[test]
fn message_with_group_delay_or_ttl_takes_more_of_budget_until_purged() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world, BUDGET_BYTES).await;
        cluster.put(0, "/v1/queues/tiny", json!({ "capacity": { "bytes": 1_024 } })).await;
        for (field, value) in
            [("group", json!("g")), ("delay_ms", json!(800_000)), ("ttl_ms", json!(800_000))]
        {
            let queue = format!("/v1/queues/{field}");
            cluster.put(0, &queue, json!({ "fifo": field == "group" })).await;
            let batch = format!("{}\n", json!({ "data": "x", field: value })).repeat(3);
            let send = cluster.request(0, Method::POST, &format!("{queue}/messages"));
            let send = send.header("content-type", "application/x-ndjson").body(batch);
            read(send.send_once().await.unwrap()).await;
            memory_rejection(&cluster, 0).await;
            cluster.post(0, &format!("{queue}/purge"), json!({})).await;
            sleep(Duration::from_secs(5)).await;
        }
    });
}

#[test]
fn exhausted_memory_of_one_replica_rejects_sends_until_consumers_drain() {
    simulator::test(async |world| {
        let mut cluster = start_cluster(&world, BUDGET_BYTES).await;
        cluster.put(0, "/v1/queues/tiny", json!({ "capacity": { "bytes": 1_024 } })).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let mut client = connect(&cluster.nodes[0], 131_072).await;
        bind_queues(&mut client, 1).await;
        for number in 1..=10 {
            fan_out(&mut client, &number.to_string()).await;
        }
        assert_eq!(client.confirms(1..=10).await, [true; 10]);
        cluster.nodes[2].stop().await;
        cluster.nodes[2].start().await;
        for node in [2, 0] {
            let problem = memory_rejection(&cluster, node).await;
            assert_eq!(problem["code"], "limit-reached");
            assert_eq!(problem["broker"], cluster.nodes[2].name);
            assert_eq!(problem["max"], BUDGET_BYTES);
        }
        fan_out(&mut client, "rejected").await;
        assert_eq!(client.confirms([11]).await, [false]);
        assert_eq!(cluster.send(0, "/v1/topics/t/messages", "m").await.status(), 201);

        assert_eq!(client.ready("q0").await, 10);
        let mut worker = connect(&cluster.nodes[2], 131_072).await;
        worker.call(consumer("q0")).await;
        for number in 1..=10 {
            let message = worker.delivery().await;
            assert_eq!(message.body, number.to_string());
            worker.ack(message.tag).await;
        }
        eventually("the queue accepts sends", async || {
            cluster.send(0, "/v1/queues/q0/messages", "m").await.status() == 201
        })
        .await;
    });
}
