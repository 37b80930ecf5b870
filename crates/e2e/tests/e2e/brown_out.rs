//! Most of the capacity behind a gateway goes away for a while, and comes back.
//!
//! Whoever repeats everything that fails keeps such a service down for good: `resilience` has that as a
//! simulation (`tests/it/metastable.rs`), and one of a fleet with its breakers (`tests/it/fleet.rs`). Here
//! are a real gateway and endpoints that can do only so much.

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
use tokio::time::{Instant, interval, sleep, timeout};

use crate::node::Node;

const ENDPOINTS: usize = 5;
/// Of these.
const FAILING: usize = 3;
/// One request at a time: 50 a second, 250 all together.
const WORK: Duration = Duration::from_millis(20);
/// Whoever waits longer is refused.
const QUEUE: Duration = Duration::from_millis(100);
/// 150 requests a second: more than two endpoints can do.
const EVERY: Duration = Duration::from_micros(6_667);
/// How long most of them are away.
const AWAY: Duration = Duration::from_secs(10);
/// Longest acceptable time from the return of the endpoints to full goodput.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Extra requests for every hundred, and in each second: the gateway's defaults.
const BUDGET: (u64, u64) = (10, 3);

struct Endpoint {
    place: Semaphore,
    is_away: AtomicBool,
    seen: AtomicU64,
}

async fn work(State(endpoint): State<Arc<Endpoint>>) -> StatusCode {
    endpoint.seen.fetch_add(1, Relaxed);
    if endpoint.is_away.load(Relaxed) {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    let Ok(place) = timeout(QUEUE, endpoint.place.acquire()).await else {
        return StatusCode::SERVICE_UNAVAILABLE;
    };
    sleep(WORK).await;
    drop(place);
    StatusCode::OK
}

async fn endpoints(tasks: &mut JoinSet<()>) -> (Vec<Arc<Endpoint>>, Vec<String>) {
    let mut endpoints = (Vec::new(), Vec::new());
    for _ in 0..ENDPOINTS {
        let (place, is_away, seen) = (Semaphore::new(1), AtomicBool::new(false), AtomicU64::new(0));
        let endpoint = Arc::new(Endpoint { place, is_away, seen });
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        endpoints.1.push(format!("\"http://{}\"", listener.local_addr().expect("its address")));
        // The gateway probes every endpoint once a second. Probes are not retries, so they must
        // neither be counted nor use capacity.
        let router = Router::new().route("/x", get(work)).fallback(|| async { StatusCode::OK });
        let router = router.with_state(Arc::clone(&endpoint));
        tasks.spawn(async move { axum::serve(listener, router).await.expect("it serves") });
        endpoints.0.push(endpoint);
    }
    endpoints
}

/// Who asks, whatever becomes of it.
#[derive(Default)]
struct Callers {
    sent: AtomicU64,
    /// Requests that ended, and those of them that were served.
    ended: AtomicU64,
    served: AtomicU64,
}

impl Callers {
    async fn run(self: Arc<Self>, client: reqwest::Client, url: String) {
        let mut turns = interval(EVERY);
        let mut requests = JoinSet::new();
        loop {
            turns.tick().await;
            while requests.try_join_next().is_some() {}
            self.sent.fetch_add(1, Relaxed);
            let (callers, request) = (Arc::clone(&self), client.get(&url));
            requests.spawn(async move {
                let answer = request.timeout(Duration::from_secs(5)).send().await;
                if answer.is_ok_and(|answer| answer.status() == 200) {
                    callers.served.fetch_add(1, Relaxed);
                }
                callers.ended.fetch_add(1, Relaxed);
            });
        }
    }

    /// The share of requests that are served in half a second, in percent.
    async fn goodput(&self) -> u64 {
        let now = || (self.ended.load(Relaxed), self.served.load(Relaxed));
        let before = now();
        sleep(Duration::from_millis(500)).await;
        let after = now();
        (after.1 - before.1) * 100 / (after.0 - before.0).max(1)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_are_served_again_soon_after_the_capacity_is_back() {
    let mut tasks = JoinSet::new();
    let (endpoints, urls) = endpoints(&mut tasks).await;
    let settings = format!("[upstreams.broker]\nendpoints = [{}]\n", urls.join(", "));
    let gateway = Node::start_with("gateway", &settings).await;
    let callers = Arc::new(Callers::default());
    let began = Instant::now();
    tasks.spawn(callers.clone().run(gateway.client().clone(), gateway.url("/broker/x")));
    eventually("everybody is served", || async { callers.goodput().await >= 99 }).await;

    let away = |is_away| {
        endpoints[..FAILING].iter().for_each(|endpoint| endpoint.is_away.store(is_away, Relaxed));
    };
    away(true);
    let before = callers.served.load(Relaxed);
    sleep(AWAY).await;
    let served = callers.served.load(Relaxed) - before;
    away(false);
    let back = Instant::now();
    eventually_within(RECOVERY_TIMEOUT, "everybody is served again", || async {
        callers.goodput().await >= 99
    })
    .await;
    let recovery = back.elapsed();

    // The load is still running. In this order, every request in `seen` is also in `sent`.
    let seen: u64 = endpoints.iter().map(|endpoint| endpoint.seen.load(Relaxed)).sum();
    let sent = callers.sent.load(Relaxed);
    assert!(seen > served, "the endpoints counted only {seen} requests");
    let extra = seen.saturating_sub(sent);
    let allowed = sent * BUDGET.0 / 100 + (began.elapsed().as_secs() + 1) * BUDGET.1;
    println!(
        "served {served} while most were away, all again after {recovery:?}; {extra} repeats of \
         {sent}, {allowed} allowed"
    );
    assert!(extra <= allowed, "{extra} repeats of {sent}, {allowed} allowed");
}
