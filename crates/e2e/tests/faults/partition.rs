//! CAP experiment: the coordinator and the replica service under the same network partition.
//!
//! A partitioned node either rejects a read or returns its possibly stale state. The request can
//! choose. By default both services reject the read.

use reqwest::Method;
use serde_json::Value;
use testkit::eventually;

use crate::cluster::{Cluster, Endpoint};
use crate::member::{Location, WAIT_TIMEOUT};
use crate::network::{Kind, MEMBERS, around};
use crate::replica;

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_node_rejects_or_serves_stale_reads_as_requested() {
    let mut coordinators = Cluster::prepared(Kind::Cuttable).await;
    let services = ["replica"; MEMBERS];
    let mut replicas = Cluster::with_settings(Kind::Cuttable, &services, replica_settings).await;
    coordinators.start().await;
    replicas.start().await;

    // Isolate a follower of each cluster, so that the majority keeps its leader.
    let follower = (coordinators.leader().await + 1) % MEMBERS;
    let coordinator = isolate(&coordinators, follower, "?consistency=serializable").await;
    let replica = isolate(&replicas, MEMBERS - 1, "?consistency=eventual").await;

    assert_eq!(read(&coordinator, "").await, None, "the read needs a quorum");
    assert_eq!(read_until_served(&coordinator, "?consistency=serializable").await, "before");
    assert_eq!(read_until_served(&replica, "?consistency=eventual").await, "before");
    assert_eq!(read(&replica, "").await, None, "the read needs a quorum");
    assert_eq!(
        read(&replica, "?consistency=bounded&max_lag_ms=1").await,
        None,
        "the replica exceeds the staleness bound"
    );

    coordinators.network.heal();
    replicas.network.heal();
    for endpoint in [&coordinator, &replica] {
        eventually("the node has caught up", || async {
            read(endpoint, "").await.as_deref() == Some("after")
        })
        .await;
    }
    eventually("all replicas are equal, record by record", || async {
        let verified = replica.request(Method::GET, "/v1/replication/verify").send().await;
        let Ok(verified) = verified else { return false };
        verified.json::<Value>().await.is_ok_and(|verified| verified["equal"] == true)
    })
    .await;
}

/// A replica forwards a strong read to the client port of the primary, so a cut must include it.
fn replica_settings(locations: &[Location], number: usize) -> String {
    let mut locations = locations.to_vec();
    locations.iter_mut().for_each(|location| location.port = location.forwarding_port);
    replica::settings(&locations, number)
}

/// Isolates a member that has the old value of `color`, and then changes the value on the majority.
async fn isolate(cluster: &Cluster, isolated: usize, local_query: &str) -> Endpoint {
    let endpoints = cluster.endpoints();
    let other = &endpoints[(isolated + 1) % MEMBERS];
    let isolated = &endpoints[isolated];
    write(other, "before").await;
    read_until_served(isolated, local_query).await;
    around(isolated.number).into_iter().for_each(|link| cluster.network.cut(link));
    write(other, "after").await;
    isolated.clone()
}

async fn write(endpoint: &Endpoint, value: &'static str) {
    eventually("the majority accepts the write", || async {
        // A request that the client abandons could be applied after the next write.
        let put = endpoint.request(Method::PUT, "/v1/kv/color").timeout(WAIT_TIMEOUT).body(value);
        put.send().await.is_ok_and(|response| response.status().is_success())
    })
    .await;
}

async fn read_until_served(endpoint: &Endpoint, query: &str) -> String {
    eventually("the node returns a value", || read(endpoint, query)).await
}

/// Returns `None` if the read fails or is rejected.
async fn read(endpoint: &Endpoint, query: &str) -> Option<String> {
    let get = endpoint.request(Method::GET, &format!("/v1/kv/color{query}"));
    let response = get.send().await.ok()?;
    if !response.status().is_success() {
        return None;
    }
    response.text().await.ok()
}
