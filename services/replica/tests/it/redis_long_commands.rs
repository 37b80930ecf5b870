//! Scripts and commands that take long: other clients' reads go on, and writes stay atomic.

use chassis::testing::token_entry;
use replica::Failover;
use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_blocking::block;
use crate::redis_client::{RedisClient, RedisNode, prepare_cluster};
use crate::redis_large::{fill, lead};
use crate::redis_operations::info_field;
use crate::support::{http, send, send_until_ok};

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

/// Sends an endless script with `command`, and waits until it runs outside the driver. Only there can
/// it allocate its string, and so reach the reads of the key `probe`.
async fn start_endless(command: &str, client: &mut RedisClient, observer: &mut RedisClient) {
    observer.expect(&[("SET probe 1", "+OK")]).await;
    let before = hits(observer).await;
    let script = "string.rep('x', 6e6) redis.pcall('set', 'unseen', 1) \
        while true do redis.call('get', 'probe') end";
    client.send_bytes(format!("{command} \"{script}\" 0\r\n").as_bytes()).await;
    eventually("the script runs", async || hits(observer).await > before).await;
}

async fn assert_next_reply(client: &mut RedisClient, part: &str) {
    let reply = client.receive().await.unwrap();
    assert!(reply.contains(part), "{reply}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_log_has_commands_without_keys_but_no_secret() {
    let node = RedisNode::start_with(|_| ()).await;
    let mut client = node.connect().await;
    client.expect(&[("CONFIG SET slowlog-log-slower-than 0", "+OK")]).await;
    client.expect(&[("SLOWLOG RESET", "+OK"), ("PING", "+PONG")]).await;
    for request in ["AUTH secret", "HELLO 2 AUTH default secret", "CONFIG SET requirepass secret"] {
        client.call(request).await.unwrap();
    }
    let log = client.call("SLOWLOG GET -1").await.unwrap();
    assert!(log.starts_with("*2 ") && log.contains("PING") && log.contains("RESET"), "{log}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn script_kill_and_slow_log_reach_only_own_token_unless_admin() {
    let tokens_file = tempfile::NamedTempFile::new().unwrap();
    let tokens = token_entry("app", "roles = ['read', 'write']")
        + &token_entry("other", "roles = ['read', 'write']")
        + &token_entry("root", "roles = ['read', 'write', 'admin']");
    std::fs::write(&tokens_file, tokens).unwrap();
    let path = tokens_file.path().to_str().unwrap().to_owned();
    let node = RedisNode::start_with(|config| config.auth.tokens_file = path).await;
    let mut app = node.connect().await;
    let mut client = node.connect().await;
    let log_all = "CONFIG SET slowlog-log-slower-than 0";
    client.expect(&[("AUTH root", "+OK"), (log_all, "+OK")]).await;
    app.expect(&[("AUTH app", "+OK"), (log_all, "-NOPERM"), ("SLOWLOG LEN", ":0")]).await;
    for (command, login) in [("EVAL", "AUTH root"), ("EVAL_RO", "AUTH app")] {
        client.expect(&[("AUTH other", "+OK"), ("SCRIPT KILL", "-NOTBUSY")]).await;
        start_endless(command, &mut app, &mut client).await;
        client.expect(&[("SCRIPT KILL", "-NOPERM"), (login, "+OK"), ("SCRIPT KILL", "+OK")]).await;
        assert_next_reply(&mut app, "-ERR Script killed by user").await;
    }
    client.expect(&[("AUTH other", "+OK"), ("EXISTS unseen", ":0")]).await;
    assert!(!client.call("SLOWLOG GET -1").await.unwrap().contains("EVAL"));
    // The two scripts remain, with `CONFIG SET`, the first `SLOWLOG LEN` and the reset itself.
    client.expect(&[("SLOWLOG RESET", "+OK"), ("AUTH root", "+OK"), ("SLOWLOG LEN", ":5")]).await;
    let newest = app.call("SLOWLOG GET 1").await.unwrap();
    assert!(newest.starts_with("*1 *6 :") && newest.contains("*3 $7 EVAL_RO"), "{newest}");
    app.expect(&[("SLOWLOG GET -2", "-ERR count")]).await;
    assert!(info_field(&mut client, "used_memory_peak_perc").await.unwrap().ends_with('%'));
    node.stop().await;
}

/// The script outlasts `replication.wait_timeout_ms`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_behind_long_script_succeed_after_its_time_limit() {
    let mut cluster = Cluster::prepare(3, |config| {
        config.replication.failover = Failover::Manual;
        config.replication.wait_timeout_ms = 3000;
    })
    .await;
    cluster.newer_settings =
        json!({ "redis": { "listen": ["127.0.0.1:0"], "command_timeout_ms": 4500 } });
    cluster.launch().await;
    let mut scripted = lead(&cluster, 0).await;
    let mut writer = RedisClient::of_node(&cluster, 0).await;
    let mut long_writer = RedisClient::of_node(&cluster, 0).await;
    start_endless("EVAL", &mut scripted, &mut writer).await;
    writer.send_bytes(b"INCR a\r\n").await;
    let script = format!("EVAL \"{DELAY} return redis.call('incr', 'b')\" 0\r\n");
    long_writer.send_bytes(script.as_bytes()).await;
    assert_eq!(cluster.put(0, "c", "1").await.status, 200);
    assert_eq!(send(http().get(cluster.url(0, "/readyz"))).await.status, 200);
    assert_next_reply(&mut scripted, "redis.command_timeout_ms").await;
    assert_next_reply(&mut writer, ":1").await;
    assert_next_reply(&mut long_writer, ":1").await;
    writer.expect(&[("EXISTS unseen", ":0")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_cancels_long_script() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.launch().await;
    let mut scripted = lead(&cluster, 0).await;
    let mut observer = RedisClient::of_node(&cluster, 0).await;
    start_endless("EVAL", &mut scripted, &mut observer).await;
    let mut successor = lead(&cluster, 1).await;
    assert_next_reply(&mut scripted, "-READONLY").await;
    successor.expect(&[("INCR unseen", ":1")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_cancels_long_script() {
    for command in ["EVAL", "EVAL_RO"] {
        let node = RedisNode::start().await;
        let mut scripted = node.connect().await;
        let mut observer = node.connect().await;
        start_endless(command, &mut scripted, &mut observer).await;
        tokio::join!(node.stop(), assert_next_reply(&mut scripted, "-TRYAGAIN"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ttl_stands_still_for_readers_during_long_script() {
    let node = RedisNode::start().await;
    let mut scripted = node.connect().await;
    let mut reader = node.connect().await;
    reader.expect(&[("SET lock 1 EX 1000", "+OK")]).await;
    start_endless("EVAL", &mut scripted, &mut reader).await;
    let ttl = reader.call("PTTL lock").await.unwrap();
    let before = hits(&mut reader).await;
    eventually("the script goes on", async || hits(&mut reader).await > before + 5000).await;
    reader.expect(&[("PTTL lock", ttl.as_str()), ("SCRIPT KILL", "+OK")]).await;
    eventually("the TTL decreases", async || reader.call("PTTL lock").await.unwrap() != ttl).await;
    node.stop().await;
}

/// Removes the files below `path` from the page cache. The engine may delete some meanwhile.
#[cfg(target_os = "linux")]
fn drop_cached_files(path: &std::path::Path) {
    if let Ok(entries) = std::fs::read_dir(path) {
        for entry in entries.flatten() {
            drop_cached_files(&entry.path());
        }
    } else if let Ok(file) = std::fs::File::open(path) {
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_write_on_uncached_files_takes_effect_once() {
    let (mut cluster, mut client) = crate::redis_large::start_group(1).await;
    for key in ["b", "cold", "d"] {
        client.expect(&[(format!("SETRANGE {key} 99999 x").as_str(), ":100000")]).await;
    }
    drop(client);
    cluster.nodes[0].take().unwrap().stop().await;
    cluster.run(0).await;
    let mut client = lead(&cluster, 0).await;
    client.expect(&[("EXISTS absent", ":0"), ("SET runs 0", "+OK")]).await;
    drop_cached_files(&cluster.dir(0).join("state"));
    let script = format!(
        "EVAL \"redis.call('incr', 'runs') {DELAY} return redis.call('append', 'cold', 'y')\" 0"
    );
    client.expect(&[(script.as_str(), ":100001"), ("INCR runs", ":2")]).await;
}
