//! The commands with which operators and their tools inspect and control a group: `INFO`, `CLIENT` and
//! `SENTINEL`.

use chassis::testing::token_entry;
use tempfile::NamedTempFile;
use testkit::eventually;

use crate::redis_client::{RedisClient, RedisNode, prepare_cluster};

/// Returns the value of a field of `INFO`.
pub(crate) async fn info_field(client: &mut RedisClient, name: &str) -> Option<String> {
    let info = client.call("INFO all").await.unwrap();
    let prefix = format!("{name}:");
    info.split(' ').find_map(|field| field.strip_prefix(&prefix)).map(str::to_owned)
}

/// Waits until a field of `INFO` starts with `expected`.
pub(crate) async fn await_field(client: &mut RedisClient, name: &str, expected: &str) {
    eventually(name, async || {
        let value = info_field(client, name).await.unwrap_or_default();
        if value.starts_with(expected) { Ok(()) } else { Err(value) }
    })
    .await;
}

/// The name of each token is also its secret.
fn tokens_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    let tokens = [
        token_entry("admin", "roles = ['admin']"),
        token_entry("monitor", "roles = ['read']"),
        token_entry("app", "roles = ['read', 'write']\nprefixes = ['app:']"),
    ];
    std::fs::write(file.path(), tokens.concat()).unwrap();
    file
}

async fn start_with_tokens(file: &NamedTempFile) -> RedisNode {
    RedisNode::start_with(|config| config.auth.tokens_file = file.path().display().to_string())
        .await
}

async fn log_in(node: &RedisNode, token: &str, name: &str) -> RedisClient {
    let mut client = node.connect().await;
    let auth = format!("AUTH {token}");
    let set_name = format!("CLIENT SETNAME {name}");
    client.expect(&[(&auth, "+OK"), (&set_name, "+OK")]).await;
    client
}

/// Returns the values of one field in the reply to `command`, such as `CLIENT LIST`.
async fn listed(client: &mut RedisClient, command: &str, name: &str) -> Vec<String> {
    let list = client.call(command).await.unwrap();
    let prefix = format!("{name}=");
    let values = list.split_whitespace().filter_map(|field| field.strip_prefix(&prefix));
    values.map(str::to_owned).collect()
}

#[tokio::test]
async fn info_reports_keys_commands_errors_and_process() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let writes = ["MSET a 1 b 2", "SET brief 1 PX 1", "SELECT 12", "SET c 3 EX 100000", "SELECT 0"];
    assert_eq!(client.pipeline(&writes).await, ["+OK"; 5]);
    client.expect(&[("MGET a b absent", "*3 $1 1 $1 2 $-1"), ("LPOP a", "-WRONGTYPE")]).await;
    await_field(&mut client, "expired_keys", "1").await;
    await_field(&mut client, "db0", "keys=2,expires=0,avg_ttl=0").await;
    await_field(&mut client, "db12", "keys=1,expires=1,avg_ttl=99").await;
    await_field(&mut client, "cmdstat_set", "calls=2,usec=").await;
    for (name, expected) in [
        ("keyspace_hits", "2"),
        ("keyspace_misses", "1"),
        ("errorstat_WRONGTYPE", "count=1"),
        ("total_error_replies", "1"),
        ("total_connections_received", "1"),
        ("connected_clients", "1"),
        ("evicted_keys", "0"),
        ("uptime_in_days", "0"),
        ("maxmemory_policy", "noeviction"),
    ] {
        assert_eq!(info_field(&mut client, name).await.as_deref(), Some(expected), "{name}");
    }
    for name in
        ["used_memory", "used_memory_rss", "total_net_input_bytes", "total_net_output_bytes"]
    {
        let value: u64 = info_field(&mut client, name).await.unwrap().parse().unwrap();
        assert!(value > 0, "{name}");
    }
    info_field(&mut client, "used_cpu_sys").await.unwrap().parse::<f64>().unwrap();
    assert!(!client.call("INFO").await.unwrap().contains("cmdstat_"));
    node.stop().await;
}

#[tokio::test]
async fn token_with_prefixes_sees_only_its_connections_and_no_key_counts() {
    let tokens = tokens_file();
    let node = start_with_tokens(&tokens).await;
    let mut monitor = log_in(&node, "monitor", "exporter").await;
    let mut worker = log_in(&node, "app", "worker").await;
    let mut producer = log_in(&node, "app", "producer").await;
    worker.expect(&[("SET app:a 1", "+OK")]).await;
    await_field(&mut monitor, "db0", "keys=1,").await;
    assert_eq!(info_field(&mut worker, "db0").await, None);

    assert_eq!(listed(&mut producer, "CLIENT LIST", "name").await, ["worker", "producer"]);
    assert_eq!(listed(&mut monitor, "CLIENT LIST", "user").await, ["monitor", "app", "app"]);
    assert!(listed(&mut producer, "CLIENT LIST ID 1", "name").await.is_empty());
    producer.expect(&[("CLIENT KILL ID 1", ":0"), ("SENTINEL FAILOVER main", "-NOPERM")]).await;
    monitor.expect(&[("CLIENT KILL USER app", "-NOPERM")]).await;
    worker.expect(&[("PING", "+PONG")]).await;

    let mut admin = log_in(&node, "admin", "operator").await;
    admin
        .expect(&[("CLIENT KILL USER app", ":2"), ("SENTINEL FAILOVER main", "-NOGOODSLAVE")])
        .await;
    assert_eq!(listed(&mut admin, "CLIENT LIST", "name").await, ["exporter", "operator"]);
    assert_eq!([worker.receive().await, producer.receive().await], [None, None]);
    node.stop().await;
}

