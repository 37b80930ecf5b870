//! What the members of a cluster report about each other and about their own staleness.

use reqwest::{Body, Client};
use serde_json::{Value, json};
use simulator::{Link, World};
use testkit::eventually;

use super::{each, index};
use crate::cluster_fixture::{Node, bootstrap, open, status_of};
use crate::server::Response;

pub(super) const CONSUL_PORT: u16 = 8500;

/// A simulated member with Consul's HTTP API.
pub(super) struct Member(pub(super) Node);

impl Member {
    fn url(&self, path: &str) -> String {
        format!("http://{}/v1/{path}", self.0.machine().address(CONSUL_PORT))
    }

    pub(super) async fn get(&self, path: &str) -> Response {
        Response::read(open(Client::new().get(self.url(path))).await).await
    }

    pub(super) async fn put(&self, path: &str, body: impl Into<Body>) {
        assert_eq!(status_of(Client::new().put(self.url(path)).body(body)).await, 200, "{path}");
    }

    /// Polls `GET path` until its JSON `matches`.
    pub(super) async fn until(&self, path: &str, matches: impl Fn(&Value) -> bool) {
        eventually(&format!("GET {path} matches"), async || {
            let json = self.get(path).await.json();
            if matches(&json) { Ok(()) } else { Err(json) }
        })
        .await;
    }
}

/// A simulated node with Consul's HTTP API that is not running yet.
pub(super) fn consul_node(world: &World, name: &str) -> Node {
    let mut node = Node::simulated(world, name);
    let settings = json!({ "consul": { "listen": [node.machine().address(CONSUL_PORT)] } });
    node.options.extensions = node.options.extensions.clone().with_service(&settings);
    node
}

pub(super) async fn start_three(world: &World) -> [Member; 3] {
    let nodes = ["a", "b", "c"].map(|name| consul_node(world, name));
    Box::pin(bootstrap(nodes)).await.map(Member)
}

fn last_contact_ms(response: &Response) -> u64 {
    response.header("x-consul-lastcontact").parse().unwrap()
}

#[test]
fn members_report_failures_and_staleness() {
    simulator::test(async |world| {
        let [a, mut b, mut c] = start_three(&world).await;
        let health =
            |report: &Value| (report["Healthy"].as_bool(), report["FailureTolerance"].as_u64());
        let autopilot = "operator/autopilot/health";
        a.put("kv/k", "v").await;
        a.until(autopilot, |report| health(report) == (Some(true), Some(1))).await;
        let before = index(&a.get("kv/k").await);

        c.0.drain().await;
        for member in [&a, &b] {
            member.until(autopilot, |report| health(report) == (Some(false), Some(0))).await;
            assert_eq!(member.get(autopilot).await.status, 429);
            let passing = member.get("health/service/consul?passing&stale").await.json();
            assert_eq!(each(&passing, "/Service/ID"), ["a", "b"]);
        }

        b.0.drain().await;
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
    });
}

#[test]
fn partitioned_member_lists_other_servers_and_serves_only_stale_reads() {
    simulator::test(async |world| {
        let [a, b, c] = start_three(&world).await;
        a.put("kv/k", "v").await;
        for other in [&b, &c] {
            world.set_link(a.0.machine(), other.0.machine(), Link::CUT);
        }
        let lists_others = |passing: &Value| each(passing, "/Service/ID") == ["b", "c"];
        a.until("health/service/consul?passing&stale", lists_others).await;
        assert_eq!(a.get("status/leader").await.json(), "");
        let rejected = a.get("catalog/services").await;
        assert_eq!((rejected.status, rejected.text()), (500, "No cluster leader"));
        let stale = a.get("kv/k?stale").await;
        assert_eq!((stale.status, stale.header("x-consul-knownleader")), (200, "false"));
    });
}

#[test]
fn leader_without_quorum_serves_no_read_older_than_max_stale() {
    simulator::test(async |world| {
        let mut members = start_three(&world).await;
        members[0].put("kv/k", "v").await;
        eventually("the first member leads", async || {
            let transfer = members[0].0.post("/v1/cluster/transfer", &json!({"to": "a"}));
            status_of(transfer).await == 200
        })
        .await;
        let [leader, b, c] = &mut members;
        tokio::join!(b.0.drain(), c.0.drain());
        let rejected = leader.get("kv/k?max_stale=1ns").await;
        assert_eq!((rejected.status, rejected.text()), (500, "No cluster leader"));
    });
}
