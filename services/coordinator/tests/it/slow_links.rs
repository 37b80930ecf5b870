//! A member whose links lose nothing, but have a low bandwidth.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Client;
use serde_json::Value;
use simulator::Link;
use tokio::time::{Instant, sleep};

use crate::cluster_fixture::{Node, body_of, send, three_nodes};

/// Writes through `node` for `seconds` without retries, and returns the number of writes.
async fn write_for(node: &Node, seconds: u64) -> usize {
    let http = Client::new();
    let end = Instant::now() + Duration::from_secs(seconds);
    let client = async |key: usize| {
        let url = node.url(&format!("/v1/kv/{key}"));
        let mut count = 0_usize;
        while Instant::now() < end {
            let (status, body) = send(http.put(&url).body("v".repeat(32 << 10))).await;
            assert!(status < 300, "{status} {body}");
            sleep(Duration::from_millis(200)).await;
            count += 1;
        }
        count
    };
    join_all((0..4).map(client)).await.into_iter().sum()
}

#[test]
fn leader_behind_slow_link_transfers_leadership_and_fails_no_write() {
    simulator::test(async |world| {
        let [a, b, c] = three_nodes(&world).await;
        a.lead().await;
        let usual = write_for(&b, 4).await;
        let others = [b.machine().clone(), c.machine().clone()];
        world.set_links(a.machine(), &others, Link::megabits(1));
        write_for(&b, 15).await;
        let cluster: Value = serde_json::from_str(&body_of(b.get("/v1/cluster")).await).unwrap();
        assert!(cluster["leader"] == "b" || cluster["leader"] == "c", "{cluster}");
        let beside_slow_link = write_for(&b, 4).await;
        assert!(10 * beside_slow_link >= 9 * usual, "{beside_slow_link} instead of {usual}");

        world.heal();
        a.put("caught-up").await;
    });
}
