//! Networks that hold or reject the traffic between brokers.

use simulator::{Link, World};

use super::{
    Client, assert_round_trip, set_all_dials_rejected, set_dials_rejected, start, until_all_linked,
    until_total,
};
use crate::poll::eventually;

/// Changes the interest of two brokers while their links are `up` and `down`, and checks that it is exact
/// afterwards.
async fn assert_interest_recovers(world: &World, up: Link, down: Link) {
    let cluster = start(world, 3).await;
    let mut left = Client::subscriber(&cluster, 0, "left").await;
    let mut right = Client::subscriber(&cluster, 1, "right").await;
    let mut leaving = Client::subscriber(&cluster, 1, "leaving").await;
    assert_round_trip(&mut left, &mut leaving, "leaving").await;

    cluster.set_links(up, down);
    leaving.send("UNSUB 1").await;
    leaving.flush().await;
    let mut joining = Client::subscriber(&cluster, 1, "joining").await;
    for node in 0..2 {
        until_total(&cluster, node, "connected", 0).await;
    }
    assert!(!left.try_request("right").await);
    assert!(!right.try_request("left").await);
    assert_round_trip(&mut right, &mut joining, "joining").await;

    world.heal();
    until_all_linked(&cluster).await;
    assert_round_trip(&mut left, &mut right, "right").await;
    assert_round_trip(&mut right, &mut left, "left").await;
    assert_round_trip(&mut left, &mut joining, "joining").await;
    assert!(!left.try_request("leaving").await);
    cluster.stop().await;
}

/// To each broker, its peers also look like paused processes.
#[test]
fn interest_is_exact_after_two_way_partition() {
    simulator::test(async |world| {
        assert_interest_recovers(&world, Link::CUT, Link::CUT).await;
    });
}

#[test]
fn interest_is_exact_after_one_way_partition() {
    simulator::test(async |world| {
        assert_interest_recovers(&world, Link::CUT, Link::LAN).await;
    });
}

#[test]
fn broker_that_cannot_be_dialed_links_by_dialing() {
    simulator::test(async |world| {
        let cluster = start(&world, 3).await;
        // Whatever the node IDs are, this covers both roles in the choice of a connection.
        for (unreachable, other) in [(0, 1), (1, 0)] {
            let subject = format!("from.{other}");
            let mut responder = Client::subscriber(&cluster, unreachable, &subject).await;
            let mut requester = Client::connect(&cluster, other).await;
            set_all_dials_rejected(&cluster, true);
            until_total(&cluster, other, "connected", 0).await;
            eventually("no responder is left", async || !requester.try_request(&subject).await)
                .await;
            set_dials_rejected(&cluster.nodes[other], false);
            assert_round_trip(&mut requester, &mut responder, &subject).await;
        }
        set_all_dials_rejected(&cluster, false);
        cluster.stop().await;
    });
}
