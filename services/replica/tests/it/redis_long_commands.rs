//! Scripts and commands that take long: other clients' reads go on, and writes stay atomic.

use testkit::eventually;

use crate::redis_blocking::block;
use crate::redis_client::{RedisClient, RedisNode, prepare_cluster};
use crate::redis_large::{fill, lead};
use crate::redis_operations::info_field;
use crate::support::{http, send_until_ok};

/// Lua code that takes longer than a write may stay in the driver.
const DELAY: &str = "for i = 1, 1500 do redis.call('exists', 'absent') end";

async fn hits(client: &mut RedisClient) -> u64 {
    info_field(client, "keyspace_hits").await.unwrap().parse().unwrap()
}

/// The script reads a key until it reaches its time limit, so the number of hits shows that it runs.
/// The one worker thread must stay free for the other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn linearizable_reads_complete_while_writing_script_runs() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.newer_settings["redis"]["script_timeout_ms"] = 1000.into();
    cluster.launch().await;
    let mut scripted = lead(&cluster, 0).await;
    let mut reader = RedisClient::of_node(&cluster, 0).await;
    reader.expect(&[("SET probe 1", "+OK")]).await;
    let script = "redis.call('set', 'unseen', 1) while true do redis.call('get', 'probe') end";
    eventually("both reads complete during one run of the script", async || {
        let before = hits(&mut reader).await;
        scripted.send_bytes(format!("EVAL \"{script}\" 0\r\n").as_bytes()).await;
        eventually("the script runs", async || hits(&mut reader).await > before).await;
        reader.expect(&[("GET unseen", "$-1")]).await;
        send_until_ok(http().get(cluster.url(0, "/v1/kv/probe?consistency=strong"))).await;
        let after_reads = hits(&mut reader).await;
        let reply = scripted.receive().await.unwrap();
        assert!(reply.contains("time limit"), "{reply}");
        hits(&mut reader).await > after_reads
    })
    .await;
    reader.expect(&[("EXISTS unseen", ":0"), ("INCR probe", ":2")]).await;
}

/// No write reaches the level `all` while a replica is down. The waiter shows that the script has run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_write_runs_without_waiting_for_confirmation_of_earlier_writes() {
    let mut cluster = prepare_cluster(3, "all").await;
    cluster.newer_settings["redis"]["script_timeout_ms"] = 1000.into();
    cluster.launch().await;
    let mut client = lead(&cluster, 0).await;
    let _waiters = block(cluster.nodes[0].as_ref().unwrap(), ["BLPOP jobs 0"]).await;
    cluster.kill(2).await;
    assert_eq!(cluster.put(0, "earlier?ack=quorum", "1").await.status, 200);
    let script = format!("EVAL \"{DELAY} redis.call('rpush', 'jobs', 'a')\" 0");
    eventually("the script ends within its time limit", async || {
        let reply = client.call(&script).await.unwrap();
        assert!(reply.starts_with("-INDETERMINATE"), "{reply}");
        info_field(&mut client, "blocked_clients").await.unwrap() == "0"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_scripts_and_short_writes_lose_no_update() {
    let node = RedisNode::start().await;
    let script = format!(
        "EVAL \"local n = redis.call('incrby', 'n', 0) {DELAY} return redis.call('set', 'n', n + 1)\" 0"
    );
    let repeat = async |command: &str, count: usize| {
        let mut client = node.connect().await;
        let mut applied = 0;
        while applied < count {
            let reply = client.call(command).await.unwrap();
            assert!(!reply.starts_with('-') || reply.contains("time limit"), "{reply}");
            applied += usize::from(!reply.starts_with('-'));
        }
    };
    tokio::join!(
        repeat(&script, 4),
        repeat(&script, 4),
        repeat("INCR n", 40),
        repeat("INCR n", 40)
    );
    node.connect().await.expect(&[("GET n", "$2 88")]).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_transaction_aborts_watchers_but_not_itself_and_wakes_waiters() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let mut watcher = node.connect().await;
    let mut waiter = node.connect().await;
    watcher.expect(&[("WATCH brief", "+OK")]).await;
    waiter.send_bytes(b"BLPOP jobs 0\r\n").await;
    let delay = format!("EVAL \"{DELAY}\" 0");
    let commands =
        ["WATCH brief", "MULTI", "SET brief 1", "DEL brief", &delay, "RPUSH jobs a", "EXEC"];
    let reply = eventually("the transaction ends within its time limit", async || {
        client.pipeline(&commands).await.pop().filter(|reply| !reply.contains("time limit"))
    })
    .await;
    assert_eq!(reply, "*4 +OK :1 $-1 :1");
    assert_eq!(waiter.receive().await.unwrap(), "*2 $4 jobs $1 a");
    assert_eq!(watcher.pipeline(&["MULTI", "PING", "EXEC"]).await[2], "$-1");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipeline_keeps_its_order_around_long_reads_and_writes() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    fill(&mut client, "RPUSH", "list", 0..1200).await;
    let commands =
        ["LPOP list", "LPOS list element-1199", "COPY list copy", "RPOP copy", "LLEN list"];
    let expected = ["$9 element-0", ":1198", ":1", "$12 element-1199", ":1199"];
    assert_eq!(client.pipeline(&commands).await, expected);
    node.stop().await;
}
