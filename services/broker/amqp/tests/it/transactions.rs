//! `tx.select`, `tx.commit` and `tx.rollback`.

use std::time::Duration;

use amqp::method::*;
use amqp::{FieldTable, Properties};
use broker_testkit::cluster_fixture::Cluster;
use broker_testkit::cluster_node::Node;
use futures_util::future::join_all;
use simulator::World;
use testkit::eventually;
use tokio::time::{sleep, timeout};

use crate::brokers::{Broker, Setup};
use crate::client::*;
use crate::cluster::{connect, start_cluster, start_with_tokens};

const UNCOMMITTED: &str = "amqp_server_uncommitted_bytes";

async fn select(client: &mut Client) {
    assert_eq!(client.call(TxSelect {}).await, TxSelectOk {}.into());
}

async fn commit(client: &mut Client) {
    assert_eq!(client.call(TxCommit {}).await, TxCommitOk {}.into());
}

async fn roll_back(client: &mut Client) {
    assert_eq!(client.call(TxRollback {}).await, TxRollbackOk {}.into());
}

/// Declares `in` with these messages and an empty `out`, and selects transactions.
async fn prepare(client: &mut Client, bodies: &[&str]) {
    client.declare(durable("in")).await;
    client.declare(durable("out")).await;
    for body in bodies {
        client.send_to("in", body).await;
    }
    select(client).await;
}

async fn start(bodies: &[&str]) -> (Broker, Client) {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    prepare(&mut client, bodies).await;
    (broker, client)
}

/// Gets all ready messages, and leaves them unacknowledged.
async fn drain(client: &mut Client, queue: &str) -> Vec<String> {
    let mut bodies = Vec::new();
    while let Some(message) = client.get(queue).await {
        bodies.push(String::from_utf8(message.body.to_vec()).unwrap());
    }
    bodies
}