#[tokio::test]
async fn client_list_shows_state_of_each_connection() {
    let node = RedisNode::start().await;
    let mut subscriber = node.connect().await;
    subscriber.call("PSUBSCRIBE *").await.unwrap();
    let mut writer = node.connect().await;
    writer.pipeline(&["CLIENT SETINFO lib-name jobs", "SELECT 3", "MULTI"]).await;
    writer.expect(&[("SET a 1", "+QUEUED")]).await;
    let mut client = node.connect().await;
    for (name, expected) in [
        ("flags", ["P", "x", "N"]),
        ("psub", ["1", "0", "0"]),
        ("db", ["0", "3", "0"]),
        ("multi", ["-1", "1", "-1"]),
        ("lib-name", ["", "jobs", ""]),
        ("cmd", ["psubscribe", "set", "client|list"]),
    ] {
        assert_eq!(listed(&mut client, "CLIENT LIST", name).await, expected, "{name}");
    }
    assert_eq!(listed(&mut client, "CLIENT LIST TYPE pubsub", "id").await, ["1"]);
    client
        .expect(&[
            ("CLIENT LIST TYPE other", "-ERR Unknown client type 'other'"),
            ("CLIENT SETINFO lib-name 'a b'", "-ERR lib-name cannot contain spaces"),
            ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
            ("CLIENT KILL nowhere", "-ERR No such client"),
            ("CLIENT KILL ID 3", ":0"),
        ])
        .await;
    let [address] = &listed(&mut client, "CLIENT INFO", "addr").await[..] else {
        panic!("one line")
    };
    let replies = client.pipeline(&[&format!("CLIENT KILL {address}")]).await;
    assert_eq!(replies, ["+OK"]);
    assert_eq!(client.receive().await, None);
    node.stop().await;
}

#[tokio::test]
async fn killed_worker_gets_no_reply_and_takes_no_job() {
    let node = RedisNode::start().await;
    let mut worker = node.connect().await;
    worker.expect(&[("CLIENT ID", ":1")]).await;
    worker.send_bytes(b"BLPOP jobs 0\r\n").await;
    let mut client = node.connect().await;
    await_field(&mut client, "blocked_clients", "1").await;
    assert_eq!(listed(&mut client, "CLIENT LIST", "flags").await, ["b", "N"]);
    client.expect(&[("CLIENT KILL ID 1", ":1")]).await;
    assert_eq!(worker.receive().await, None);
    client.expect(&[("RPUSH jobs a", ":1"), ("LLEN jobs", ":1")]).await;
    node.stop().await;
}

/// Waits until the reply to `command` starts with `expected`.
async fn await_reply(client: &mut RedisClient, command: &str, expected: &str) {
    eventually(command, async || {
        let reply = client.call(command).await.unwrap();
        if reply.starts_with(expected) { Ok(()) } else { Err(reply) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_failover_replaces_primary_from_any_node_while_quorum_lasts() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.launch().await;
    cluster.promote(0).await;
    cluster.converged().await;
    // The command goes to the primary, to a replica, and to a survivor of the primary.
    for (distance, kills_primary) in [(0, false), (1, false), (1, true)] {
        let old = cluster.primary().await;
        cluster.converged().await;
        let node = (old + distance) % 3;
        let mut sentinel = RedisClient::of_node(&cluster, node).await;
        await_reply(&mut sentinel, "SENTINEL CKQUORUM main", "+OK 3 usable Sentinels. Quorum")
            .await;
        if kills_primary {
            cluster.kill(old).await;
        }
        // A failover can fail on a busy machine, and the previous one may still be in progress.
        eventually("another member is the primary", async || {
            for other in (0..3).filter(|other| *other != old) {
                if cluster.status(other).await["role"] == "primary" {
                    return Ok(());
                }
            }
            Err(sentinel.call("SENTINEL FAILOVER main").await.unwrap())
        })
        .await;
    }

    let running: Vec<_> = (0..3).filter(|node| cluster.nodes[*node].is_some()).collect();
    cluster.kill(running[0]).await;
    let mut sentinel = RedisClient::of_node(&cluster, running[1]).await;
    await_reply(&mut sentinel, "SENTINEL CKQUORUM main", "-NOQUORUM 1 usable Sentinels.").await;
    await_reply(&mut sentinel, "SENTINEL FAILOVER main", "-NOGOODSLAVE").await;
    sentinel
        .expect(&[
            ("SENTINEL FAILOVER other", "-ERR No such master with that name"),
            ("SENTINEL CKQUORUM", "-ERR wrong number of arguments for 'sentinel|ckquorum'"),
        ])
        .await;
}
