//! Blocking Redis commands on one node: their order, their wakeups and the ends of a wait.

use chassis::testing::{Options, Running, token_entry};
use replica::Config;
use serde_json::json;
use telemetry::metrics::Format;
use testkit::eventually;

use crate::redis_client::{RedisClient, RedisNode};
use crate::support::{self, http, send};

/// Returns the value of a series of the node's metrics.
fn metric(node: &Running<Config>, series: &str) -> f64 {
    let text = node.context.metrics.encode(Format::for_accept(""));
    let value = text.lines().find_map(|line| line.strip_prefix(series)).expect("the series exists");
    value.trim().parse().unwrap()
}

pub(crate) async fn wait_for_blocked(node: &Running<Config>, count: usize) {
    eventually(&format!("{count} clients are blocked"), async || {
        let blocked = metric(node, "redis_server_blocked_clients");
        if blocked == count as f64 { Ok(()) } else { Err(format!("{blocked} are blocked")) }
    })
    .await;
}

pub(crate) async fn connect(node: &Running<Config>) -> RedisClient {
    RedisClient::connect(node.context.listeners().addresses("redis.listen")[0]).await
}

/// Sends each pipeline on a new connection, once the previous connection is blocked.
pub(crate) async fn block<const N: usize>(
    node: &Running<Config>,
    pipelines: [&str; N],
) -> [RedisClient; N] {
    // A primary that is still starting makes the commands retry, which changes their order.
    let readiness = format!("{}/readyz", node.url);
    eventually("the node is ready", async || send(http().get(&readiness)).await.status == 200)
        .await;
    wait_for_blocked(node, 0).await;
    let mut workers = Vec::new();
    for pipeline in pipelines {
        let mut worker = connect(node).await;
        worker.send_bytes(format!("{pipeline}\r\n").as_bytes()).await;
        workers.push(worker);
        wait_for_blocked(node, workers.len()).await;
    }
    workers.try_into().ok().expect("each pipeline has a connection")
}

async fn next_replies<const N: usize>(workers: &mut [RedisClient; N]) -> Vec<String> {
    let mut replies = Vec::new();
    for worker in workers {
        replies.push(worker.receive().await.expect("the connection stays open"));
    }
    replies
}

#[tokio::test]
async fn waiters_are_served_in_order_of_arrival_before_later_pops() {
    let node = RedisNode::start().await;
    let mut producer = node.connect().await;
    let commands = ["BLPOP q 0", "BLMPOP 0 2 other q LEFT COUNT 2", "BRPOP q q 0"];
    let mut workers = block(&node.running, commands).await;
    let info = producer.call("INFO clients").await.unwrap();
    assert!(info.split(' ').any(|field| field == "blocked_clients:3"), "{info}");
    let pipeline = ["RPUSH q a", "LPOP q", "RPUSH q b c d e", "LPOP q", "LLEN q"];
    assert_eq!(producer.pipeline(&pipeline).await, [":1", "$-1", ":4", "$1 d", ":0"]);
    let expected = ["*2 $1 q $1 a", "*2 $1 q *2 $1 b $1 c", "*2 $1 q $1 e"];
    assert_eq!(next_replies(&mut workers).await, expected);

    // The later waiter prefers the key that the transaction changes last.
    let mut workers = block(&node.running, ["BLPOP z 0", "BLPOP z a 0"]).await;
    producer.pipeline(&["MULTI", "RPUSH a 1", "RPUSH z 2", "EXEC"]).await;
    assert_eq!(next_replies(&mut workers).await, ["*2 $1 z $1 2", "*2 $1 a $1 1"]);
    node.stop().await;
}

#[tokio::test]
async fn push_that_needs_several_bursts_serves_every_waiter_before_next_pop() {
    let node = RedisNode::start().await;
    let mut workers = block(&node.running, ["BLPOP q 0"; 20]).await;
    // Each pop rewrites the rest of the list, which adds up to several times the size of a burst.
    let jobs: Vec<String> = (10..31).map(|number| number.to_string().repeat(20_000)).collect();
    let mut request = format!("*{}\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n", jobs.len() + 2);
    for job in &jobs {
        request.push_str(&format!("$40000\r\n{job}\r\n"));
    }
    let mut producer = node.connect().await;
    producer.send_bytes(format!("{request}LPOP q\r\n").as_bytes()).await;
    assert_eq!(producer.receive().await.unwrap(), ":21");
    assert!(producer.receive().await.unwrap().ends_with(&jobs[20]));
    for (reply, job) in next_replies(&mut workers).await.iter().zip(&jobs) {
        assert!(reply.ends_with(job));
    }
    node.stop().await;
}

