//! Metastable failure: a retry storm that outlives its cause.
//!
//! A service loses most of its capacity for 10 seconds. Its queue fills with requests whose clients
//! have timed out and retried, so the restored capacity is spent on responses that no client reads.
//! With 3 attempts per request, this never ends. With a retry budget, the service drains its queue.

use std::collections::VecDeque;
use std::time::Duration;

use resilience::budget::{self, Budget};
use resilience::retry::{BodyState, Call, Decision, Failure, Policy, Repeat};
use sim::Rng;

const TICK: Duration = Duration::from_millis(100);
/// Requests per tick: 80% of the capacity.
const ARRIVALS: u64 = 80;
const CAPACITY: usize = 100;
const DEGRADED_CAPACITY: usize = 40;
/// 5 seconds of work.
const QUEUE_MAX: usize = 5_000;
/// Timeout of an attempt, in ticks.
const TIMEOUT_TICKS: u64 = 10;
const FAULT_START: u64 = 100;
const FAULT_END: u64 = 200;
/// Goodput must have recovered 1 minute after the fault has ended.
const RECOVERED_BY: u64 = FAULT_END + 600;
const END: u64 = RECOVERED_BY + 100;

#[derive(Clone, Copy)]
struct Attempt {
    /// Number of earlier attempts of the same request.
    retries: u32,
    /// The tick at which the attempt times out.
    deadline: u64,
}

struct Service {
    queue: VecDeque<Attempt>,
    /// Retries by the tick at which they are due.
    due: Vec<Vec<Attempt>>,
    budget: Budget,
    rng: Rng,
}

impl Service {
    fn new(permille: u32, seed: u64) -> Self {
        let config = budget::Config { permille, floor_per_second: 3 };
        Self {
            queue: VecDeque::new(),
            due: vec![Vec::new(); END as usize + 100],
            budget: Budget::new(config, sim::start()),
            rng: Rng::new(seed),
        }
    }

    /// Advances by one tick and returns the number of requests that were served in time.
    fn tick(&mut self, tick: u64) -> usize {
        let now = sim::start() + TICK * tick as u32;
        for _ in 0..ARRIVALS {
            self.budget.record_request(now);
            self.offer(Attempt { retries: 0, deadline: tick + TIMEOUT_TICKS }, tick);
        }
        for attempt in std::mem::take(&mut self.due[tick as usize]) {
            self.offer(Attempt { deadline: tick + TIMEOUT_TICKS, ..attempt }, tick);
        }
        let is_degraded = (FAULT_START..FAULT_END).contains(&tick);
        let capacity = if is_degraded { DEGRADED_CAPACITY } else { CAPACITY };
        let work: Vec<_> = self.queue.drain(..capacity.min(self.queue.len())).collect();
        // The service cannot tell that a client has timed out, so it also processes late requests.
        let (served, late): (Vec<_>, Vec<_>) =
            work.into_iter().partition(|attempt| tick < attempt.deadline);
        for attempt in late {
            self.handle_failure(attempt, Failure::NoResponse, tick);
        }
        served.len()
    }

    fn offer(&mut self, attempt: Attempt, tick: u64) {
        if self.queue.len() < QUEUE_MAX {
            self.queue.push_back(attempt);
        } else {
            let status = http::StatusCode::SERVICE_UNAVAILABLE;
            self.handle_failure(attempt, Failure::Status { status, retry_after: None }, tick);
        }
    }

    fn handle_failure(&mut self, attempt: Attempt, failure: Failure, tick: u64) {
        let now = sim::start() + TICK * tick as u32;
        let call = Call {
            repeat: Repeat::Safe,
            body: BodyState::Complete,
            retries: attempt.retries,
            remaining: Duration::from_secs(15),
            typical: Duration::ZERO,
        };
        let decision = Policy::default().decide(call, failure, self.rng.next_u64());
        if let Decision::RetryAfter(wait) = decision
            && self.budget.try_take(now)
        {
            let ticks = wait.as_millis().div_ceil(TICK.as_millis()).max(1) as u64;
            let retry = Attempt { retries: attempt.retries + 1, ..attempt };
            self.due[(tick + ticks) as usize].push(retry);
        }
    }
}

/// Returns the percentage of requests that were served in the last 10 seconds.
fn goodput(permille: u32, seed: u64) -> usize {
    let mut service = Service::new(permille, seed);
    let served: Vec<_> = (0..END).map(|tick| service.tick(tick)).collect();
    let before: usize = served[..FAULT_START as usize].iter().sum();
    assert_eq!(
        before as u64,
        FAULT_START * ARRIVALS,
        "all requests before the fault are served, seed {seed}"
    );
    let after: usize = served[RECOVERED_BY as usize..].iter().sum();
    after * 100 / (ARRIVALS * (END - RECOVERED_BY)) as usize
}

#[test]
fn service_recovers_with_retry_budget() {
    for seed in sim::seeds(5) {
        let percent = goodput(budget::Config::default().permille, seed);
        assert!(percent >= 95, "{percent} % are served, seed {seed}");
    }
}

/// Control experiment: without a budget, the same fault never ends.
#[test]
fn service_stays_down_without_retry_budget() {
    for seed in sim::seeds(5) {
        let percent = goodput(1_000_000, seed);
        assert!(percent < 50, "{percent} % are served, seed {seed}");
    }
}
