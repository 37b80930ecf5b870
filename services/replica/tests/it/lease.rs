//! Automatic failover with a primary lease, against a fake coordinator.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use replica::Failover;
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{FakeEtcd, Link, Relay, eventually};
use tokio_util::task::TaskTracker;

use crate::cluster_fixture::Cluster;
use crate::support::{http, send, send_expiring, send_unacknowledged};

const PRIMARY_KEY: &str = "quartet/replication/main/primary";

/// Lease TTL in seconds for tests that wait for a multiple of it.
pub(crate) const SHORT_TTL: u64 = 2;
/// Lease TTL in seconds for tests in which the lease must stay valid while the machine stalls.
const LONG_TTL: u64 = 8;

pub(crate) async fn start(ttl_seconds: u64) -> (Cluster, FakeEtcd) {
    let (mut cluster, etcd) = prepare(ttl_seconds).await;
    cluster.launch().await;
    (cluster, etcd)
}

pub(crate) async fn prepare(ttl_seconds: u64) -> (Cluster, FakeEtcd) {
    let etcd = FakeEtcd::start().await;
    (prepare_with_coordinator(etcd.url.clone(), ttl_seconds).await, etcd)
}

async fn prepare_with_coordinator(url: String, ttl_seconds: u64) -> Cluster {
    let cluster = Cluster::prepare(3, move |config| {
        config.replication.failover = Failover::Lease;
        config.replication.coordinator = vec![url.clone()];
        config.replication.lease_ttl_seconds = ttl_seconds;
    });
    cluster.await
}

/// Starts a group that reaches the coordinator through a relay in the state `link`.
async fn start_behind_relay(ttl_seconds: u64, link: Link) -> (Cluster, FakeEtcd, Relay) {
    let etcd = FakeEtcd::start().await;
    let relay = Relay::start(Some(&etcd.url)).await;
    relay.set(link);
    let mut cluster = prepare_with_coordinator(relay.url.clone(), ttl_seconds).await;
    cluster.launch().await;
    (cluster, etcd, relay)
}

pub(crate) fn number(name: &str) -> usize {
    name.trim_start_matches("replica-").parse::<usize>().expect("replica-<number>") - 1
}

fn name(node: usize) -> String {
    format!("replica-{}", node + 1)
}

/// Returns the name of the node that holds the primary lease.
pub(crate) fn lease_holder(etcd: &FakeEtcd) -> Option<String> {
    let value: Value = serde_json::from_str(&etcd.get(PRIMARY_KEY)?).unwrap();
    Some(value["node"].as_str().unwrap().to_owned())
}

/// Expires the lease of `node`, if it has one, and keeps it from acquiring another.
fn isolate(etcd: &FakeEtcd, node: &str) {
    etcd.reject_values_containing(node);
    if lease_holder(etcd).as_deref() == Some(node) {
        etcd.expire_lease_of(PRIMARY_KEY);
    }
}

/// Waits for a primary that holds a valid lease, and returns its index.
pub(crate) async fn primary(cluster: &Cluster, etcd: &FakeEtcd) -> usize {
    eventually("the primary holds the lease", async || {
        let holder = number(&lease_holder(etcd)?);
        let is_running = cluster.nodes[holder].is_some();
        (is_running && has_valid_lease(cluster, holder).await).then_some(holder)
    })
    .await
}

