//! Endpoints of conflicting clusters, and stale coordinator data.

use api::gateway::EndpointHealth;
use chassis::testing::Running;
use gateway::Config;
use testkit::{FakeEtcd, eventually};

use crate::discovery;
use crate::support::{self, Backend, http, upstream};

async fn node(cluster: &'static str) -> Backend {
    let backend = Backend::always(cluster).await;
    backend.set_cluster_id(cluster);
    backend
}

async fn text(gateway: &Running<Config>, path: &str) -> String {
    http().get(format!("{}{path}", gateway.url)).send().await.unwrap().text().await.unwrap()
}

async fn wait_for(gateway: &Running<Config>, path: &str, part: &str) {
    eventually(part, async || text(gateway, path).await.contains(part).then_some(())).await;
}

async fn assert_only_serves(gateway: &Running<Config>, cluster: &str) {
    for _ in 0..20 {
        assert_eq!(text(gateway, "/broker/x").await, cluster);
    }
}

#[tokio::test]
async fn static_endpoints_of_two_clusters_serve_only_first() {
    let first = node("one").await;
    let second = node("two").await;
    let gateway = support::gateway(&[&first, &second]).await;
    assert_only_serves(&gateway, "one").await;
    let view = upstream(&gateway, "broker").await;
    let excluded = view.endpoints.iter().find(|endpoint| endpoint.endpoint == second.url).unwrap();
    assert_eq!(excluded.health, EndpointHealth::Ejected);
    let reason =
        "conflicting cluster: the node belongs to cluster two, but the gateway serves cluster one";
    assert_eq!(excluded.last_failure.as_deref(), Some(reason));
    assert!(text(&gateway, "/readyz?verbose").await.contains("[!]clusters notice: broker http"));
    wait_for(&gateway, "/metrics", r#"gateway_conflicting_nodes{upstream="broker"} 1"#).await;

    drop(first);
    for _ in 0..20 {
        assert_ne!(text(&gateway, "/broker/x").await, "two");
    }
    assert!(second.received().is_empty());
}

#[tokio::test]
async fn manually_registered_node_of_another_cluster_gets_no_traffic() {
    let etcd = FakeEtcd::start().await;
    let incumbent = node("one").await;
    let strays = [node("two").await, node("two").await];
    etcd.register("broker", "z", &incumbent.url);
    let gateway = discovery::gateway(&etcd).await;
    wait_for(&gateway, "/broker/x", "one").await;
    etcd.register("broker", "a", &strays[0].url);
    etcd.register("broker", "b", &strays[1].url);
    assert_only_serves(&gateway, "one").await;
    wait_for(&gateway, "/metrics", r#"gateway_conflicting_nodes{upstream="broker"} 2"#).await;
    assert_only_serves(&gateway, "one").await;
}

#[tokio::test]
async fn recorded_cluster_without_endpoints_is_not_replaced_until_record_changes() {
    let etcd = FakeEtcd::start().await;
    let record = |id| format!(r#"{{"clusters":[{{"identity":{{"cluster_id":"{id}"}}}}]}}"#);
    let stray = node("two").await;
    etcd.put("quartet/clusters/broker", &record("one"));
    etcd.register("broker", "stray", &stray.url);
    let gateway = discovery::gateway(&etcd).await;
    wait_for(&gateway, "/v1/upstreams", "conflicting cluster").await;
    assert!(text(&gateway, "/broker/x").await.contains("no-endpoint"));
    etcd.put("quartet/clusters/broker", &record("two"));
    wait_for(&gateway, "/broker/x", "two").await;
}

#[tokio::test]
async fn lost_coordinator_is_reported_as_stale_while_gateway_keeps_serving() {
    let etcd = FakeEtcd::start().await;
    let backend = node("one").await;
    etcd.register("broker", "a", &backend.url);
    let gateway = discovery::gateway(&etcd).await;
    wait_for(&gateway, "/broker/x", "one").await;
    wait_for(&gateway, "/metrics", "gateway_coordinator_stale_seconds 0").await;
    drop(etcd);
    wait_for(&gateway, "/readyz?verbose", "are stale since 2").await;
    assert_eq!(text(&gateway, "/readyz").await, "ok\n");
    let metrics = text(&gateway, "/metrics").await;
    let value =
        metrics.lines().find_map(|line| line.strip_prefix("gateway_coordinator_stale_seconds "));
    assert!(value.unwrap().parse::<f64>().unwrap() > 0.0);
    assert_only_serves(&gateway, "one").await;
}