#[tokio::test]
async fn commands_around_blocking_command_run_in_order() {
    let node = RedisNode::start().await;
    let pipeline = "SET before 1\r\nBLPOP q 0\r\nSET after 1\r\nBZPOPMAX z 0\r\nPING";
    let [mut worker] = block(&node.running, [pipeline]).await;
    assert_eq!(worker.receive().await.unwrap(), "+OK");
    let mut producer = node.connect().await;
    producer
        .expect(&[("EXISTS before after", ":1"), ("ZADD z 1 a 2 b", ":2"), ("RPUSH q job", ":1")])
        .await;
    for expected in ["*2 $1 q $3 job", "+OK", "*3 $1 z $1 b $1 2", "+PONG"] {
        assert_eq!(worker.receive().await.unwrap(), expected);
    }
    node.stop().await;
}

#[tokio::test]
async fn timeout_has_null_reply_and_no_duration() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    client.send_bytes(b"BLPOP q 0.01\r\nBLMOVE q p LEFT LEFT 0.0001\r\nQUIT\r\n").await;
    assert_eq!(client.receive_to_end().await, b"*-1\r\n*-1\r\n+OK\r\n");
    let durations = r#"redis_server_request_duration_seconds_count{kind="write"}"#;
    assert_eq!(metric(&node.running, durations), 0.0);
    let mut client = node.connect().await;
    client.expect(&[("RPUSH q job", ":1"), ("BLPOP q 0", "*2 $1 q $3 job")]).await;
    assert_eq!(metric(&node.running, durations), 2.0);
    node.stop().await;
}

