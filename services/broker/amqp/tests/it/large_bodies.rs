//! Bodies of the maximum size, on each path through the brokers.

use amqp::method::*;
use amqp::{FieldTable, Properties};
use broker_testkit::requests::SendRequest as _;
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;

use crate::brokers::{Broker, Setup};
use crate::client::*;
use crate::cluster::{connect, start_cluster};

const MIB: usize = 1 << 20;
const MAX_BYTES: usize = 10 * MIB;

/// A body that is not UTF-8, and in which a misplaced frame shows.
fn largest_body() -> Vec<u8> {
    let pattern: Vec<u8> = (0..=250).collect();
    let mut body = pattern.repeat(MAX_BYTES.div_ceil(pattern.len()));
    body.truncate(MAX_BYTES);
    body
}

/// Unlike `assert_eq`, it does not print the bodies.
#[track_caller]
fn assert_body(message: &Message, expected: &[u8]) {
    assert!(message.body == expected, "{} bytes instead of {}", message.body.len(), expected.len());
}

#[tokio::test]
async fn limit_follows_changed_setting_and_small_budget() {
    let with_limit =
        |bytes: usize| Setup { max_message_bytes: Some(bytes as u64), ..Setup::default() };
    let small_budget = Setup { max_buffered_bytes: Some(16 << 20), ..Setup::default() };
    for (limit, bytes) in [(None, MAX_BYTES), (Some(1_000), 1_000), (Some(2 * MIB), 2 * MIB)] {
        check_limit(limit.map(with_limit).unwrap_or_default(), bytes).await;
    }
    check_limit(small_budget, 2 * MIB).await;
}

async fn check_limit(setup: Setup, bytes: usize) {
    let broker = Broker::start_with(setup).await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    client.call(ConfirmSelect::default()).await;
    client.send_to("jobs", vec![1; bytes]).await;
    assert_eq!(client.confirms([1]).await, [true]);
    assert_eq!(client.get("jobs").await.unwrap().body.len(), bytes);
    client.send_to("jobs", vec![1; bytes + 1]).await;
    assert_eq!(client.closed().await.code, 406);
}

#[tokio::test]
async fn rest_keeps_its_limit() {
    let broker = Broker::start().await;
    broker.connect().await.declare(durable("jobs")).await;
    let send = broker.request(Method::POST, "/v1/queues/jobs/messages").body(vec![0; MIB + 1]);
    assert_eq!(send.send().await.unwrap().status(), 413);
}

#[tokio::test]
async fn concurrent_bodies_that_exceed_budget_are_stored_and_delivered() {
    const CLIENTS: usize = 8;
    let setup = Setup { max_buffered_bytes: Some(80 << 20), ..Setup::default() };
    let broker = Broker::start_with(setup).await;
    let body = largest_body();
    let round_trip = async |number: usize| {
        let queue = format!("jobs-{}", number % 4);
        let mut client = broker.connect().await;
        client.declare(durable(&queue)).await;
        client.call(ConfirmSelect::default()).await;
        client.send_to(&queue, &body).await;
        assert_eq!(client.confirms([1]).await, [true]);
        client.call(prefetch(1)).await;
        client.call(consumer(&queue)).await;
        let message = client.delivery().await;
        assert_body(&message, &body);
        client
    };
    join_all((0..CLIENTS).map(round_trip)).await;
}

