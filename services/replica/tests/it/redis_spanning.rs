//! Writes that span log entries.

use chassis::testing::Options;
use replica::Config;
use storage::data_dir::Manifest;
use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_large::{lead, prepare_group, start_group};
use crate::streams::events;
use crate::support::{http, send};

/// Writes 18 MB, which is more than the WAL's queue holds. Its first and last keys are small.
pub(crate) const WRITE: &str = "EVAL \"local value = string.rep(string.rep('x', 1000), 3000) \
     for i = 1, 6 do redis.call('set', 'big' .. i, value) end \
     redis.call('mset', 'a', 1, 'c', 1) return 1\" 0";
pub(crate) const PRESENT: (&str, &str) = ("EXISTS a big1 big6 c", ":4");
pub(crate) const ABSENT: (&str, &str) = ("EXISTS a big1 big6 c", ":0");
const LATER_WRITE: (&str, &str) = ("SET later 1", "+OK");

async fn durable_index(cluster: &Cluster, node: usize) -> u64 {
    cluster.status(node).await["durable_index"].as_u64().unwrap()
}

/// Returns a group in which only the primary, node 0, runs. The log of node 1 ends inside [`WRITE`],
/// and that of node 2 before it.
async fn interrupted_write() -> Cluster {
    let mut cluster = prepare_group(3).await;
    cluster.dedicate_link(1, 0, Link::Open).await;
    cluster.launch().await;
    let mut client = lead(&cluster, 0).await;
    assert_eq!(cluster.put(0, "earlier?ack=all", "1").await.status, 200);
    cluster.kill(2).await;
    let before = durable_index(&cluster, 0).await;
    cluster.set_dedicated_links(1, Link::Throttled(2048));
    client.send_bytes(format!("{WRITE}\r\n").as_bytes()).await;
    eventually("the replica has some parts", async || {
        durable_index(&cluster, 1).await > before + 2
    })
    .await;
    cluster.set_dedicated_links(1, Link::Cut);
    assert_eq!(cluster.get(1, "a?consistency=eventual").await.status, 404);
    cluster.kill(1).await;
    cluster.set_dedicated_links(1, Link::Open);
    eventually("the primary has all parts", async || {
        durable_index(&cluster, 0).await >= before + 18
    })
    .await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_reaches_all_nodes_and_their_feeds_and_survives_restart() {
    let (mut cluster, mut client) = start_group(3).await;
    client.expect(&[(WRITE, ":1"), PRESENT, LATER_WRITE]).await;
    cluster.converged().await;
    let first = events(&cluster.url(0, "/v1/changes?prefix=a&from=0:0"), None, 1).await;
    let (position, _) = &first[0];
    let (epoch, last) = position.split_once(':').unwrap();
    let inside = format!("{epoch}:{}", last.parse::<u64>().unwrap() - 1);
    assert_eq!(events(&cluster.url(1, "/v1/changes?prefix=a"), Some(&inside), 1).await, first);
    let parts = events(&cluster.url(2, "/v1/changes?from=0:0"), None, 2).await;
    let [(_, start), (id, end)] = parts.first_chunk::<2>().unwrap();
    assert_eq!(start["more"], true);
    assert_eq!(end["changes"].as_array().unwrap().last().unwrap()["key"], "c");
    assert_eq!(id, position);
    for node in 0..3 {
        cluster.kill(node).await;
    }
    for node in 0..3 {
        cluster.run(node).await;
    }
    lead(&cluster, 1).await.expect(&[PRESENT, LATER_WRITE]).await;
    for node in 0..3 {
        let manifest = Manifest::load(&cluster.dir(node)).unwrap().unwrap();
        assert!(manifest.requires_release_0_4());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_feeds_receive_consecutive_writes() {
    let (cluster, mut client) = start_group(1).await;
    client.expect(&[(WRITE, ":1"), ("DEL a", ":1"), (WRITE, ":1")]).await;
    let url = cluster.url(0, "/v1/changes?prefix=a&from=0:0");
    for feed in futures_util::future::join_all((0..4).map(|_| events(&url, None, 3))).await {
        let kinds: Vec<_> =
            feed.iter().map(|(_, event)| event["changes"][0]["op"].clone()).collect();
        assert_eq!(kinds, ["put", "delete", "put"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_small_backlog_limit_completes_write_after_restart_inside_it() {
    let mut cluster = interrupted_write().await;
    cluster.run_with(1, |config| config.store.max_tail_bytes = 8 << 20).await.unwrap();
    cluster.converged().await;
    RedisClient::of_node(&cluster, 0).await.expect(&[PRESENT, LATER_WRITE]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_between_entries_leaves_nothing_of_write() {
    let mut cluster = interrupted_write().await;
    cluster.kill(0).await;
    cluster.run(1).await;
    cluster.run(2).await;
    let mut client = lead(&cluster, 1).await;
    client.expect(&[ABSENT, LATER_WRITE]).await;
    cluster.run(0).await;
    cluster.converged().await;
    let feed = events(&cluster.url(0, "/v1/changes?from=0:0"), None, 2).await;
    let keys: Vec<_> = feed.iter().map(|(_, event)| event["changes"][0]["key"].clone()).collect();
    assert_eq!(keys, ["earlier", "later"]);
    let discarded = send(http().get(cluster.url(0, "/v1/replication/discarded"))).await.json();
    assert_eq!(discarded["items"][0]["changes"].as_array().unwrap().len(), 8);
    client.expect(&[(WRITE, ":1"), PRESENT]).await;
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_cluster_has_nothing_of_write_inside_which_its_log_ends() {
    let mut cluster = interrupted_write().await;
    cluster.kill(0).await;
    cluster.run_forced(1).await.unwrap();
    cluster.ready(1).await;
    assert_eq!(cluster.get(1, "a").await.status, 404);
    assert_eq!(cluster.get(1, "earlier").await.status, 200);
    assert_eq!(cluster.put(1, "later", "1").await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn script_moves_more_jobs_than_fit_into_reply_or_default_heap() {
    let (_cluster, mut client) = start_group(1).await;
    let schedule = "EVAL \"local job = string.rep(string.rep('x', 1000), 1000) \
         for i = 1, 35 do redis.call('zadd', 'later', i, i .. job) end return 1\" 0";
    let migrate = "EVAL \"local copies = {} \
         for i, job in ipairs(redis.call('zrange', 'later', 0, 99, 'byscore')) do \
         copies[i] = job .. i redis.call('rpush', 'queue', job) end \
         return redis.call('zremrangebyscore', 'later', 0, 99)\" 0";
    client.expect(&[(schedule, ":1"), (migrate, ":35"), ("LLEN queue", ":35")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_beyond_memory_budget_changes_nothing() {
    let mut cluster = prepare_group(1).await;
    let mut options = Options::of::<Config>();
    options.extensions.limits.max_buffered_bytes = 16 << 20;
    options.extensions = options.extensions.with_service(&cluster.newer_settings);
    cluster.start_node(0, cluster.config(0), options).await.unwrap();
    cluster.ready(0).await;
    let error = "-ERR the changes would exceed 16777216 bytes; nothing was changed (see limits.";
    lead(&cluster, 0).await.expect(&[(WRITE, error), ABSENT, LATER_WRITE]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feed_that_resumes_inside_partly_compacted_write_gets_410() {
    let mut cluster = prepare_group(1).await;
    cluster.run_with(0, |config| config.store.log_retention_bytes = 4 << 20).await.unwrap();
    cluster.ready(0).await;
    lead(&cluster, 0).await.expect(&[(WRITE, ":1")]).await;
    eventually("the first parts are compacted", async || {
        cluster.status(0).await["first_index"].as_u64().unwrap() > 8
    })
    .await;
    let status = cluster.status(0).await;
    let path = format!("/v1/changes?from={}:{}", status["epoch"], status["first_index"]);
    assert_eq!(send(http().get(cluster.url(0, &path))).await.status, 410);
}
