//! A client that compacts the store up to the slowest watch. A `compacted` event therefore fails the run.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sim::Rng;
use tokio::time::sleep;

use super::histories::Positions;
use super::load::endpoint::Endpoint;
use super::load::http::send;

const INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(endpoints: Vec<Endpoint>, positions: Positions, mut rng: Rng) {
    let mut compacted = 0;
    loop {
        sleep(INTERVAL).await;
        let slowest = positions.borrow().iter().copied().min().unwrap();
        if slowest > compacted {
            compacted = slowest;
            let body = json!({ "revision": compacted });
            let endpoint = rng.pick(&endpoints).unwrap();
            send(endpoint.request(Method::POST, "/v3/kv/compaction").json(&body)).await;
        }
    }
}
