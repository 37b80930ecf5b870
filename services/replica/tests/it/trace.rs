//! Spans of replicated writes.

use replica::Failover;
use reqwest::RequestBuilder;
use serde_json::json;
use telemetry::testing::{RecordedSpan, record};
use telemetry::trace::TraceContext;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::slots;
use crate::support::{http, send};

/// Sends a request in a new trace, and returns its status and spans. No span may contain user data.
async fn traced(request: RequestBuilder) -> (u16, Vec<RecordedSpan>) {
    let caller = TraceContext { sampled: true, ..TraceContext::random() };
    let status = send(request.header("traceparent", caller.text())).await.status.as_u16();
    let spans = record().trace(caller.trace_id);
    assert!(!format!("{spans:?}").contains("sentinel"), "{spans:?}");
    (status, spans)
}

/// Each follower's name, whether it confirmed the write, and whether its span failed.
fn followers(spans: &[RecordedSpan]) -> Vec<(&str, bool, bool)> {
    let spans = spans.iter().filter(|span| span.name == "replicate");
    let mut followers: Vec<_> = spans
        .map(|span| {
            let confirmed = span.attributes["quartet.replication.confirmed"] == "true";
            (&*span.attributes["quartet.follower"], confirmed, span.failed)
        })
        .collect();
    followers.sort_unstable();
    followers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_shows_each_follower_and_fails_only_missing_ones() {
    let _recorder = record();
    let mut cluster = Cluster::start(3, |_| ()).await;
    let members = cluster.members();
    let second = &*members[1].name;
    let third = &*members[2].name;
    let put = |url: String| http().put(url).body("sentinel");
    let all = |cluster: &Cluster, node| put(cluster.url(node, "/v1/kv/sentinel?ack=all"));
    eventually("all followers stream", async || traced(all(&cluster, 0)).await.0 == 200).await;

    let batch = json!({ "operations": [{ "op": "put", "key": "sentinel", "value": "sentinel" }] });
    let batch = http().post(cluster.url(0, "/v1/batch?ack=all")).json(&batch);
    for request in [all(&cluster, 0), all(&cluster, 1), batch] {
        let (status, spans) = traced(request).await;
        assert_eq!(status, 200);
        assert_eq!(followers(&spans), [(second, true, false), (third, true, false)]);
    }
    let (status, spans) = traced(all(&cluster, 0).header("if-none-match", "*")).await;
    assert_eq!(status, 412);
    assert!(spans.iter().all(|span| !span.failed), "{spans:?}");

    cluster.kill(2).await;
    let (_, spans) = traced(put(cluster.url(0, "/v1/kv/sentinel?ack=quorum"))).await;
    assert_eq!(followers(&spans), [(second, true, false), (third, false, false)]);
    // The running follower may miss a short deadline too.
    let spans = eventually("only the stopped follower misses the deadline", async || {
        let (status, spans) = traced(all(&cluster, 0).header("x-deadline-ms", "700")).await;
        assert_eq!(status, 504);
        followers(&spans).contains(&(second, true, false)).then_some(spans)
    })
    .await;
    assert_eq!(followers(&spans), [(second, true, false), (third, false, true)]);
    let write = spans.iter().find(|span| span.attributes.contains_key("quartet.ack")).unwrap();
    assert_eq!(write.attributes["quartet.replication.missing"], third);
    assert_eq!(write.attributes["quartet.problem.code"], "indeterminate");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn healthy_sharded_store_forwards_without_failed_spans() {
    let _recorder = record();
    let [_a, mut b] = slots::start(2, Failover::Static).await;
    // The restart empties the cache of primaries.
    b.kill(1).await;
    b.run(1).await;
    b.ready(1).await;
    let url = |path: &str| b.url(1, path);
    for request in [
        http().get(url("/v1/kv?consistency=strong")),
        http().post(url("/v1/increment/sentinel")),
        http().delete(url("/v1/ttl/sentinel")),
        http().post(url("/v1/batch/get")).json(&json!({ "keys": ["sentinel"] })),
        http().delete(url("/v1/kv/sentinel?prefix=true")),
        http().get(url("/v1/changes?group=a")),
        http().get(url("/v1/replication/verify?group=a")),
    ] {
        let caller = TraceContext { sampled: true, ..TraceContext::random() };
        // The change feed has no end, so only the headers are read.
        let response = request.header("traceparent", caller.text()).send().await.unwrap();
        assert_eq!(response.status(), 200, "{response:?}");
        let spans = record().trace(caller.trace_id);
        assert!(!spans.is_empty() && spans.iter().all(|span| !span.failed), "{spans:#?}");
    }
}
