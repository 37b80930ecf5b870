//! Brownout: most of the capacity behind a gateway disappears for a while and then returns.
//!
//! Unlimited retries would keep such a service down permanently (a metastable failure).
//! `resilience` simulates this in `tests/it/metastable.rs`, and a fleet with circuit breakers in
//! `tests/it/fleet.rs`. This test uses a real gateway and endpoints of limited capacity.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use testkit::{eventually, eventually_within};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::node::Node;

const ENDPOINTS: usize = 5;
/// Number of endpoints that fail.
const FAILING: usize = 3;
/// Each endpoint serves one request at a time: 20 per second, 100 in total.
const SERVICE_DELAY: Duration = Duration::from_millis(50);
/// An endpoint rejects a request that has waited this long.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(250);
/// 60 requests per second: more than two endpoints can serve, but few enough for an unoptimized
/// gateway on a busy machine.
const REQUEST_INTERVAL: Duration = Duration::from_micros(16_667);
/// Duration of the outage.
const OUTAGE: Duration = Duration::from_secs(10);
/// Longest acceptable time from the return of the endpoints to full goodput.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The gateway's default retry budget: percent of requests, and floor per second.
const BUDGET_PERCENT: u64 = 10;
const BUDGET_PER_SECOND: u64 = 3;

struct Endpoint {
    permit: Semaphore,
    is_down: AtomicBool,
    received: AtomicU64,
}

async fn work(State(endpoint): State<Arc<Endpoint>>) -> StatusCode {
    endpoint.received.fetch_add(1, Relaxed);
    if endpoint.is_down.load(Relaxed) {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    let Ok(permit) = timeout(QUEUE_TIMEOUT, endpoint.permit.acquire()).await else {
        return StatusCode::SERVICE_UNAVAILABLE;
    };
    sleep(SERVICE_DELAY).await;
    drop(permit);
    StatusCode::OK
}

async fn endpoints(tasks: &mut JoinSet<()>) -> (Vec<Arc<Endpoint>>, Vec<String>) {
    let mut endpoints = Vec::new();
    let mut urls = Vec::new();
    for _ in 0..ENDPOINTS {
        let permit = Semaphore::new(1);
        let is_down = AtomicBool::new(false);
        let received = AtomicU64::new(0);
        let endpoint = Arc::new(Endpoint { permit, is_down, received });
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        urls.push(format!("\"http://{}\"", listener.local_addr().expect("its address")));
        // The gateway probes every endpoint once a second. Probes are not retries, so they must
        // neither be counted nor use capacity.
        let router = Router::new().route("/x", get(work)).fallback(|| async { StatusCode::OK });
        let router = router.with_state(Arc::clone(&endpoint));
        tasks.spawn(async move { axum::serve(listener, router).await.expect("the server runs") });
        endpoints.push(endpoint);
    }
    (endpoints, urls)
}

/// An open-loop load generator, whose rate does not depend on the responses.
#[derive(Default)]
struct Callers {
    sent: AtomicU64,
    /// Completed requests, and the successful ones among them.
    completed: AtomicU64,
    served: AtomicU64,
}

impl Callers {
    async fn run(self: Arc<Self>, client: reqwest::Client, url: String) {
        let mut ticks = interval(REQUEST_INTERVAL);
        // After a stall of this process, a burst of the missed requests would be a second overload.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut requests = JoinSet::new();
        loop {
            ticks.tick().await;
            while requests.try_join_next().is_some() {}
            self.sent.fetch_add(1, Relaxed);
            let callers = Arc::clone(&self);
            let request = client.get(&url);
            requests.spawn(async move {
                let response = request.timeout(Duration::from_secs(5)).send().await;
                if response.is_ok_and(|response| response.status() == 200) {
                    callers.served.fetch_add(1, Relaxed);
                }
                callers.completed.fetch_add(1, Relaxed);
            });
        }
    }

    /// Measures the percentage of successful requests over one second.
    async fn goodput(&self) -> u64 {
        let completed_before = self.completed.load(Relaxed);
        let served_before = self.served.load(Relaxed);
        sleep(Duration::from_secs(1)).await;
        let completed = self.completed.load(Relaxed) - completed_before;
        let served = self.served.load(Relaxed) - served_before;
        served * 100 / completed.max(1)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn goodput_recovers_soon_after_capacity_returns() {
    let mut tasks = JoinSet::new();
    let (endpoints, urls) = endpoints(&mut tasks).await;
    let settings = format!("[upstreams.broker]\nendpoints = [{}]\n", urls.join(", "));
    let gateway = Node::start_with("gateway", &settings).await;
    let callers = Arc::new(Callers::default());
    let started = Instant::now();
    tasks.spawn(callers.clone().run(gateway.client().clone(), gateway.url("/broker/x")));
    eventually("goodput is full", || async { callers.goodput().await >= 99 }).await;

    let set_down = |is_down| {
        endpoints[..FAILING].iter().for_each(|endpoint| endpoint.is_down.store(is_down, Relaxed));
    };
    set_down(true);
    let before = callers.served.load(Relaxed);
    sleep(OUTAGE).await;
    let served = callers.served.load(Relaxed) - before;
    set_down(false);
    let restored = Instant::now();
    eventually_within(RECOVERY_TIMEOUT, "goodput is full again", || async {
        callers.goodput().await >= 99
    })
    .await;
    let recovery = restored.elapsed();

    // The load is still running. With this read order, every request in `received` is also in
    // `sent`.
    let received: u64 = endpoints.iter().map(|endpoint| endpoint.received.load(Relaxed)).sum();
    let sent = callers.sent.load(Relaxed);
    assert!(received > served, "the endpoints counted only {received} requests");
    let extra = received.saturating_sub(sent);
    let allowed =
        sent * BUDGET_PERCENT / 100 + (started.elapsed().as_secs() + 1) * BUDGET_PER_SECOND;
    println!(
        "served {served} during the outage, recovered after {recovery:?}; {extra} retries of \
         {sent}, {allowed} allowed"
    );
    assert!(extra <= allowed, "{extra} retries of {sent}, {allowed} allowed");
}
