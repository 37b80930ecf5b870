//! Groups that are unavailable, and brokers that restart, while the archiver runs.

use archive::lag::Omissions;
use archive::{BASE_ROUTE, BaseRequest};
use broker::Config;
use reqwest::Method;
use serde_json::{Value, json};

use super::gaps::purge_and_compact;
use super::{Archive, Endpoint, restore_into, separate_in_time};
use crate::backup::{SNAPSHOT, payloads, restore_with};
use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{Broker, read};

async fn start_archive(endpoint: &impl Endpoint, omissions: Omissions) -> Archive {
    let mut archive = Archive { accepts_lag: true, omissions, ..Archive::default() };
    archive.take_base(endpoint).await;
    archive
}

/// Polls until the archive has every write so far, except in one lagging group.
async fn catch_up_with_lag(archive: &mut Archive, endpoint: &impl Endpoint) {
    let now_ms = separate_in_time().await;
    eventually("only one group lags", async || {
        archive.poll(endpoint).await.unwrap();
        let lag = archive.checkpoint().lag.as_ref();
        lag.is_some_and(|lag| lag.newest_ms >= now_ms && lag.count == 1)
    })
    .await;
}

/// Returns the restored broker and the output of the restore. Checks that only a restore without a
/// warning succeeds by default.
async fn restore(archive: &Archive, until_ms: Option<u64>) -> (Broker, String) {
    let dir = tempfile::tempdir().unwrap();
    let option = until_ms.map(|until_ms| format!("--until-ms={until_ms}"));
    let report = match restore_into(&archive.stream(), option.as_deref(), dir.path()) {
        Ok(report) => {
            assert!(!report.contains("warning"), "{report}");
            report
        }
        Err(error) => {
            assert!(error.contains("pass --allow-incomplete"), "{error}");
            assert_eq!(dir.path().read_dir().unwrap().count(), 0);
            let mut options = vec!["--archive-stream", "--allow-incomplete"];
            options.extend(option.as_deref());
            let report = restore_with(&archive.stream(), dir.path(), &options).unwrap();
            assert!(report.contains("warning"), "{report}");
            report
        }
    };
    (Broker::start_in(dir, Config::default()).await, report)
}

async fn peek(broker: &Broker, queue: &str) -> Value {
    broker.get(&format!("/v1/queues/{queue}/peek")).await
}

/// Creates the queues `shared` and `single`, and returns the only broker that has the second.
async fn create_queues(cluster: &Cluster) -> usize {
    cluster.put(0, "/v1/queues/shared", json!({})).await;
    cluster.put(0, "/v1/queues/single", json!({ "replicas": 1 })).await;
    cluster.send_retrying(0, "/v1/queues/single/messages", "early").await;
    cluster.leader_of(0, "single").await
}

#[test]
fn unavailable_queue_is_named_and_others_reach_newest_point() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let down = create_queues(&cluster).await;
        let up = (down + 1) % 3;
        let mut archive = start_archive(&(&cluster, up), Omissions::None).await;
        cluster.nodes[down].kill().await;
        cluster.send_retrying(up, "/v1/queues/shared/messages", "first").await;
        let between_ms = separate_in_time().await;
        cluster.send_retrying(up, "/v1/queues/shared/messages", "second").await;
        catch_up_with_lag(&mut archive, &(&cluster, up)).await;
        let during = archive.clone();
        cluster.nodes[down].start().await;
        archive.catch_up(&(&cluster, up)).await;
        cluster.stop().await;

        for (archive, until_ms, count, is_named) in [
            (&during, None, 2, true),
            (&during, Some(between_ms), 1, true),
            (&archive, Some(between_ms), 1, false),
        ] {
            let (restored, report) = restore(archive, until_ms).await;
            assert_eq!(
                report.contains("queue `single` is archived only until"),
                is_named,
                "{report}"
            );
            assert_eq!(payloads(&peek(&restored, "shared").await).len(), count);
            assert_eq!(payloads(&peek(&restored, "single").await), ["early"]);
            restored.stop().await;
        }
    });
}

