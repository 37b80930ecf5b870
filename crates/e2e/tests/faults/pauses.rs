//! Process pauses (SIGSTOP), after which a process continues unaware of the time that has passed.

use reqwest::Method;
use sim::seeds;
use testkit::{Signal, eventually};

use crate::run::Run;

/// Reads wait in the paused leader's socket while the other members elect a new leader and accept a
/// write. The old leader sees these reads first when it resumes, and must not serve them from its
/// stale state.
#[tokio::test(flavor = "multi_thread")]
async fn paused_leader_serves_no_stale_read_after_resuming() {
    const KEY: &str = "/v1/kv/slept";
    for seed in seeds(1) {
        let run = Run::start("pause", seed).await;
        for round in 0..2 {
            let old = run.cluster.leader().await;
            let running = [(old + 1) % 3, (old + 2) % 3];
            let endpoints = run.cluster.endpoints();
            let put = |endpoint: usize, value: String| {
                endpoints[endpoint].request(Method::PUT, KEY).body(value)
            };
            let write = async |endpoint: usize, value: &str| {
                eventually("a write is accepted", || async {
                    let response = put(endpoint, value.to_owned()).send().await;
                    response.is_ok_and(|response| response.status().is_success())
                })
                .await;
            };
            write(old, &format!("{round}-before")).await;

            run.cluster.members[old].signal(Signal::STOP);
            let new = run.cluster.successor_among(&running, old).await;
            let after = format!("{round}-after");
            write(new, &after).await;
            let reads = (0..8).map(|_| {
                let get =
                    endpoints[old].request(Method::GET, KEY).timeout(crate::member::WAIT_TIMEOUT);
                async move { get.send().await }
            });
            let mut responses = tokio::task::JoinSet::new();
            reads.for_each(|read| drop(responses.spawn(read)));
            run.progress(25).await;
            run.cluster.members[old].signal(Signal::CONT);
            while let Some(response) = responses.join_next().await {
                let response = response.expect("a client does not panic").expect("a response");
                // A 503 means that the node does not know the new leader yet.
                if response.status() != 503 {
                    assert_eq!(response.text().await.unwrap(), after);
                }
            }
            run.progress(25).await;
        }
        run.finish().await;
    }
}