async fn count(broker: &Broker, outcome: &str) -> f64 {
    broker.metric(&format!(r#"amqp_server_transactions_total{{outcome="{outcome}"}}"#)).await
}

#[tokio::test]
async fn publishes_and_returns_wait_for_commit_and_rollback_drops_them() {
    let (broker, mut client) = start(&[]).await;
    let mandatory = BasicPublish { mandatory: true, ..route("", "missing") };
    client.send_to("out", "dropped").await;
    client.publish(mandatory.clone(), &Properties::default(), b"dropped").await;
    roll_back(&mut client).await;
    client.send_to("out", "a").await;
    client.publish(mandatory, &Properties::default(), b"returned").await;
    select(&mut client).await;
    client.send_to("out", "b").await;
    assert_eq!(client.ready("out").await, 0);

    assert!(matches!(client.call(TxCommit {}).await, Method::BasicReturn(_)));
    assert_eq!(client.content(0, false).await.body, "returned");
    assert_eq!(client.reply().await.unwrap(), TxCommitOk {}.into());
    commit(&mut client).await;
    assert_eq!(drain(&mut client, "out").await, ["a", "b"]);
    assert_eq!([count(&broker, "committed").await, count(&broker, "rolled_back").await], [1.0; 2]);
}

#[tokio::test]
async fn commands_after_pipelined_commit_belong_to_next_transaction() {
    let (_broker, mut client) = start(&[]).await;
    client.send_to("out", "committed").await;
    client.send(TxCommit {}).await;
    client.send_to("out", "dropped").await;
    client.send(ChannelClose::default()).await;
    assert_eq!(client.reply().await.unwrap(), TxCommitOk {}.into());
    assert_eq!(client.reply().await.unwrap(), ChannelCloseOk {}.into());
    client.open_channel(2).await;
    assert_eq!(drain(&mut client, "out").await, ["committed"]);
}

#[tokio::test]
async fn transactions_need_select_and_exclude_confirms() {
    let (_broker, mut client) = start(&[]).await;
    assert_eq!(client.error(ConfirmSelect::default()).await, 406);
    assert_eq!(client.error(TxCommit {}).await, 406);
    assert_eq!(client.error(TxRollback {}).await, 406);
    client.call(ConfirmSelect::default()).await;
    assert_eq!(client.error(TxSelect {}).await, 406);
}

#[tokio::test]
async fn rolled_back_settlements_stay_unacknowledged_in_tag_order() {
    let (broker, mut client) = start(&["a", "b", "c", "d"]).await;
    assert_eq!(drain(&mut client, "in").await.len(), 4);
    client.ack(4).await;
    client.send(BasicReject { delivery_tag: 2, requeue: true }).await;
    roll_back(&mut client).await;
    assert!(client.get("in").await.is_none());

    client.send(BasicAck { delivery_tag: 2, multiple: true }).await;
    client.send(BasicReject { delivery_tag: 3, requeue: false }).await;
    client.send(BasicNack { delivery_tag: 4, multiple: false, requeue: true }).await;
    assert!(client.get("in").await.is_none());
    commit(&mut client).await;
    assert_eq!(broker.metric("amqp_server_unacked_messages").await, 0.0);
    assert_eq!(drain(&mut client, "in").await, ["d"]);
    client.close().await;
    assert_eq!(drain(&mut broker.connect().await, "in").await, ["d"]);
}

#[tokio::test]
async fn second_ack_fails_immediately_and_recover_omits_held_acks() {
    let (_broker, mut client) = start(&["a", "b"]).await;
    drain(&mut client, "in").await;
    client.ack(1).await;
    client.call(BasicRecover { requeue: true }).await;
    assert_eq!(drain(&mut client, "in").await, ["b"]);
    client.ack(1).await;
    let closed = client.closed().await;
    assert_eq!((closed.code, closed.method), (406, BasicAck::ID));
    assert_eq!(drain(&mut client, "in").await, ["a", "b"]);
}

#[tokio::test]
async fn ack_frees_prefetch_only_at_commit() {
    let (_broker, mut client) = start(&["a", "b"]).await;
    client.call(prefetch(1)).await;
    client.call(consumer("in")).await;
    let tag = client.delivery().await.tag;
    client.ack(tag).await;
    assert_eq!(client.ready("in").await, 1);
    roll_back(&mut client).await;
    assert_eq!(client.ready("in").await, 1);
    client.ack(tag).await;
    commit(&mut client).await;
    assert_eq!(client.delivery().await.body, "b");
}

#[tokio::test]
async fn lost_connection_rolls_back_and_releases_memory() {
    let (broker, mut client) = start(&["a"]).await;
    drain(&mut client, "in").await;
    client.ack(1).await;
    client.send_to("out", vec![0; 500_000]).await;
    assert_eq!(client.ready("out").await, 0);
    assert!(broker.metric(UNCOMMITTED).await > 500_000.0);
    assert!(broker.metric("http_server_buffered_bytes").await > 500_000.0);
    drop(client);

    let mut client = broker.connect().await;
    eventually("the message returns", async || client.ready("in").await == 1).await;
    assert_eq!(client.ready("out").await, 0);
    assert_eq!(broker.metric(UNCOMMITTED).await, 0.0);
    let unacked = async || broker.metric("amqp_server_unacked_messages").await == 0.0;
    eventually("no delivery is counted", unacked).await;
}

#[tokio::test]
async fn invalid_publish_closes_channel_before_commit() {
    let (_broker, mut client) = start(&[]).await;
    client.call(ExchangeDeclare { internal: true, ..exchange("internal", "fanout") }).await;
    client.call(exchange("deleted", "fanout")).await;
    let plain = Properties::default();
    client.publish(route("deleted", ""), &plain, b"").await;
    commit(&mut client).await;
    client.call(ExchangeDelete { exchange: "deleted".into(), ..ExchangeDelete::default() }).await;
    let mut bad_expiration = Properties::default();
    bad_expiration.expiration = Some("soon".into());
    for (method, properties, code) in [
        (route("deleted", ""), &plain, 404),
        (route("internal", ""), &plain, 403),
        (route("", "out"), &bad_expiration, 406),
    ] {
        select(&mut client).await;
        client.send_to("out", "before").await;
        client.publish(method, properties, b"").await;
        let closed = client.try_call(TxCommit {}).await.unwrap_err();
        assert_eq!((closed.code, closed.method), (code, BasicPublish::ID), "{closed:?}");
        assert_eq!(client.ready("out").await, 0);
    }
}

#[tokio::test]
async fn full_queue_fails_commit_without_applying_acks() {
    let (broker, mut client) = start(&["a"]).await;
    let arguments = FieldTable::new().with("x-max-length", 1).with("x-overflow", "reject-publish");
    client.declare(QueueDeclare { arguments, ..durable("small") }).await;
    drain(&mut client, "in").await;
    client.ack(1).await;
    client.send_to("small", "fits").await;
    client.send_to("small", "rejected").await;
    let closed = client.try_call(TxCommit {}).await.unwrap_err();
    assert_eq!((closed.code, closed.method), (406, TxCommit::ID), "{closed:?}");
    assert!(closed.text.contains("partial tx completion: queue `small` is full"), "{closed:?}");
    assert_eq!(drain(&mut client, "in").await, ["a"]);
    assert_eq!(count(&broker, "failed").await, 1.0);
    assert_eq!(broker.metric("amqp_server_lost_messages_total").await, 0.0);
}

#[tokio::test]
async fn direct_request_and_reply_wait_for_commit() {
    const REPLY_TO: &str = "amq.rabbitmq.reply-to";
    let (broker, mut server) = start(&[]).await;
    let mut requester = broker.connect().await;
    select(&mut requester).await;
    requester.call(BasicConsume { no_ack: true, ..consumer(REPLY_TO) }).await;
    let mut request = Properties::default();
    request.reply_to = Some(REPLY_TO.into());
    requester.publish(route("", "in"), &request, b"ping").await;
    commit(&mut requester).await;

    let address = server.get("in").await.unwrap().properties.reply_to.unwrap().to_string();
    server.send_to(&address, "dropped").await;
    roll_back(&mut server).await;
    server.send_to(&address, "pong").await;
    commit(&mut server).await;
    assert_eq!(requester.delivery().await.body, "pong");
    requester.close().await;
    server.send_to(&address, "too late").await;
    commit(&mut server).await;
}

#[tokio::test]
async fn transaction_beyond_pending_limit_is_committed_in_order() {
    let (_broker, mut client) = start(&[]).await;
    for number in 0..12 {
        client.send_to("out", vec![number; 1 << 20]).await;
    }
    commit(&mut client).await;
    for number in 0..12 {
        assert_eq!(client.get("out").await.unwrap().body[0], number);
    }
}

#[tokio::test]
async fn memory_limits_fail_transaction_and_leave_others_working() {
    let setup = Setup { max_buffered_bytes: Some(16 << 20), ..Setup::default() };
    let broker = Broker::start_with(setup).await;
    let open = async |megabytes: usize| {
        let mut client = broker.connect().await;
        prepare(&mut client, &[]).await;
        for _ in 0..megabytes {
            client.send_to("out", vec![0; 1_000_000]).await;
        }
        client.try_call(passive("out")).await.map(|_| client)
    };
    let closed = open(5).await.err().unwrap();
    assert!(closed.code == 406 && closed.text.contains("limit of 4194304 bytes"), "{closed:?}");

    let mut clients = [open(4).await.unwrap(), open(2).await.unwrap()];
    let closed = open(1).await.err().unwrap();
    assert!(closed.code == 506 && closed.text.contains("no memory left"), "{closed:?}");
    let mut small = open(0).await.unwrap();
    for channel in 2..=5 {
        small.open_channel(channel).await;
        select(&mut small).await;
        small.send_to("out", vec![0; 200_000]).await;
    }
    for channel in 2..=5 {
        small.channel = channel;
        commit(&mut small).await;
    }
    join_all(clients.iter_mut().map(commit)).await;
    assert_eq!(small.ready("out").await, 10);
    assert_eq!(broker.metric(UNCOMMITTED).await, 0.0);
}

#[tokio::test]
async fn publish_without_permission_fails_whole_transaction() {
    let tokens = &[("writer", "roles = ['write']\nprefixes = ['out']")];
    let broker = Broker::start_with(Setup { tokens, ..Setup::default() }).await;
    prepare(&mut broker.connect().await, &[]).await;
    let mut writer = broker.connect_as("writer").await;
    select(&mut writer).await;
    writer.send_to("out", "allowed").await;
    writer.send_to("in", "denied").await;
    assert_eq!(writer.closed().await.code, 403);
    assert_eq!(writer.ready("out").await, 0);
}

/// Moves `count` messages from `in` to `out`, ten per commit. `during` runs beside the second commit.
async fn relay(client: &mut Client, count: usize, during: impl Future<Output = ()>) {
    let mut during = Some(during);
    for batch in 0..count / 10 {
        for _ in 0..10 {
            let message = client.get("in").await.unwrap();
            client.send_to("out", &message.body).await;
            client.ack(message.tag).await;
        }
        match during.take_if(|_| batch == 1) {
            Some(during) => tokio::join!(commit(client), during).0,
            None => commit(client).await,
        }
    }
}

/// Returns a client of another broker than `avoided`, with which it has filled `in`.
async fn connect_beside(cluster: &Cluster, avoided: usize, bodies: &[&str]) -> Client {
    let mut client = connect(&cluster.nodes[(avoided + 1) % 3]).await;
    prepare(&mut client, bodies).await;
    client
}

async fn find_leader(cluster: &Cluster, queue: &str) -> usize {
    prepare(&mut connect(&cluster.nodes[0]).await, &[]).await;
    cluster.leader_of(0, queue).await
}

async fn kill_after(broker: &mut Node, delay: Duration) {
    sleep(delay).await;
    broker.kill().await;
}

async fn relay_through_crash(world: &World, queue: &str, delay: Duration) {
    let bodies: Vec<_> = (0..30).map(|number| number.to_string()).collect();
    let bodies: Vec<_> = bodies.iter().map(String::as_str).collect();
    let mut cluster = start_with_tokens(world, "").await;
    let leader = find_leader(&cluster, queue).await;
    let mut client = connect_beside(&cluster, leader, &bodies).await;
    relay(&mut client, bodies.len(), kill_after(&mut cluster.nodes[leader], delay)).await;

    // The last acks must outlast the broker that has received them.
    cluster.nodes[(leader + 1) % 3].kill().await;
    cluster.nodes[leader].start().await;
    sleep(Duration::from_secs(30)).await;
    let mut client = connect(&cluster.nodes[(leader + 2) % 3]).await;
    assert_eq!(drain(&mut client, "out").await, bodies);
    assert!(client.get("in").await.is_none());
}

#[test]
fn commit_succeeds_through_crash_of_either_leader() {
    for (queue, delay_ms) in [("out", 0), ("out", 2), ("in", 0), ("in", 6)] {
        let delay = Duration::from_millis(delay_ms);
        simulator::test(async |world| relay_through_crash(&world, queue, delay).await);
    }
}

#[test]
fn commit_without_quorum_fails_and_applies_no_ack_before_publish() {
    for publishes in [true, false] {
        simulator::test(async |world| {
            let mut cluster = start_cluster(&world).await;
            let mut client = connect_beside(&cluster, 2, &["a"]).await;
            drain(&mut client, "in").await;
            client.ack(1).await;
            if publishes {
                client.send_to("out", "a").await;
            }
            join_all(cluster.nodes[1..].iter_mut().map(Node::kill)).await;
            let closed = client.try_call(TxCommit {}).await.unwrap_err();
            assert!(closed.is_connection && [320, 541].contains(&closed.code), "{closed:?}");

            if publishes {
                join_all(cluster.nodes[1..].iter_mut().map(Node::start)).await;
                sleep(Duration::from_secs(30)).await;
                assert_eq!(drain(&mut connect(&cluster.nodes[1]).await, "in").await, ["a"]);
            }
        });
    }
}

#[test]
fn commit_of_ack_whose_lease_is_gone_removes_message() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world).await;
        let leader = find_leader(&cluster, "in").await;
        let mut client = connect_beside(&cluster, leader, &["a"]).await;
        drain(&mut client, "in").await;
        client.ack(1).await;
        client.send_to("out", "a").await;
        let mut other = connect(&cluster.nodes[leader]).await;
        let paused = cluster.nodes[(leader + 1) % 3].machine();
        paused.pause();
        let redelivered = async {
            while other.get("in").await.is_none() {
                sleep(Duration::from_millis(500)).await;
            }
        };
        timeout(Duration::from_secs(40), redelivered).await.unwrap();
        paused.resume();

        commit(&mut client).await;
        other.close().await;
        assert_eq!([client.ready("in").await, client.ready("out").await], [0, 1]);
    });
}