#[test]
fn body_passes_brokers_without_replica_dead_letters_and_redrive() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world).await;
        let body = largest_body();
        cluster.put(0, "/v1/queues/dead", json!({})).await;
        let settings = json!({ "replicas": 1, "dead_letter": "dead", "max_deliveries": 5 });
        cluster.put(0, "/v1/queues/jobs", settings).await;
        let leader = cluster.leader_of(0, "jobs").await;
        let mut publisher = connect(&cluster.nodes[(leader + 1) % 3]).await;
        let mut worker = connect(&cluster.nodes[(leader + 2) % 3]).await;
        publisher.call(ConfirmSelect::default()).await;
        // These messages can share a log entry.
        let bodies = [&body[..MIB - 1_000], &body, &body[..1]];
        for body in bodies {
            publisher.send_to("jobs", body).await;
        }
        assert_eq!(publisher.confirms(1..=3).await, [true; 3]);
        for body in bodies {
            let message = worker.get("jobs").await.unwrap();
            assert_body(&message, body);
            worker.send(BasicReject { delivery_tag: message.tag, requeue: false }).await;
        }
        cluster.until(0, "/v1/queues/dead", |dead| dead["stats"]["ready"] == 3).await;
        worker.call(consumer("jobs")).await;
        assert_eq!(cluster.post(0, "/v1/queues/dead/redrive", json!({})).await["moved"], 3);
        for body in bodies {
            assert_body(&worker.delivery().await, body);
        }
    });
}

#[test]
fn body_passes_topic_forward_and_dead_letter_exchange_and_survives_leader() {
    simulator::test(async |world| {
        let mut cluster = start_cluster(&world).await;
        let body = largest_body();
        let mut client = connect(&cluster.nodes[0]).await;
        let arguments = FieldTable::new()
            .with("x-message-ttl", 0_i32)
            .with("x-dead-letter-exchange", "")
            .with("x-dead-letter-routing-key", "dead");
        client.declare(durable("dead")).await;
        client.declare(QueueDeclare { arguments, ..durable("brief") }).await;
        client.call(binding("amq.direct", "job", "brief")).await;
        cluster.put(0, "/v1/topics/events", json!({})).await;
        let forward = json!({ "forward": { "exchange": "amq.direct", "routing_key": "job" } });
        cluster.put(0, "/v1/topics/events/subscriptions/relay", forward).await;
        let to_topic = json!({ "destination_type": "topic", "destination": "events" });
        cluster.post(0, "/v1/exchanges/amq.fanout/bindings", to_topic).await;

        client.call(ConfirmSelect::default()).await;
        client.publish(route("amq.fanout", ""), &Properties::default(), &body).await;
        assert_eq!(client.confirms([1]).await, [true]);
        cluster.until(0, "/v1/queues/dead", |dead| dead["stats"]["ready"] == 1).await;
        let read = cluster.request(1, Method::GET, "/v1/topics/events/messages?from=earliest");
        let page = read.send_when_available().await.bytes().await.unwrap();
        assert!(page.len() > MAX_BYTES / 3 * 4, "{} bytes", page.len());

        let leader = cluster.leader_of(0, "dead").await;
        let mut worker = connect(&cluster.nodes[(leader + 1) % 3]).await;
        cluster.nodes[leader].kill().await;
        worker.call(consumer("dead")).await;
        assert_body(&worker.delivery().await, &body);
    });
}

#[test]
fn direct_replies_cross_brokers_and_wait_for_slow_requester() {
    simulator::test(async |world| {
        const REPLY_TO: &str = "amq.rabbitmq.reply-to";
        let brokers = start_cluster(&world).await.nodes;
        let body = largest_body();
        let mut server = connect(&brokers[0]).await;
        server.declare(durable("rpc")).await;
        server.call(consumer("rpc")).await;
        server.call(ConfirmSelect::default()).await;
        let mut requester = connect(&brokers[1]).await;
        requester.call(BasicConsume { no_ack: true, ..consumer(REPLY_TO) }).await;
        let mut request = Properties::default();
        request.reply_to = Some(REPLY_TO.into());
        requester.publish(route("", "rpc"), &request, b"ping").await;
        let address = server.delivery().await.properties.reply_to.unwrap().to_string();
        for _ in 0..3 {
            server.send_to(&address, &body).await;
        }
        assert_eq!(server.confirms(1..=3).await, [true; 3]);
        for _ in 0..3 {
            assert_body(&requester.delivery().await, &body);
        }
    });
}
