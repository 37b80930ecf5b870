//! `TIME` in write batches and across a failover.

use std::collections::BTreeSet;

use crate::redis_client::{RedisClient, prepare_cluster};

const SCRIPT: &str = r#"EVAL "return redis.call('TIME')" 0"#;

/// Sends one pipeline, and returns its results of `TIME` in microseconds.
async fn times(client: &mut RedisClient) -> Vec<u64> {
    let replies = client.pipeline(&[SCRIPT, "TIME"].repeat(50)).await;
    assert_eq!(replies.len(), 100);
    let parse = |reply: &String| {
        let words: Vec<_> = reply.split(' ').collect();
        let ["*2", _, seconds, _, microseconds] = words[..] else { panic!("{reply}") };
        seconds.parse::<u64>().unwrap() * 1_000_000 + microseconds.parse::<u64>().unwrap()
    };
    replies.iter().map(parse).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_never_repeats_among_concurrent_pipelines() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.launch().await;
    cluster.promote(0).await;
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(RedisClient::of_node(&cluster, 0).await);
    }
    let all = futures_util::future::join_all(clients.iter_mut().map(times)).await;
    assert!(all.iter().all(|times| times.is_sorted()), "{all:?}");
    assert_eq!(BTreeSet::from_iter(all.concat()).len(), 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_increases_across_failover_to_node_whose_clock_is_behind() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.clocks[1].shift(-800);
    cluster.launch().await;
    let mut all = Vec::new();
    for node in [0, 1, 2, 0, 1] {
        cluster.promote(node).await;
        all.extend(times(&mut RedisClient::of_node(&cluster, node).await).await);
        cluster.converged().await;
    }
    let step_back = all.windows(2).find(|pair| pair[0] >= pair[1]);
    assert_eq!(step_back, None);
}
