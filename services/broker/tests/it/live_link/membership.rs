//! Brokers that start, stop, join and leave.

use std::time::Duration;

use chassis::config::PeerTls;
use reqwest::Method;
use serde_json::json;
use simulator::Link;
use tokio::time::Instant;

use super::{Client, assert_round_trip, series, settings, start, total, until_all_linked};
use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;

/// The documented limits of two waits. A broker must not give up earlier.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

#[test]
fn first_request_after_restart_and_flush_wait_for_interest() {
    simulator::test(async |world| {
        let mut cluster = start(&world, 3).await;
        let mut responder = Client::subscriber(&cluster, 0, "time").await;
        let _lost = Client::subscriber(&cluster, 1, "lost").await;
        let mut observer = Client::connect(&cluster, 2).await;
        eventually("the interest arrives", async || observer.try_request("lost").await).await;
        cluster.nodes[1].kill().await;
        eventually("the interest is forgotten", async || !observer.try_request("lost").await).await;

        // The link now opens long after the listener.
        let slow = Link { delay: Duration::from_millis(40), ..Link::LAN };
        cluster.set_links(slow, slow);
        let starting = Instant::now();
        cluster.nodes[1].start().await;
        let mut requester = Client::connect(&cluster, 1).await;
        if requester.try_request("time").await {
            responder.answer("time").await;
            assert_eq!(requester.next().await.payload, b"pong");
        } else {
            assert!(starting.elapsed() >= STARTUP_TIMEOUT, "the broker did not wait for its peers");
        }

        until_all_linked(&cluster).await;
        let subscribing = Instant::now();
        let _subscriber = Client::subscriber(&cluster, 1, "new").await;
        let has_barrier_expired = subscribing.elapsed() >= BARRIER_TIMEOUT;
        assert!(observer.try_request("new").await || has_barrier_expired, "the flush did not wait");
        assert_round_trip(&mut requester, &mut responder, "time").await;
        cluster.stop().await;
    });
}

#[test]
fn brokers_link_after_restart_without_quorum() {
    simulator::test(async |world| {
        let mut cluster = start(&world, 5).await;
        for node in &mut cluster.nodes {
            node.kill().await;
        }
        // This peer neither refuses nor responds, so only the timeout ends the wait for its interest.
        cluster.nodes[4].machine().cut_power();
        cluster.nodes[0].start().await;
        cluster.nodes[1].start().await;
        let mut requester = Client::connect(&cluster, 1).await;
        assert!(!requester.try_request("time").await);
        let mut responder = Client::subscriber(&cluster, 0, "time").await;
        assert_round_trip(&mut requester, &mut responder, "time").await;
        let ready = cluster.request(0, Method::GET, "/readyz").send_once().await.unwrap();
        assert_eq!(ready.status(), 503);
        cluster.stop().await;
    });
}

#[test]
fn added_broker_is_linked_and_removed_broker_is_forgotten() {
    simulator::test(async |world| {
        let mut cluster = start(&world, 3).await;
        let mut old = Client::subscriber(&cluster, 0, "old").await;
        cluster.join().await;
        until_all_linked(&cluster).await;
        let mut new = Client::subscriber(&cluster, 3, "new").await;
        assert_round_trip(&mut new, &mut old, "old").await;
        assert_round_trip(&mut old, &mut new, "new").await;

        cluster.request(3, Method::GET, "/readyz/caught_up").send_when_available().await;
        cluster.post(3, "/v1/cluster/members/b4/drain", json!({})).await;
        eventually("the broker is removed", async || {
            let removal = cluster.request(0, Method::DELETE, "/v1/cluster/members/b4");
            matches!(removal.send_when_available().await.status().as_u16(), 204 | 404)
        })
        .await;
        eventually("its interest is forgotten", async || !old.try_request("new").await).await;
        eventually("its series are removed", async || {
            series(&cluster, 0, "messaging_quartet_live_link_connected").await == [1.0, 1.0]
        })
        .await;
        cluster.stop().await;
    });
}

#[tokio::test]
async fn peer_tls_link_keeps_order_and_sends_last_messages_of_stopping_broker() {
    let dir = tempfile::tempdir().unwrap();
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let write = |name: &str, pem: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, pem).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let certificate_file = write("cert.pem", generated.cert.pem());
    let peer_tls = PeerTls {
        ca_file: certificate_file.clone(),
        certificate_file,
        key_file: write("key.pem", generated.signing_key.serialize_pem()),
        also: Vec::new(),
    };
    let mut cluster = Cluster::start_with_peer_tls(&peer_tls, &settings()).await;
    until_all_linked(&cluster).await;
    let mut subscriber = Client::subscriber(&cluster, 1, "data").await;
    let mut publisher = Client::connect(&cluster, 0).await;
    assert_round_trip(&mut publisher, &mut subscriber, "data").await;

    let payloads = [1 << 20, 0, 70_000, 1].map(|size| vec![b'x'; size]);
    for payload in &payloads {
        publisher.publish("data", payload).await;
    }
    publisher.flush().await;
    drop(publisher);
    cluster.nodes[0].stop().await;
    for payload in payloads {
        assert!(subscriber.next().await.payload == payload);
    }
    let uninterested = total(&cluster, 2, "received_messages_total").await;
    assert_eq!(uninterested, 0);
    cluster.stop().await;
}