#[test]
fn dead_letter_whose_copy_is_not_archived_stays_in_its_source() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let down = create_queues(&cluster).await;
        let up = (down + 1) % 3;
        cluster
            .put(up, "/v1/queues/jobs", json!({ "max_deliveries": 1, "dead_letter": "single" }))
            .await;
        cluster.send_retrying(up, "/v1/queues/jobs/messages", "job").await;
        let mut archive = start_archive(&(&cluster, up), Omissions::None).await;
        let received = cluster.post(up, "/v1/queues/jobs/receive", json!({})).await;
        let nack = json!({ "ack_ids": [received["messages"][0]["ack_id"]] });
        cluster.post(up, "/v1/queues/jobs/nack", nack).await;
        cluster.until(up, "/v1/queues/jobs", |queue| queue["stats"]["dead_lettered"] == 1).await;
        cluster.nodes[down].kill().await;
        catch_up_with_lag(&mut archive, &(&cluster, up)).await;
        cluster.stop().await;

        let (restored, report) = restore(&archive, None).await;
        assert!(report.contains("queue `jobs` is restored only until"), "{report}");
        // The restored broker may move the message at any time, so the source is read first.
        let in_source = restored.get("/v1/queues/jobs").await["stats"]["dead_lettered"] == 0;
        let in_target = payloads(&peek(&restored, "single").await) == ["early", "job"];
        assert!(in_source || in_target);
        restored.stop().await;
    });
}

#[test]
fn urgent_base_omits_unavailable_queue_until_it_returns() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let down = create_queues(&cluster).await;
        let up = (down + 1) % 3;
        cluster.nodes[down].kill().await;
        cluster.send_retrying(up, "/v1/queues/shared/messages", "first").await;
        let mut archive = start_archive(&(&cluster, up), Omissions::Any).await;
        cluster.send_retrying(up, "/v1/queues/shared/messages", "second").await;
        catch_up_with_lag(&mut archive, &(&cluster, up)).await;
        let during = archive.clone();
        assert!(!during.checkpoint().lag.as_ref().unwrap().needs_base);

        cluster.nodes[down].start().await;
        eventually("the broker asks for a base", async || {
            archive.poll(&(&cluster, up)).await.unwrap();
            archive.checkpoint().lag.as_ref().unwrap().needs_base
        })
        .await;
        let omissions = Omissions::AsAt(archive.checkpoint().cursor.clone());
        let complete = start_archive(&(&cluster, up), omissions).await;
        assert_eq!(complete.checkpoint().lag, None);
        cluster.stop().await;

        let (restored, report) = restore(&during, None).await;
        assert!(report.contains("queue `single` has no data"), "{report}");
        assert_eq!(payloads(&peek(&restored, "shared").await), ["first", "second"]);
        restored.send("single", &["new"]).await;
        assert_eq!(payloads(&peek(&restored, "single").await), ["new"]);
        restored.stop().await;
    });
}

#[test]
fn without_quorum_only_snapshot_can_back_up() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        for node in &mut cluster.nodes {
            node.kill().await;
        }
        cluster.nodes[0].start().await;
        let mut request = BaseRequest::new(String::new(), Vec::new());
        request.omissions = Omissions::Any;
        let base = cluster.request(0, Method::POST, BASE_ROUTE).body(archive::encode(&request));
        assert!(base.send_once().await.unwrap().status().is_server_error());
        let snapshot = cluster.request(0, Method::GET, &format!("{SNAPSHOT}?stale=true"));
        assert_eq!(snapshot.send_once().await.unwrap().status(), 200);
        cluster.stop().await;
    });
}

#[tokio::test]
async fn restart_keeps_logs_and_queue_that_was_deleted_before_it_leaves_no_gap() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.put("/v1/queues/replies", json!({})).await;
    let mut archive = start_archive(&broker, Omissions::None).await;
    let file = broker.context().config.base.data_dir.join("archive-pin");
    testkit::eventually("the pin is recorded", async || file.exists()).await;
    broker.send("q", &["purged"]).await;
    broker.send("replies", &["reply"]).await;
    let before_ms = separate_in_time().await;
    read(broker.request(Method::DELETE, "/v1/queues/replies").send().await.unwrap()).await;
    let broker = broker.restart().await;
    purge_and_compact(&broker).await;
    archive.catch_up(&broker).await;
    broker.stop().await;

    let (restored, report) = restore(&archive, Some(before_ms)).await;
    assert_eq!(payloads(&peek(&restored, "q").await), ["purged"]);
    let is_complete = payloads(&peek(&restored, "replies").await) == ["reply"];
    assert!(is_complete || report.contains("queue `replies` is archived only until"), "{report}");
    restored.stop().await;
}
