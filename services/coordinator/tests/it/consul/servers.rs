//! What the members of a cluster report about each other and about their own staleness.

use serde_json::{Value, json};
use testkit::eventually;

use super::{Consul, each, index};
use crate::server::Response;

fn last_contact_ms(response: &Response) -> u64 {
    response.header("x-consul-lastcontact").parse().unwrap()
}

async fn start_three() -> [Consul; 3] {
    let mut configs = ["a", "b", "c"].map(|name| crate::cluster_fixture::Node::new(name).config);
    let peer = |config: &coordinator::Config| {
        (config.base.node.clone(), format!("http://{}", config.base.peer_listen))
    };
    let peers: std::collections::BTreeMap<_, _> = configs.iter().map(peer).collect();
    for config in &mut configs {
        config.cluster.members.initial_peers = peers.clone();
    }
    let [a, b, c] = configs.map(|config| Box::pin(Consul::start_with(config, json!({}))));
    tokio::join!(a, b, c).into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_report_failures_and_staleness() {
    let [a, mut b, mut c] = start_three().await;
    let health =
        |report: &Value| (report["Healthy"].as_bool(), report["FailureTolerance"].as_u64());
    let autopilot = "operator/autopilot/health";
    a.put("kv/k", "v").await;
    a.until(autopilot, |report| health(report) == (Some(true), Some(1))).await;
    let before = index(&a.get("kv/k").await);

    c.server.drain().await;
    for member in [&a, &b] {
        member.until(autopilot, |report| health(report) == (Some(false), Some(0))).await;
        assert_eq!(member.get(autopilot).await.status, 429);
        let passing = member.get("health/service/consul?passing&stale").await.json();
        assert_eq!(each(&passing, "/Service/ID"), ["a", "b"]);
    }

    b.server.drain().await;
    let stale = eventually("the member has had no leader for a second", async || {
        let response = a.get("kv/k?stale").await;
        let has_leader = response.header("x-consul-knownleader") == "true";
        (!has_leader && last_contact_ms(&response) > 1000).then_some(response)
    })
    .await;
    assert_eq!((stale.status, index(&stale)), (200, before));
    assert_eq!(a.get("kv/k?max_stale=1h").await.status, 200);
    let rejected = a.get("kv/k?max_stale=1s").await;
    assert_eq!((rejected.status, rejected.text()), (500, "No cluster leader"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_quorum_serves_no_read_older_than_max_stale() {
    let mut members = start_three().await;
    members[0].put("kv/k", "v").await;
    eventually("the first member leads", async || {
        let transfer = members[0].server.post("/v1/cluster/transfer", json!({"to": "a"})).await;
        transfer.status == 200
    })
    .await;
    let [leader, b, c] = &mut members;
    tokio::join!(b.server.drain(), c.server.drain());
    let rejected = leader.get("kv/k?max_stale=1ns").await;
    assert_eq!((rejected.status, rejected.text()), (500, "No cluster leader"));
}
