//! Process pauses (SIGSTOP), after which a process continues unaware of the time that has passed.

use reqwest::Method;
use reqwest::header::ETAG;
use sim::seeds;
use testkit::Signal;

use crate::member::WAIT_TIMEOUT;
use crate::run::{Run, write};

/// Reads wait in the paused leader's socket while the other members elect a new leader and accept a
/// write. The old leader sees these reads first when it resumes, and must not serve them from its
/// stale state.
#[tokio::test(flavor = "multi_thread")]
async fn paused_leader_serves_no_stale_read_after_resuming() {
    const KEY: &str = "slept";
    for seed in seeds(1) {
        let run = Run::start("pause", seed).await;
        for round in 0..2 {
            let old = run.cluster.leader().await;
            let running = [(old + 1) % 3, (old + 2) % 3];
            let endpoints = run.cluster.endpoints();
            write(&endpoints[old], KEY, &format!("{round}-before")).await;

            run.cluster.members[old].signal(Signal::STOP);
            let new = run.cluster.successor_among(&running, old).await;
            let written = write(&endpoints[new], KEY, &format!("{round}-after")).await;
            let reads = (0..8).map(|_| {
                let get = endpoints[old].request(Method::GET, &format!("/v1/kv/{KEY}"));
                let get = get.timeout(WAIT_TIMEOUT);
                async move { get.send().await }
            });
            let mut responses = tokio::task::JoinSet::new();
            reads.for_each(|read| drop(responses.spawn(read)));
            run.progress(25).await;
            run.cluster.members[old].signal(Signal::CONT);
            while let Some(response) = responses.join_next().await {
                // The read may fail, because the node does not know the new leader yet, or because
                // a timeout has expired during the pause.
                let Ok(response) = response.expect("a client does not panic") else { continue };
                if !response.status().is_server_error() {
                    assert_eq!(response.status(), 200);
                    let etag = response.headers()[ETAG].to_str().unwrap().trim_matches('"');
                    assert!(etag.parse::<u64>().unwrap() >= written, "read {etag} after {written}");
                }
            }
            run.progress(25).await;
        }
        run.finish().await;
    }
}
