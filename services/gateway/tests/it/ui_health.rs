//! The dashboard's verdict, nodes and rates.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chassis::testing::Running;
use gateway::{Config, Endpoints};
use serde_json::json;
use testkit::{FakeEtcd, eventually};

use crate::support::{Backend, Reply, gateway, gateway_with, http, upstream};

/// Returns the text of a page without its markup.
pub(crate) async fn text(gateway: &Running<Config>, path: &str) -> String {
    let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
    assert_eq!(response.status(), 200, "{path}");
    let html = response.text().await.unwrap();
    let parts = html.split('<').filter_map(|part| Some(part.split_once('>')?.1));
    parts.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

async fn wait_for(gateway: &Running<Config>, path: &str, expected: &str) -> String {
    let page = async || Some(text(gateway, path).await).filter(|text| text.contains(expected));
    eventually(expected, page).await
}

/// The leader `broker-2` of a cluster whose member `broker-10` is down until it is removed.
async fn leader(is_removed: Arc<AtomicBool>) -> Backend {
    Backend::start(move |received| {
        let broker = |name: &str, up: bool| {
            json!({ "id": name, "name": name, "client_url": "", "peer_url": "", "up": up,
                "draining": false, "votes": true, "replicas": 0, "preferred": 0 })
        };
        let mut brokers = vec![broker("broker-10", false), broker("broker-2", true)];
        brokers.drain(..usize::from(is_removed.load(Ordering::SeqCst)));
        let body = match received.request_line().split(' ').nth(1).unwrap() {
            "/v1/cluster" => json!({ "leader": "broker-2", "revision": 1, "groups": 0, "moving": 0,
                "leaving": 0, "brokers": brokers }),
            "/version" => json!({ "version": "1", "node": "broker-2" }),
            _ => json!({ "checks": [], "queues": [], "topics": [] }),
        };
        Reply::ok(&body.to_string())
    })
    .await
}

#[tokio::test]
async fn dead_member_is_down_until_it_is_removed() {
    let is_removed = Arc::new(AtomicBool::new(false));
    let backend = leader(Arc::clone(&is_removed)).await;
    let gateway = gateway(&[&backend]).await;
    let page = wait_for(&gateway, "/ui", "broker-2 healthy · leader").await;
    assert!(page.contains("Unhealthy 2 of 3 nodes healthy · 1 error"), "{page}");
    assert!(page.contains("error broker broker-10 is down Restart it"), "{page}");
    assert!(page.find("broker-2 healthy").unwrap() < page.find("broker-10 down").unwrap());

    is_removed.store(true, Ordering::SeqCst);
    let page = wait_for(&gateway, "/ui", "2 of 2 nodes healthy").await;
    assert!(!page.contains("broker-10"), "{page}");
}

#[tokio::test]
async fn removed_coordinator_that_is_still_configured_is_warning_and_not_node() {
    let member =
        json!({ "id": "1", "name": "n1", "role": "leader", "client_url": "", "reachable": true });
    let cluster = json!({ "cluster_id": "1", "leader": "n1", "term": 1, "revision": 1, "compact_revision": 0,
        "keys": 0, "leases": 0, "store_bytes": 0, "quota_bytes": 9, "members": [member],
        "version": "1", "node": "n1" });
    let leader = Backend::start(move |_| Reply::ok(&cluster.to_string())).await;
    let removed = Backend::start(|_| Reply::ThenClose(Vec::new())).await;
    let directory = tempfile::tempdir().unwrap();
    let roster = json!({ "version": 1, "nodes": [{ "service": "coordinator", "name": "n2", "url": removed.url }] });
    std::fs::write(directory.path().join("nodes.json"), roster.to_string()).unwrap();
    let gateway = gateway_with(&[], |config| {
        let endpoints = vec![leader.url.clone(), removed.url.clone()];
        let endpoints = Endpoints { endpoints, ..Endpoints::default() };
        config.upstreams = [("coordinator".to_owned(), endpoints)].into();
        config.base.data_dir = directory.path().to_owned();
    })
    .await;
    let page = wait_for(&gateway, "/ui", "is unreachable and is not a member").await;
    assert!(page.contains("Healthy, with warnings 2 of 2 nodes healthy"), "{page}");
}

async fn gateway_in(directory: &Path, etcd: &FakeEtcd) -> Running<Config> {
    let mut config = Config::default();
    config.base.coordinator.endpoints = vec![etcd.url.clone()];
    config.base.data_dir = directory.to_owned();
    crate::support::start(config).await
}

#[tokio::test]
async fn dead_service_is_shown_after_gateway_restart_until_forgotten() {
    let etcd = FakeEtcd::start().await;
    let directory = tempfile::tempdir().unwrap();
    let backend = leader(Arc::new(AtomicBool::new(true))).await;
    etcd.register("broker", "broker-2", &backend.url);
    let first = gateway_in(directory.path(), &etcd).await;
    wait_for(&first, "/ui", "broker-2 healthy").await;
    drop(backend);
    etcd.delete("quartet/services/broker/broker-2");
    first.stop().await;

    let second = gateway_in(directory.path(), &etcd).await;
    let page = wait_for(&second, "/ui", "Forget").await;
    assert!(page.contains("Unhealthy") && page.contains("broker-2 down"), "{page}");
    let forget = http().post(format!("{}/ui/nodes/forget", second.url));
    assert_eq!(forget.body("service=broker&name=broker-2").send().await.unwrap().status(), 303);
    assert!(!text(&second, "/ui").await.contains("broker-2"));
}

#[tokio::test]
async fn unresponsive_node_is_down_and_other_node_serves_pages() {
    let backend = leader(Arc::new(AtomicBool::new(true))).await;
    let hung = Backend::start(|_| Reply::Hang(Arc::default())).await;
    let gateway = gateway(&[&hung, &backend]).await;
    let (overview, upstreams) =
        tokio::join!(text(&gateway, "/ui"), text(&gateway, "/ui/upstreams"));
    assert!(overview.contains(&format!("broker {} is down", hung.address)), "{overview}");
    assert!(upstreams.contains(&format!("{} unreachable", hung.url)), "{upstreams}");
    assert!(text(&gateway, "/ui/queues").await.contains("No queues."));
}

#[tokio::test]
async fn page_reads_are_untraced_and_uncounted() {
    let backend = leader(Arc::new(AtomicBool::new(true))).await;
    let gateway = gateway(&[&backend]).await;
    for path in ["/ui/queues", "/ui/topics", "/ui"] {
        text(&gateway, path).await;
    }
    for received in backend.received() {
        assert_eq!(
            received.header("tracestate"),
            ["quartet=untraced"],
            "{}",
            received.request_line()
        );
    }
    let page = wait_for(&gateway, "/ui", "Server errors 0/s").await;
    assert!(page.contains("Requests 0/s"), "{page}");
    assert_eq!(upstream(&gateway, "broker").await.endpoints[0].requests, 0);
}
