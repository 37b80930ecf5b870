//! Pub/Sub and keyspace notifications on one node.

use chassis::testing::token_entry;
use serde_json::json;
use tempfile::NamedTempFile;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::{RedisClient, RedisNode};
use crate::redis_operations::{await_field, info_field};
use crate::support::{http, metric, send};

pub(crate) async fn subscribe(client: &mut RedisClient, command: &str) {
    let reply = client.call(command).await.expect("the connection stays open");
    assert!(reply.starts_with("*3"), "{command}: {reply}");
}

/// Returns the next message as `channel payload`, or `None` if the connection is closed.
pub(crate) async fn next_message(subscriber: &mut RedisClient) -> Option<String> {
    let push = subscriber.receive().await?;
    let words: Vec<_> = push.split(' ').collect();
    let [_, _, "message" | "pmessage" | "smessage", .., channel, _, payload] = words[..] else {
        panic!("not a message: {push}");
    };
    Some(format!("{} {payload}", channel.trim_start_matches("__keyevent@0__:")))
}

pub(crate) async fn expect_messages(subscriber: &mut RedisClient, expected: &[&str]) {
    for message in expected {
        assert_eq!(next_message(subscriber).await.as_deref(), Some(*message));
    }
}

/// Starts a group of one node with a Redis listener and further `settings`.
async fn start_with(mut settings: serde_json::Value) -> Cluster {
    let mut cluster = Cluster::prepare(1, |_| ()).await;
    settings["redis"]["listen"] = json!(["127.0.0.1:0"]);
    cluster.newer_settings = settings;
    cluster.launch().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_logs_nothing_and_keeps_order_with_writes() {
    let cluster = start_with(json!({})).await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    let mut subscriber = RedisClient::of_node(&cluster, 0).await;
    subscribe(&mut subscriber, "SUBSCRIBE news").await;

    let before = cluster.status(0).await["last"].clone();
    client.expect(&[("PUBLISH news 1", ":1"), ("PUBLISH other 1", ":0")]).await;
    let status = cluster.status(0).await;
    assert_eq!(status["last"], before);
    assert_eq!(status["pubsub"]["published_messages"], 2);
    assert_eq!(status["pubsub"]["delivered_messages"], 1);

    client.pipeline(&["SET a 1", "PUBLISH news 2"]).await;
    client.pipeline(&["GET a", "PUBLISH news 3"]).await;
    client.pipeline(&["MULTI", "PUBLISH news 4", "INCR a", "EXEC"]).await;
    client.call("EVAL \"return redis.call('publish', 'news', 5)\" 0").await;
    client.call("PUBLISH news 6").await;
    let expected = ["news 1", "news 2", "news 3", "news 4", "news 5", "news 6"];
    expect_messages(&mut subscriber, &expected).await;

    assert_eq!(info_field(&mut client, "pubsub_channels").await.unwrap(), "1");
    drop(subscriber);
    await_field(&mut client, "pubsub_clients", "0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_arrive_only_between_confirmations() {
    let node = RedisNode::start().await;
    let mut publisher = node.connect().await;
    let mut subscriber = node.connect().await;
    let flood = async {
        loop {
            publisher.pipeline(&["PUBLISH c m"; 8]).await;
        }
    };
    let churn = async {
        for _ in 0..100 {
            subscriber.expect(&[("SUBSCRIBE c", "*3 $9 subscribe $1 c :1")]).await;
            expect_messages(&mut subscriber, &["c m"]).await;
            let mut reply = subscriber.call("UNSUBSCRIBE").await.unwrap();
            while reply == "*3 $7 message $1 c $1 m" {
                reply = subscriber.receive().await.unwrap();
            }
            assert_eq!(reply, "*3 $11 unsubscribe $1 c :0");
            subscriber.expect(&[("PING", "+PONG")]).await;
        }
    };
    tokio::select! {
        () = flood => (),
        () = churn => (),
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_subscriber_is_disconnected_and_others_miss_nothing() {
    let cluster = start_with(json!({ "redis": { "subscriber_buffer_bytes": 1 << 20 } })).await;
    let mut publisher = RedisClient::of_node(&cluster, 0).await;
    let mut slow = RedisClient::of_node(&cluster, 0).await;
    let mut fast = RedisClient::of_node(&cluster, 0).await;
    subscribe(&mut slow, "SUBSCRIBE c").await;
    subscribe(&mut fast, "SUBSCRIBE c").await;
    let payload = "x".repeat(50_000);
    // The sockets' buffers take a few MiB first.
    for number in 0.. {
        assert!(number < 2000, "100 MB are waiting for the slow subscriber");
        let receivers = publisher.call(&format!("PUBLISH c {number}{payload}")).await.unwrap();
        assert!(next_message(&mut fast).await.unwrap().starts_with(&format!("c {number}x")));
        if receivers == ":1" {
            break;
        }
    }
    await_field(&mut publisher, "client_output_buffer_limit_disconnections", "1").await;
    let series = r#"redis_pubsub_disconnects_total{reason="slow"}"#;
    assert_eq!(metric(&cluster.url(0, ""), series).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_token_ends_subscription() {
    let file = NamedTempFile::new().unwrap();
    let writer = token_entry("writer", "roles = ['read', 'write']");
    let reader = token_entry("reader", "roles = ['read']\nprefixes = ['app:']");
    std::fs::write(file.path(), format!("{writer}{reader}")).unwrap();
    let path = file.path().display().to_string();
    let node = RedisNode::start_with(|config| config.auth.tokens_file = path).await;
    let mut publisher = node.connect().await;
    let mut subscriber = node.connect().await;
    subscriber.expect(&[("AUTH reader", "+OK")]).await;
    subscribe(&mut subscriber, "PSUBSCRIBE *").await;
    publisher
        .expect(&[
            ("AUTH writer", "+OK"),
            ("CONFIG SET notify-keyspace-events E$", "+OK"),
            ("MSET secret 1 app:a 1", "+OK"),
            ("PUBLISH secret 1", ":0"),
            ("PUBLISH app:news 1", ":1"),
        ])
        .await;
    expect_messages(&mut subscriber, &["set app:a", "app:news 1"]).await;

    std::fs::write(file.path(), writer).unwrap();
    assert_eq!(subscriber.receive().await, None);
    eventually("the subscription has ended", async || {
        publisher.call("PUBLISH app:news 2").await.unwrap() == ":0"
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_writes_expiry_and_served_waiters_have_events() {
    let cluster = start_with(json!({ "redis": { "notify_keyspace_events": "EAn" } })).await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    let mut subscriber = RedisClient::of_node(&cluster, 0).await;
    subscribe(&mut subscriber, "PSUBSCRIBE __keyevent@0__:*").await;

    let url = cluster.url(0, "/v1/kv/a");
    for request in [
        http().put(&url).header("idempotency-key", "first").body("1"),
        http().put(format!("{url}?ttl_seconds=600")).body("2"),
        http().put(&url).body("2"),
        http().delete(&url),
    ] {
        let response = send(request).await;
        assert!(response.status.is_success(), "{response:?}");
    }
    let events = ["new a", "set a", "set a", "expire a", "persist a", "del a"];
    expect_messages(&mut subscriber, &events).await;

    client.expect(&[("SET flushed 1", "+OK"), ("FLUSHDB", "+OK"), ("SET b 1 PX 1", "+OK")]).await;
    let events = ["new flushed", "set flushed", "new b", "set b", "expire b", "expired b"];
    expect_messages(&mut subscriber, &events).await;

    let mut worker = RedisClient::of_node(&cluster, 0).await;
    worker.send_bytes(b"BRPOP jobs 0\r\n").await;
    await_field(&mut client, "blocked_clients", "1").await;
    client.expect(&[("LPUSH jobs x", ":1")]).await;
    expect_messages(&mut subscriber, &["new jobs", "lpush jobs", "rpop jobs", "del jobs"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicted_key_has_event() {
    let settings = json!({
        "redis": { "notify_keyspace_events": "Eeg" },
        "store": { "evict_above_bytes": 1 << 20 },
    });
    let cluster = start_with(settings).await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    let mut subscriber = RedisClient::of_node(&cluster, 0).await;
    subscribe(&mut subscriber, "PSUBSCRIBE __keyevent@0__:*").await;
    client
        .expect(&[("SET cached 1 EX 600", "+OK"), ("SETRANGE large 2000000 x", ":2000001")])
        .await;
    expect_messages(&mut subscriber, &["expire cached", "evicted cached"]).await;
}
