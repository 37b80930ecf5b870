//! A client that compacts the store behind the watches. A watch that is told of a compaction fails the run.

use std::collections::VecDeque;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sim::Rng;
use tokio::time::sleep;

use super::histories::Positions;
use super::load::endpoint::Endpoint;
use super::load::http::send;

const INTERVAL: Duration = Duration::from_secs(1);
/// The intervals that the other watches have to pass a revision. Only an interval in which all members
/// deliver events counts.
const GRACE_INTERVALS: usize = 6;

pub(super) async fn run(endpoints: Vec<Endpoint>, positions: Positions, mut rng: Rng) {
    let mut passed = VecDeque::new();
    loop {
        sleep(INTERVAL).await;
        let slowest = positions.borrow().iter().copied().min().unwrap();
        if slowest > passed.back().copied().unwrap_or(0) {
            passed.push_back(slowest);
        }
        if passed.len() > GRACE_INTERVALS {
            let body = json!({ "revision": passed.pop_front() });
            let endpoint = rng.pick(&endpoints).unwrap();
            send(endpoint.request(Method::POST, "/v3/kv/compaction").json(&body)).await;
        }
    }
}