#[tokio::test]
async fn transaction_and_script_never_wait() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let replies = client.pipeline(&["MULTI", "BLPOP q 0", "BRPOPLPUSH q p 0", "EXEC"]).await;
    assert_eq!(replies[3], "*2 $-1 $-1");
    client.expect(&[(r#"EVAL "return redis.call('BZPOPMIN', 'z', 0)" 0"#, "$-1")]).await;
    node.stop().await;
}

#[tokio::test]
async fn list_from_any_kind_of_write_wakes_waiter() {
    let node = RedisNode::start().await;
    let mut producer = node.connect().await;
    let pipelines: [&[&str]; 6] = [
        &["RPUSH new job", "COPY new q", "DEL new"],
        &["RPUSH new job", "RENAME new q"],
        &["RPUSH new job", "LMOVE new q LEFT LEFT"],
        &[r#"EVAL "return redis.call('RPUSH', 'q', 'job')" 0"#],
        &["MULTI", "RPUSH q gone", "DEL q", "EXEC", "RPUSH q job"],
        &["SET q text", "DEL q", "ZADD q 1 member", "FLUSHALL", "RPUSH q job"],
    ];
    for pipeline in pipelines {
        let [mut worker] = block(&node.running, ["BLPOP q 0"]).await;
        producer.pipeline(pipeline).await;
        assert_eq!(worker.receive().await.unwrap(), "*2 $1 q $3 job", "{pipeline:?}");
    }

    let [mut worker] = block(&node.running, ["SELECT 1\r\nBLPOP q 0"]).await;
    producer.expect(&[("RPUSH q other-database", ":1")]).await;
    let put = http().put(format!("{}/v1/kv/%FFdb1/q", node.running.url));
    let put = put.header("content-type", "application/vnd.quartet.redis-list");
    assert_eq!(send(put.body("*1\r\n$3\r\njob\r\n")).await.status, 200);
    assert_eq!(worker.receive().await.unwrap(), "+OK");
    assert_eq!(worker.receive().await.unwrap(), "*2 $1 q $3 job");
    node.stop().await;
}

#[tokio::test]
async fn job_passes_through_chain_of_moves_and_skips_move_that_fails() {
    let node = RedisNode::start().await;
    let mut producer = node.connect().await;
    producer.expect(&[("SET text 1", "+OK"), ("BLPOP missing text 0", "-WRONGTYPE")]).await;
    let moves =
        ["BRPOPLPUSH c a 0", "BRPOPLPUSH a text 0", "BLMOVE b c LEFT LEFT 0", "BRPOPLPUSH a b 0"];
    let mut workers = block(&node.running, moves).await;
    let replies = producer.pipeline(&["RPUSH a job", "LRANGE a 0 -1", "EXISTS b c"]).await;
    assert_eq!(replies, [":1", "*1 $3 job", ":0"]);
    let mut replies = next_replies(&mut workers).await;
    assert!(replies.remove(1).starts_with("-WRONGTYPE"));
    assert_eq!(replies, ["$3 job"; 3]);
    node.stop().await;
}

#[tokio::test]
async fn disconnected_waiter_takes_no_job_despite_unread_input() {
    let node = RedisNode::start().await;
    let with_input = format!("BLPOP q 0\r\n{}SET after 1", "BLPOP q 0\r\n".repeat(50_000));
    let [idle, pipelining, mut alive] =
        block(&node.running, ["BLPOP q 0", &with_input, "BLPOP q 0"]).await;
    drop((idle, pipelining));
    wait_for_blocked(&node.running, 1).await;
    let mut producer = node.connect().await;
    producer.expect(&[("RPUSH q a b", ":2"), ("LLEN q", ":1"), ("EXISTS after", ":0")]).await;
    assert_eq!(alive.receive().await.unwrap(), "*2 $1 q $1 a");
    node.stop().await;
}

#[tokio::test]
async fn waiter_or_its_input_beyond_memory_budget_is_disconnected() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options::of::<Config>();
    options.extensions.limits.max_buffered_bytes = 1 << 20;
    let settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    options.extensions = options.extensions.with_service(&settings);
    let started =
        chassis::testing::start_with(support::config(dir.path()), options, replica::start);
    let node = started.await.unwrap();
    // Each of these waiters takes half of the budget. An empty key needs no read of the store.
    let keys = r#" """#.repeat(480);
    let large = format!("BLPOP q{keys} 0");
    let [mut first, mut flooding] = block(&node, [&large, "BLPOP q 0"]).await;

    let mut second = connect(&node).await;
    second.expect(&[(&large, "-OOM")]).await;
    assert_eq!(second.receive().await, None);
    flooding.send_bytes(&b"PING\r\n".repeat(50_000)).await;
    assert!(flooding.receive().await.unwrap().starts_with("-OOM"));

    connect(&node).await.expect(&[("RPUSH q a b", ":2"), ("LLEN q", ":1")]).await;
    assert_eq!(first.receive().await.unwrap(), "*2 $1 q $1 a");
    drop((first, second, flooding));
    node.stop().await;
}

#[tokio::test]
async fn token_limits_waiting_and_unblocking_and_its_revocation_ends_wait() {
    let tokens_file = tempfile::NamedTempFile::new().unwrap();
    let shop = token_entry("shop", "roles = ['read', 'write']\nprefixes = ['shop/']");
    let others = token_entry("other", "roles = ['read', 'write']")
        + &token_entry("writer", "roles = ['write']");
    std::fs::write(&tokens_file, shop + &others).unwrap();
    let path = tokens_file.path().to_str().unwrap().to_owned();
    let node = RedisNode::start_with(|config| config.auth.tokens_file = path).await;
    let [mut worker] = block(&node.running, ["AUTH shop\r\nCLIENT ID\r\nBLPOP shop/q 0"]).await;
    assert_eq!(worker.receive().await.unwrap(), "+OK");
    let unblock = format!("CLIENT UNBLOCK {}", &worker.receive().await.unwrap()[1..]);
    let mut client = node.connect().await;
    client
        .expect(&[
            ("AUTH shop", "+OK"),
            ("BLPOP shop/q other 0", "-NOPERM"),
            ("BRPOPLPUSH shop/q other 0", "-NOPERM"),
            ("AUTH writer", "+OK"),
            ("BLPOP shop/q 0", "-NOPERM"),
            ("AUTH other", "+OK"),
            (&unblock, "-NOPERM"),
        ])
        .await;

    // A reload must not see an empty file, which would revoke all tokens.
    let replacement = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&replacement, others).unwrap();
    replacement.persist(&tokens_file).unwrap();
    assert_eq!(worker.receive().await, None);
    client.expect(&[("RPUSH shop/q job", ":1"), ("LLEN shop/q", ":1")]).await;
    node.stop().await;
}

#[tokio::test]
async fn client_unblock_ends_wait_with_timeout_or_error() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    for (reason, expected) in [("", "$-1"), ("ERROR", "-UNBLOCKED")] {
        let [mut worker] = block(&node.running, ["CLIENT ID\r\nBLPOP q 0"]).await;
        let unblock = format!("CLIENT UNBLOCK {} {reason}", &worker.receive().await.unwrap()[1..]);
        client.expect(&[(&unblock, ":1")]).await;
        assert!(worker.receive().await.unwrap().starts_with(expected));
        client.expect(&[(&unblock, ":0"), ("RPUSH q job", ":1")]).await;
        worker.expect(&[("LPOP q", "$3 job")]).await;
    }
    node.stop().await;
}

#[tokio::test]
async fn waiting_worker_is_listed_as_consumer_of_its_keys() {
    let node = RedisNode::start().await;
    let workers = block(&node.running, ["CLIENT SETNAME mailer\r\nBRPOP high low 0"]).await;
    let url = format!("{}/v1/node/consumers?protocol=redis", node.running.url);
    let consumers = eventually("both keys are listed", async || {
        let list = send(http().get(&url)).await.json();
        list["consumers"].as_array().cloned().filter(|consumers| consumers.len() == 2)
    })
    .await;
    for (consumer, key) in consumers.iter().zip(["high", "low"]) {
        assert_eq!(consumer["resource"], json!({ "kind": "key", "name": key }));
        assert_eq!(consumer["name"], "mailer");
    }
    drop(workers);
    node.stop().await;
}
