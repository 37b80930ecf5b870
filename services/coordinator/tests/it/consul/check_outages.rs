//! A probe that fails because of the leader's own fault ends no session.

use std::time::Duration;

use runtime::net::TcpListener;
use serde_json::json;
use simulator::{Link, Machine, World};
use tokio::time::sleep;

use super::each;
use super::servers::{Member, consul_node, start_three};

/// Longer than the timeout of a probe.
const OUTAGE: Duration = Duration::from_secs(15);

/// Starts a healthy instance, and creates a session that depends on its check.
async fn start_instance(world: &World, member: &Member) -> Machine {
    let instance = world.machine("web");
    let address = instance.address(80);
    instance.spawn(async move {
        let listener = TcpListener::bind(address).await.unwrap();
        while listener.accept().await.is_ok() {}
    });
    let check = json!({ "Name": "web", "TCP": address, "Interval": "1s", "Timeout": "10s" });
    member.put("agent/check/register", check.to_string()).await;
    member.until("agent/checks", |checks| checks["web"]["Status"] == "passing").await;
    member.put("session/create", json!({ "Name": "lock", "Checks": ["web"] }).to_string()).await;
    instance
}

/// Returns when a probe of `leader` is waiting for its timeout.
async fn block_probe(world: &World, leader: &Member, instance: &Machine) {
    world.set_links(leader.0.machine(), std::slice::from_ref(instance), Link::CUT);
    sleep(Duration::from_secs(3)).await;
}

async fn assert_session_ends_only_with_instance(member: &Member, instance: &Machine) {
    sleep(OUTAGE).await;
    assert_eq!(each(&member.get("session/list").await.json(), "/Name"), ["lock"]);
    instance.kill();
    member.until("session/list", |sessions| each(sessions, "/Name").is_empty()).await;
}

#[test]
fn failed_probe_of_deposed_leader_is_discarded() {
    simulator::test(async |world| {
        let [a, b, _c] = start_three(&world).await;
        a.0.lead().await;
        let instance = start_instance(&world, &a).await;
        block_probe(&world, &a, &instance).await;
        b.0.lead().await;
        assert_session_ends_only_with_instance(&b, &instance).await;
    });
}

#[test]
fn probe_that_times_out_during_pause_is_discarded() {
    simulator::test(async |world| {
        let mut member = Member(consul_node(&world, "a"));
        member.0.start().await;
        member.0.put("ready").await;
        let instance = start_instance(&world, &member).await;
        block_probe(&world, &member, &instance).await;
        member.0.machine().pause();
        sleep(OUTAGE).await;
        world.heal();
        member.0.machine().resume();
        assert_session_ends_only_with_instance(&member, &instance).await;
    });
}
