//! A partitioned member sends its clients to the other members.

use std::time::Duration;

use api::etcd::{
    Empty, MemberListRequest, MemberListResponse, PutResponse, RangeRequest, RangeResponse,
    StatusResponse, method,
};
use chassis::probe_waits::{MONITOR_HEADER, Waits};
use client::etcd::{GrpcClient, GrpcCode};
use serde_json::json;
use simulator::{Link, World};
use testkit::eventually;
use tokio::time::sleep;

use super::{WatchStream, all_keys, assert_status, connect, put_request, watch_all};
use crate::cluster_fixture::{Node, bootstrap, open, three_nodes};

/// The only error after which etcd's Go client retries a write.
const RETRYABLE: &str = "there is no connection available";
/// The time after which `pick_first` also dials its next address.
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cut {
    Inbound,
    Outbound,
    Both,
}

fn cut_off_first(world: &World, nodes: &[Node; 3], cut: Cut) {
    for other in &nodes[1..] {
        if cut != Cut::Inbound {
            world.set_link(nodes[0].machine(), other.machine(), Link::CUT);
        }
        if cut != Cut::Outbound {
            world.set_link(other.machine(), nodes[0].machine(), Link::CUT);
        }
    }
}

/// Makes a serializable read, and returns its simulated duration.
async fn time_local_read(world: &World, client: &GrpcClient) -> Duration {
    let started = world.now();
    let request = RangeRequest { serializable: true, ..all_keys() };
    let response: RangeResponse = client.call(method::RANGE, request).await.unwrap();
    assert_eq!(response.kvs.len(), 1);
    world.now().saturating_sub(started)
}

#[test]
fn partitioned_member_diverts_clients_and_serves_serializable_reads() {
    for cut in [Cut::Inbound, Cut::Outbound, Cut::Both] {
        simulator::test(async |world| {
            let nodes = three_nodes(&world).await;
            nodes[0].put("k").await;
            let idle = connect(&nodes[0].url(""));
            assert!(time_local_read(&world, &idle).await < CONNECTION_ATTEMPT_DELAY);
            let client = connect(&nodes[0].url(""));
            let mut watch = WatchStream::watching(&client, watch_all()).await;

            let cut_at = world.now();
            cut_off_first(&world, &nodes, cut);
            assert_status(watch.try_next().await, GrpcCode::Unavailable, RETRYABLE);
            assert!(world.now() < cut_at + Duration::from_secs(7));
            // An idle connection notices the diversion at its next tick, every 3.75 s.
            sleep(Duration::from_secs(5)).await;
            assert!(time_local_read(&world, &idle).await > CONNECTION_ATTEMPT_DELAY * 2);
            let write = client.call::<PutResponse>(method::PUT, put_request("rejected", "v")).await;
            assert_status(write, GrpcCode::Unavailable, RETRYABLE);
            let status: StatusResponse =
                client.call(method::STATUS, Empty::default()).await.unwrap();
            assert_eq!(status.leader.0, 0);
            let list: MemberListResponse =
                client.call(method::MEMBER_LIST, MemberListRequest::default()).await.unwrap();
            assert_eq!(list.members.len(), 3);

            world.heal();
            nodes[0].put("k").await;
            let client = connect(&nodes[0].url(""));
            assert!(time_local_read(&world, &client).await < CONNECTION_ATTEMPT_DELAY);
        });
    }
}

#[test]
fn watch_outlasts_partition_without_divert_clients() {
    simulator::test(async |world| {
        let mut nodes = ["a", "b", "c"].map(|name| Node::simulated(&world, name));
        let options = &mut nodes[0].options;
        options.extensions =
            options.extensions.clone().with_service(&json!({ "divert_clients": false }));
        let nodes = Box::pin(bootstrap(nodes)).await;
        let mut watch = WatchStream::watching(&connect(&nodes[0].url("")), watch_all()).await;
        cut_off_first(&world, &nodes, Cut::Both);
        sleep(Duration::from_secs(10)).await;
        nodes[1].put("k").await;
        world.heal();
        assert_eq!(watch.next().await.events.len(), 1);
    });
}

#[test]
fn gateway_learns_of_partition_and_hung_disk_before_member_stalls() {
    simulator::test(async |world| {
        let nodes = three_nodes(&world).await;
        let waits = async |node: &Node| {
            let response = open(node.get("/readyz").header(MONITOR_HEADER, "true")).await;
            Waits::from_headers(response.headers()).unwrap()
        };
        let second = Duration::from_secs(1);
        let healthy = waits(&nodes[0]).await;
        assert!(healthy.disk.max(healthy.quorum) < second);

        cut_off_first(&world, &nodes, Cut::Outbound);
        eventually("the quorum is overdue", async || waits(&nodes[0]).await.quorum > second).await;
        assert_eq!(nodes[0].progress().stall(), None);
        nodes[1].put("k").await;
        nodes[1].machine().set_disk_delay(Some(second * 600));
        eventually("the disk is overdue", async || waits(&nodes[1]).await.disk > second).await;
        assert_eq!(nodes[1].progress().stall(), None);
    });
}
