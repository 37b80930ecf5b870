//! Scripts that do not write, which run on every node and outside the driver.

use chassis::testing::token_entry;

use crate::cluster_fixture::Cluster;
use crate::redis_client::{RedisClient, RedisNode, prepare_cluster};

const READ: &str = r#""return redis.call('GET', 'a')""#;
const NO_WRITES: &str = r##""#!lua flags=no-writes\nreturn redis.call('GET', 'a')""##;

/// Starts a group whose primary is node 0. All nodes have the key `a`.
async fn start() -> Cluster {
    let mut cluster = prepare_cluster(3, "all").await;
    cluster.newer_settings["redis"]["script_timeout_ms"] = 1000.into();
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "a?ack=all", "1").await.status, 200);
    cluster.converged().await;
    cluster
}

async fn load(client: &mut RedisClient, script: &str) -> String {
    let reply = client.call(&format!("SCRIPT LOAD {script}")).await.unwrap();
    reply.strip_prefix("$40 ").expect("the reply is a hash").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn script_that_only_reads_runs_on_every_node() {
    let cluster = start().await;
    for node in 0..3 {
        let mut client = RedisClient::of_node(&cluster, node).await;
        let plain = load(&mut client, READ).await;
        let flagged = load(&mut client, NO_WRITES).await;
        for command in [
            format!("EVAL {READ} 0"),
            format!("EVAL_RO {READ} 0"),
            format!("EVAL {NO_WRITES} 0"),
            format!("EVALSHA {plain} 0"),
            format!("EVALSHA_RO {plain} 0"),
            format!("EVALSHA {flagged} 0"),
        ] {
            let replies = client.pipeline(&["GET a", &command, "MULTI", &command, "EXEC"]).await;
            assert_eq!(replies, ["$1 1", "$1 1", "+OK", "+QUEUED", "*1 $1 1"], "{command}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_ends_script_at_its_first_write() {
    let cluster = start().await;
    let mut client = RedisClient::of_node(&cluster, 1).await;
    client
        .expect(&[
            (r#"EVAL "pcall(redis.pcall, 'INCR', 'a') return 1" 0"#, "-READONLY"),
            (r##"EVAL "#!lua\nreturn 1" 0"##, "-READONLY"),
            (r#"EVAL_RO "return redis.call('INCR', 'a')" 0"#, "-ERR Write commands"),
            ("GET a", "$1 1"),
        ])
        .await;
}

#[tokio::test]
async fn read_only_scripts_keep_their_order_among_writes_of_pipeline() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let read = format!("EVAL_RO {READ} 0");
    let flagged = format!("EVALSHA {} 0", load(&mut client, NO_WRITES).await);
    let write = r#"EVAL "return redis.call('INCR', 'a')" 0"#;
    let commands =
        [&*read, "INCR a", &read, &flagged, write, &flagged, "MULTI", write, &read, "EXEC"];
    let expected =
        ["$-1", ":1", "$1 1", "$1 1", ":2", "$1 2", "+OK", "+QUEUED", "+QUEUED", "*2 :3 $1 3"];
    assert_eq!(client.pipeline(&commands).await, expected);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_script_sees_one_state_while_keys_change() {
    let node = RedisNode::start().await;
    let mut writer = node.connect().await;
    let mut reader = node.connect().await;
    writer.expect(&[("SET left 1", "+OK")]).await;
    let renames = async {
        for _ in 0..50 {
            writer.expect(&[("RENAME left right", "+OK"), ("RENAME right left", "+OK")]).await;
        }
    };
    let script = "for i = 1, 20 do \
        if redis.call('EXISTS', redis.call('KEYS', '*')[1]) ~= 1 then return 0 end end return 1";
    let command = format!(r#"EVAL_RO "{script}" 0"#);
    let reads = async {
        for _ in 0..20 {
            reader.expect(&[(&command, ":1")]).await;
        }
    };
    tokio::join!(renames, reads);
    node.stop().await;
}

#[tokio::test]
async fn role_read_allows_only_scripts_that_cannot_delay_writes() {
    let tokens_file = tempfile::NamedTempFile::new().unwrap();
    let token = token_entry("reader", "roles = ['read']\nprefixes = ['a']");
    std::fs::write(&tokens_file, token).unwrap();
    let path = tokens_file.path().to_str().unwrap().to_owned();
    let node = RedisNode::start_with(|config| config.auth.tokens_file = path).await;
    let mut client = node.connect().await;
    client.expect(&[("AUTH reader", "+OK")]).await;
    let flagged = load(&mut client, NO_WRITES).await;
    let read = format!("EVAL_RO {READ} 0");
    let checks = "local check = redis.acl_check_cmd \
        return {check('GET', 'a'), check('MGET', 'a', 'b'), check('DEL', 'a')}";
    client
        .expect(&[
            (&read, "$-1"),
            (&format!("EVALSHA {flagged} 0"), "$-1"),
            (&format!(r#"EVAL_RO "{checks}" 0"#), "*3 :1 $-1 $-1"),
            (r#"EVAL_RO "return redis.call('GET', 'b')" 0"#, "-NOPERM"),
            (&format!("EVAL {READ} 0"), "-NOPERM"),
            ("SCRIPT FLUSH", "-NOPERM"),
            ("WATCH a", "+OK"),
            ("MULTI", "+OK"),
            (&read, "+QUEUED"),
            ("EXEC", "-NOPERM"),
        ])
        .await;
    node.stop().await;
}

#[tokio::test]
async fn role_observe_reads_keys_and_runs_no_script() {
    let tokens_file = tempfile::NamedTempFile::new().unwrap();
    let tokens = token_entry("screen", "roles = ['observe']")
        + &token_entry("app", "roles = ['observe', 'write']");
    std::fs::write(&tokens_file, tokens).unwrap();
    let path = tokens_file.path().to_str().unwrap().to_owned();
    let node = RedisNode::start_with(|config| config.auth.tokens_file = path).await;
    let mut client = node.connect().await;
    client.expect(&[("AUTH app", "+OK")]).await;
    let flagged = load(&mut client, NO_WRITES).await;
    client
        .expect(&[
            ("AUTH screen", "+OK"),
            ("GET a", "$-1"),
            ("SET a 1", "-NOPERM"),
            ("XREADGROUP GROUP g c STREAMS s >", "-NOPERM"),
            (&format!("EVAL_RO {READ} 0"), "-NOPERM"),
            (&format!("EVALSHA {flagged} 0"), "-NOPERM"),
            (&format!("SCRIPT LOAD {READ}"), "-NOPERM"),
        ])
        .await;
    node.stop().await;
}
