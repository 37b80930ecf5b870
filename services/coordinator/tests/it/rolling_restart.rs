//! Clients of the other members, while the members restart in turn.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Client;
use simulator::Link;
use testkit::eventually;
use tokio::time::{Instant, sleep};

use crate::cluster_fixture::{Node, send, status_of, three_nodes};

/// The longest request, in simulated time.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Writes and reads a key without retries.
async fn use_key(client: &Client, node: &Node, key: usize, is_running: &Cell<bool>) {
    let url = node.url(&format!("/v1/kv/{key}"));
    sleep(Duration::from_millis(3 * key as u64)).await;
    while is_running.get() {
        for request in [client.put(&url).body("v"), client.get(&url)] {
            let start = Instant::now();
            let (status, body) = send(request).await;
            assert!(status < 300, "{status} {body}");
            assert!(start.elapsed() <= MAX_PAUSE, "{:?}", start.elapsed());
        }
    }
}

#[test]
fn clients_of_other_members_get_no_error() {
    simulator::test(async |world| {
        let mut nodes = three_nodes(&world).await;
        let client = Client::new();
        for _ in 0..6 {
            nodes.rotate_left(1);
            let [stopping, near, far] = &mut nodes;
            // The messages of the next leader overtake the last replies of the stopping member.
            let slow = Link { delay: Duration::from_millis(40), ..Link::LAN };
            let fast = Link { delay: Duration::from_millis(3), ..Link::LAN };
            world.set_link(stopping.machine(), far.machine(), slow);
            world.set_link(stopping.machine(), near.machine(), fast);
            let is_running = Cell::new(true);
            let others = [&*near, &*far];
            let clients = (0..8).map(|key| use_key(&client, others[key % 2], key, &is_running));
            let stop = async {
                sleep(Duration::from_millis(200)).await;
                stopping.drain().await;
                is_running.set(false);
            };
            tokio::join!(join_all(clients), stop);
            world.set_link(stopping.machine(), far.machine(), fast);
            stopping.start().await;
            let is_safe = async || status_of(near.get("/v1/node/safe-to-stop")).await == 200;
            eventually("the next member may stop", is_safe).await;
        }
    });
}