/// Returns whether `node` reports a valid lease, and checks that only a primary does.
async fn has_valid_lease(cluster: &Cluster, node: usize) -> bool {
    let status = cluster.status(node).await;
    let is_valid = status["lease"]["certain_ms"].is_number();
    assert!(!is_valid || status["role"] == "primary", "{status}");
    is_valid
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn candidate_reports_no_valid_lease_before_its_promotion() {
    let (mut cluster, etcd) = prepare(SHORT_TTL).await;
    // Slow promises keep the candidate in its election for many polls.
    for peer in &cluster.peer {
        peer.set(Link::SlowResponses(Duration::from_millis(100)));
    }
    for node in 0..3 {
        cluster.run(node).await;
    }
    primary(&cluster, &etcd).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_without_lease_acknowledges_no_unreplicated_write() {
    let (cluster, etcd) = start(LONG_TTL).await;
    let old = primary(&cluster, &etcd).await;
    assert_eq!(cluster.put(old, "kept", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    // With all links cut, no member can depose the primary, and it keeps its lease.
    for node in 0..3 {
        cluster.link(node, Link::Cut);
    }
    let async_put = |key: &str| http().put(cluster.url(old, &format!("/v1/kv/{key}?ack=async")));
    assert_eq!(send(async_put("acknowledged").body("2")).await.status, StatusCode::OK);
    let reads = etcd.range_requests();
    eventually("the members have polled the lease", async || etcd.range_requests() >= reads + 6)
        .await;
    assert_eq!(lease_holder(&etcd), Some(name(old)), "a renewed lease must not be taken over");

    isolate(&etcd, &name(old));
    eventually("the lease is no longer valid", async || !has_valid_lease(&cluster, old).await)
        .await;
    let unknown = send_unacknowledged(async_put("late").body("3"), "late").await;
    assert_eq!(unknown.json()["acked"], 1, "{unknown:?}");
    let bounded = cluster.url(old, "/v1/kv/kept?consistency=bounded&max_lag_ms=1000");
    let bounded = send_expiring(http().get(bounded)).await;
    assert_eq!(bounded.status, StatusCode::SERVICE_UNAVAILABLE, "{bounded:?}");

    // The old primary polls the other members for a newer epoch, even though they cannot reach it.
    for node in (0..3).filter(|node| *node != old) {
        cluster.link(node, Link::Open);
    }
    eventually("the former primary is a replica", async || {
        cluster.status(old).await["role"] == "replica"
    })
    .await;
    let next = primary(&cluster, &etcd).await;
    assert_ne!(next, old);
    assert_eq!(cluster.put(next, "after", "4").await.status, StatusCode::OK);
    eventually("the node has caught up", async || cluster.get(old, "after").await.text() == "4")
        .await;
    let discarded = send(http().get(cluster.url(old, "/v1/replication/discarded"))).await.json();
    let keys: Vec<_> = discarded["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| &item["changes"][0]["key"])
        .collect();
    assert_eq!(keys, [&json!("acknowledged"), &json!("late")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_replaces_partitioned_primary_that_still_renews_lease() {
    let (cluster, etcd) = start(SHORT_TTL).await;
    let old = primary(&cluster, &etcd).await;
    assert_eq!(cluster.put(old, "key", "1").await.status, StatusCode::OK);
    cluster.link(old, Link::Cut);
    let other = (old + 1) % 3;
    let put = async || cluster.put(other, "key", "2").await.status == StatusCode::OK;
    eventually("a primary accepts writes again", put).await;
    eventually("the old primary has lost its lease", async || {
        !has_valid_lease(&cluster, old).await
    })
    .await;
    assert_ne!(primary(&cluster, &etcd).await, old);
    cluster.link(old, Link::Open);
    eventually("the node has caught up", async || cluster.get(old, "key").await.text() == "2")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_does_not_bound_read_staleness() {
    let (mut cluster, etcd) = prepare(LONG_TTL).await;
    for other in [1, 2] {
        cluster.dedicate_link(0, other, Link::Open).await;
    }
    cluster.launch().await;
    cluster.promote(0).await;
    eventually("the primary holds the lease", async || has_valid_lease(&cluster, 0).await).await;
    assert_eq!(cluster.put(0, "key", "1").await.status, StatusCode::OK);
    cluster.converged().await;

    // The primary reaches only the coordinator, and an operator promotes another member.
    cluster.link(0, Link::Cut);
    cluster.set_dedicated_links(0, Link::Cut);
    cluster.promote(1).await;
    assert_eq!(cluster.put(1, "key", "2").await.status, StatusCode::OK);
    let bounded = cluster.url(0, "/v1/kv/key?consistency=bounded&max_lag_ms=1");
    let bounded = send_expiring(http().get(bounded)).await;
    assert_eq!(bounded.status, StatusCode::SERVICE_UNAVAILABLE, "{bounded:?}");
    assert_eq!(
        lease_holder(&etcd),
        Some(name(0)),
        "the test requires the old primary to keep its lease"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_keeps_serving_without_coordinator() {
    let (mut cluster, etcd) = start(SHORT_TTL).await;
    let old = primary(&cluster, &etcd).await;
    etcd.set_available(false);
    eventually("the lease is no longer valid", async || !has_valid_lease(&cluster, old).await)
        .await;
    for ack in ["async", "semi", "quorum", "all"] {
        let put = http().put(cluster.url(old, &format!("/v1/kv/{ack}?ack={ack}"))).body("1");
        let put = send(put).await;
        assert_eq!(put.status, StatusCode::OK, "{ack}: {put:?}");
        let acked_by: u32 = put.header("x-acked-by").parse().unwrap();
        assert!(acked_by >= 2, "{ack}: a quorum has it, {acked_by}");
    }
    let ready = send(http().get(cluster.url(old, "/readyz?verbose"))).await;
    assert_eq!(ready.status, StatusCode::OK, "the node warns but stays ready: {ready:?}");
    assert!(ready.text().contains("cannot reach the primary lease"), "{}", ready.text());

    // A second fault: the failover has to work without a lease.
    cluster.kill(old).await;
    let next = (old + 1) % 3;
    eventually("a primary accepts writes again", async || {
        cluster.put(next, "later", "2").await.status == StatusCode::OK
    })
    .await;
    etcd.set_available(true);
    etcd.expire_lease_of(PRIMARY_KEY);
    let next = primary(&cluster, &etcd).await;
    assert_eq!(cluster.get(next, "async").await.text(), "1");
    cluster.run(old).await;
    cluster.ready(old).await;
    assert_eq!(cluster.status(old).await["role"], "replica");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_defers_to_current_one_even_if_only_it_reaches_coordinator() {
    let (mut cluster, etcd) = start(SHORT_TTL).await;
    let old = primary(&cluster, &etcd).await;
    let full = (old + 1) % 3;
    let behind = (old + 2) % 3;
    cluster.kill(behind).await;
    for i in 0..20 {
        assert_eq!(cluster.put(old, &format!("{i}"), "1").await.status, StatusCode::OK);
    }
    isolate(&etcd, &name(full));
    cluster.kill(old).await;
    cluster.run(behind).await;
    let put = async || cluster.put(behind, "after", "2").await.status == StatusCode::OK;
    eventually("a primary accepts writes again", put).await;
    assert_eq!(cluster.status(full).await["role"], "primary");
    assert_eq!(cluster.get(full, "19").await.text(), "1");
    assert!(!has_valid_lease(&cluster, full).await, "the new primary cannot reach the coordinator");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn switchover_transfers_lease_and_fails_no_write() {
    let (cluster, etcd) = start(LONG_TTL).await;
    primary(&cluster, &etcd).await;
    let stop = Arc::new(AtomicBool::new(false));
    let tasks = TaskTracker::new();
    let writer = |node: usize| {
        let keys = cluster.url(node, "/v1/kv");
        let stop = Arc::clone(&stop);
        tasks.spawn(async move {
            let http = http();
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                let ack = ["async", "quorum"][count % 2];
                let url = format!("{keys}/{node}/{count}?ack={ack}");
                let put = send(http.put(url).body("x")).await;
                assert_eq!(put.status, StatusCode::OK, "{put:?}");
                count += 1;
            }
            count
        })
    };
    let writers: Vec<_> = (0..3).map(writer).collect();
    for node in [1, 2, 0] {
        cluster.promote(node).await;
        eventually("the lease is transferred", async || lease_holder(&etcd) == Some(name(node)))
            .await;
        assert_eq!(primary(&cluster, &etcd).await, node);
    }
    stop.store(true, Ordering::Relaxed);
    for (node, writer) in writers.into_iter().enumerate() {
        let count = writer.await.expect("no write failed");
        for i in 0..count {
            let url = cluster.url(0, &format!("/v1/kv/{node}/{i}?consistency=strong"));
            assert_eq!(send(http().get(url)).await.text(), "x", "{node}/{i}");
        }
    }
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_elected_without_coordinator_is_not_deposed_by_other_member() {
    let (mut cluster, etcd) = start(SHORT_TTL).await;
    let old = primary(&cluster, &etcd).await;
    assert_eq!(cluster.put(old, "before", "1").await.status, StatusCode::OK);
    let one = (old + 1) % 3;
    let other = (old + 2) % 3;
    etcd.set_available(false);
    let _black_hole = cluster.black_hole(old).await;
    eventually("a primary accepts writes again", async || {
        cluster.put(one, "after", "2").await.status == StatusCode::OK
    })
    .await;
    let epoch = cluster.status(one).await["epoch"].as_u64().unwrap();

    etcd.set_available(true);
    etcd.expire_lease_of(PRIMARY_KEY);
    // A member reads the lease again only after it has abandoned its own candidacy.
    for node in [one, other] {
        eventually("the member has seen the new lease", async || {
            let holder = &cluster.status(node).await["lease"]["holder"];
            *holder == name(one) || *holder == name(other)
        })
        .await;
    }
    assert_eq!(cluster.status(one).await["epoch"], epoch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_group_elects_primary_despite_one_slow_link_per_member() {
    let (mut cluster, etcd) = prepare(SHORT_TTL).await;
    for node in 0..3 {
        cluster.dedicate_link(node, (node + 1) % 3, Link::Throttled(1)).await;
        cluster.run(node).await;
    }
    eventually("there is a primary", async || match lease_holder(&etcd) {
        Some(holder) => cluster.status(number(&holder)).await["role"] == "primary",
        None => false,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_member_campaigns_while_candidate_collects_promises() {
    let (mut cluster, etcd) = prepare(SHORT_TTL).await;
    for from in 0..3 {
        for to in [(from + 1) % 3, (from + 2) % 3] {
            cluster.dedicate_link(from, to, Link::Open).await;
        }
    }
    cluster.launch().await;
    let old = primary(&cluster, &etcd).await;
    let put = send(http().put(cluster.url(old, "/v1/kv/a?ack=all")).body("1")).await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    let next = (old + 1) % 3;
    cluster.set_dedicated_links(next, Link::SlowResponses(Duration::from_millis(700)));
    // A request to a member may time out, but no other member may compete.
    eventually("the candidate is promoted", async || {
        let promoted = send(http().post(cluster.url(next, "/v1/replication/promote"))).await;
        let is_contested =
            ["another election", "newer writes"].map(|reason| promoted.text().contains(reason));
        assert_eq!(is_contested, [false; 2], "{}", promoted.text());
        promoted.status == StatusCode::OK
    })
    .await;
    eventually("the lease is transferred", async || lease_holder(&etcd) == Some(name(next))).await;
    assert_eq!(primary(&cluster, &etcd).await, next);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_promoted_while_other_member_acquires_lease_is_not_deposed() {
    let (mut cluster, etcd, relay) = start_behind_relay(LONG_TTL, Link::Open).await;
    let old = primary(&cluster, &etcd).await;
    let put = send(http().put(cluster.url(old, "/v1/kv/a?ack=all")).body("1")).await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");

    relay.set(Link::SlowResponses(Duration::from_secs(1)));
    cluster.kill(old).await;
    let holder = eventually("another member holds the lease", async || {
        lease_holder(&etcd).map(|holder| number(&holder)).filter(|holder| *holder != old)
    })
    .await;
    // The holder still waits for the coordinator's response.
    let promoted = 3 - old - holder;
    eventually("the third member is promoted", async || {
        let url = cluster.url(promoted, "/v1/replication/promote");
        send(http().post(url)).await.status == StatusCode::OK
    })
    .await;
    relay.set(Link::Open);
    assert_eq!(primary(&cluster, &etcd).await, promoted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_member_follower_takes_no_part_in_lease_failover() {
    let (mut cluster, etcd) = start(SHORT_TTL).await;
    let old = primary(&cluster, &etcd).await;
    let follower = cluster.follow(old).await;
    let status = cluster.status(follower).await;
    assert!(status["lease"].is_null(), "the follower competes for the lease: {status}");

    cluster.kill(old).await;
    eventually("a new lease holder", async || {
        lease_holder(&etcd).is_some_and(|holder| holder != name(old))
    })
    .await;
    assert_ne!(lease_holder(&etcd), Some(name(follower)));
    assert_eq!(cluster.status(follower).await["role"], "replica");
}

#[tokio::test]
async fn lease_is_acquired_and_renewed_if_round_trip_exceeds_renewal_interval() {
    // The renewal interval is 500 ms.
    let slow = Link::SlowResponses(Duration::from_millis(700));
    let (cluster, etcd, _relay) = start_behind_relay(SHORT_TTL, slow).await;
    let primary = primary(&cluster, &etcd).await;
    until_renewed(&cluster, primary).await;
}

/// With one renewal at a time, the lease would end before each second response.
#[tokio::test]
async fn lease_stays_valid_while_each_response_takes_half_of_ttl() {
    let (cluster, etcd, relay) = start_behind_relay(SHORT_TTL, Link::Open).await;
    let primary = primary(&cluster, &etcd).await;
    until_renewed(&cluster, primary).await;
    relay.set(Link::SlowResponses(Duration::from_secs(1)));
    let mut renewals = 0;
    let mut previous_ms = u64::MAX;
    eventually("the lease has been renewed for several TTLs", async || {
        let left_ms = cluster.status(primary).await["lease"]["certain_ms"].as_u64();
        let left_ms = left_ms.expect("the lease is valid");
        renewals += u32::from(left_ms > std::mem::replace(&mut previous_ms, left_ms));
        renewals >= 12
    })
    .await;
}

async fn until_renewed(cluster: &Cluster, primary: usize) {
    let mut previous = None;
    eventually("a renewal extends the validity", async || {
        let left_ms = cluster.status(primary).await["lease"]["certain_ms"].as_u64();
        std::mem::replace(&mut previous, left_ms).is_some_and(|before| left_ms > Some(before))
    })
    .await;
}
