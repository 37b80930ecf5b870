//! Simulates 10 endpoints behind the policies of a gateway: least-latency balancing, circuit
//! breakers, per-attempt timeouts, and retries with a shared budget.
//!
//! A fault affects the fleet for 10 seconds. Goodput must recover within 5 seconds after it ends,
//! and retries must stay within their budget.

use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, Instant};

use http::StatusCode;
use resilience::Clock;
use resilience::balance::{Config, EndpointSet, Picked, Report, Tried};
use resilience::budget::{self, Budget};
use resilience::retry::{BodyState, Call, Decision, Failure, Policy, Repeat};
use sim::{Events, Rng, seeds};

const ENDPOINTS: usize = 10;
/// Time between two requests. It gives 250 requests per second, against a capacity of about 550.
const ARRIVAL_GAP_MS: Range<u64> = 2..7;
/// Service time distribution: cumulative percentage and milliseconds.
const SERVICE_TIMES: [(u64, u64); 3] = [(80, 10), (95, 30), (100, 110)];
/// An endpoint rejects a request that would queue for longer than this.
const MAX_QUEUE_MS: u64 = 200;
/// Timeout of an attempt. A request times out after 3 times as long.
const ATTEMPT_TIMEOUT_MS: u64 = 1000;
/// The seconds in which the fault is active.
const FAULT_SECONDS: Range<u64> = 10..20;
/// The seconds in which goodput must have recovered.
const RECOVERED_SECONDS: Range<u64> = 25..40;

/// A fault scenario.
#[derive(Clone, Copy, Debug)]
struct Case {
    /// Number of affected endpoints.
    endpoints: usize,
    fault: Fault,
    /// If true, the fault is active only in every other second.
    flaps: bool,
    /// Minimum goodput during the fault, in percent.
    min_goodput: u64,
}

impl Case {
    fn fault(&self, endpoint: usize, now_ms: u64) -> Fault {
        let second = now_ms / 1000;
        let pauses = self.flaps && !second.is_multiple_of(2);
        let is_faulty = FAULT_SECONDS.contains(&second) && endpoint < self.endpoints && !pauses;
        if is_faulty { self.fault } else { Fault::None }
    }
}

/// The fault of one endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Connections are refused.
    Down,
    /// Requests take 10 times as long.
    Slow,
    /// Half of the responses are 503.
    Partial,
}

/// The simulated clock.
#[derive(Clone, Default)]
struct SimClock(sim::Clock);

impl Clock for SimClock {
    fn now(&self) -> Instant {
        self.0.now()
    }
}

thread_local! {
    static RANDOM: RefCell<Rng> = RefCell::new(Rng::new(0));
}

fn random() -> u64 {
    RANDOM.with_borrow_mut(Rng::next_u64)
}

struct Request {
    start_ms: u64,
    retries: u32,
    tried: Tried,
}

enum Event {
    Arrival,
    Attempt(Request),
    End(Request, Picked<usize, (), SimClock>, Option<Failure>),
}

struct Fleet {
    clock: sim::Clock,
    set: EndpointSet<usize, (), SimClock>,
    budget: Budget,
    events: Events<Event>,
    /// The time at which each endpoint has finished its queued work.
    busy_until: [u64; ENDPOINTS],
    case: Case,
    stats: Stats,
}

/// Request counts, indexed by the second of arrival.
struct Stats {
    requests: [u64; 40],
    served: [u64; 40],
    retries: u64,
}

impl Stats {
    const fn new() -> Self {
        Self { requests: [0; 40], served: [0; 40], retries: 0 }
    }

    /// Returns the percentage of requests that were served.
    fn goodput(&self, seconds: Range<u64>) -> u64 {
        let seconds = seconds.start as usize..seconds.end as usize;
        let sum = |counts: &[u64; 40]| counts[seconds.clone()].iter().sum::<u64>();
        sum(&self.served) * 100 / sum(&self.requests)
    }

    /// Returns the number of retries in excess of the default budget.
    fn overdrawn(&self) -> u64 {
        let budget::Config { permille, floor_per_second } = budget::Config::default();
        let requests: u64 = self.requests.iter().sum();
        let allowed = requests * u64::from(permille) / 1000 + 40 * u64::from(floor_per_second);
        self.retries.saturating_sub(allowed)
    }
}

impl Fleet {
    fn run(case: Case, budget: budget::Config, seed: u64) -> Stats {
        RANDOM.set(Rng::new(seed));
        let clock = sim::Clock::default();
        let set = EndpointSet::with(Config::default(), SimClock(clock.clone()), random);
        set.replace(0..ENDPOINTS, |_| ());
        let budget = Budget::new(budget, clock.now());
        let events = Events::default();
        let busy_until = [0; ENDPOINTS];
        let stats = Stats::new();
        let mut fleet = Self { clock, set, budget, events, busy_until, case, stats };
        fleet.events.add(0, Event::Arrival);
        while let Some((at_ms, event)) = fleet.events.pop() {
            let elapsed = fleet.clock.elapsed();
            fleet.clock.advance(Duration::from_millis(at_ms).saturating_sub(elapsed));
            fleet.handle_event(at_ms, event);
        }
        fleet.stats
    }

    fn handle_event(&mut self, now_ms: u64, event: Event) {
        match event {
            Event::Arrival if now_ms < 40_000 => {
                self.stats.requests[now_ms as usize / 1000] += 1;
                self.budget.record_request(self.clock.now());
                self.events.add(
                    now_ms
                        + ARRIVAL_GAP_MS.start
                        + random() % (ARRIVAL_GAP_MS.end - ARRIVAL_GAP_MS.start),
                    Event::Arrival,
                );
                self.attempt(
                    now_ms,
                    Request { start_ms: now_ms, retries: 0, tried: Tried::default() },
                );
            }
            Event::Arrival => (),
            Event::Attempt(request) => self.attempt(now_ms, request),
            Event::End(request, picked, None) => {
                picked.report(Report::Answered);
                self.stats.served[request.start_ms as usize / 1000] += 1;
            }
            Event::End(request, picked, Some(failure)) => {
                picked.report(Report::Failed { retry_after: None });
                self.handle_failure(now_ms, request, failure);
            }
        }
    }

    fn attempt(&mut self, now_ms: u64, request: Request) {
        // If every breaker is open, the request fails.
        let Ok(picked) = self.set.pick(&request.tried) else { return };
        let (latency_ms, failure) = self.respond(picked.endpoint.key, now_ms);
        self.events.add(now_ms + latency_ms, Event::End(request, picked, failure));
    }

    /// Returns the latency and the failure, if any, of one attempt.
    fn respond(&mut self, endpoint: usize, now_ms: u64) -> (u64, Option<Failure>) {
        let unavailable =
            Failure::Status { status: StatusCode::SERVICE_UNAVAILABLE, retry_after: None };
        let fault = self.case.fault(endpoint, now_ms);
        let queue_ms = self.busy_until[endpoint].saturating_sub(now_ms);
        let roll = random() % 100;
        let work_ms = SERVICE_TIMES
            .into_iter()
            .find(|(percentile, _)| roll < *percentile)
            .map_or(0, |(_, work_ms)| work_ms);
        match fault {
            Fault::Down => return (1, Some(Failure::NotSent)),
            Fault::Partial if random().is_multiple_of(2) => return (1, Some(unavailable)),
            _ if queue_ms > MAX_QUEUE_MS => return (1, Some(unavailable)),
            _ => (),
        }
        let latency_ms = queue_ms + if fault == Fault::Slow { 10 * work_ms } else { work_ms };
        self.busy_until[endpoint] = now_ms + latency_ms;
        match latency_ms {
            // The endpoint still does the work after the client has timed out.
            ATTEMPT_TIMEOUT_MS.. => (ATTEMPT_TIMEOUT_MS, Some(Failure::NoResponse)),
            _ => (latency_ms, None),
        }
    }

    fn handle_failure(&mut self, now_ms: u64, request: Request, failure: Failure) {
        let remaining_ms = (request.start_ms + 3 * ATTEMPT_TIMEOUT_MS).saturating_sub(now_ms);
        let call = Call {
            repeat: Repeat::Safe,
            body: BodyState::Complete,
            retries: request.retries,
            remaining: Duration::from_millis(remaining_ms),
            typical: Duration::from_millis(20),
        };
        if let Decision::RetryAfter(wait) = Policy::default().decide(call, failure, random())
            && self.budget.try_take(self.clock.now())
        {
            self.stats.retries += 1;
            let retry = Request { retries: request.retries + 1, ..request };
            self.events.add(now_ms + wait.as_millis() as u64, Event::Attempt(retry));
        }
    }
}

const CASES: [Case; 4] = [
    Case { endpoints: 6, fault: Fault::Down, flaps: false, min_goodput: 50 },
    Case { endpoints: 6, fault: Fault::Slow, flaps: false, min_goodput: 50 },
    Case { endpoints: 3, fault: Fault::Partial, flaps: false, min_goodput: 95 },
    Case { endpoints: 3, fault: Fault::Down, flaps: true, min_goodput: 95 },
];

#[test]
fn goodput_recovers_within_5_seconds_and_retries_stay_in_budget() {
    for seed in seeds(10) {
        for case in CASES {
            let stats = Fleet::run(case, budget::Config::default(), seed);
            let seconds = [0..FAULT_SECONDS.start, FAULT_SECONDS, RECOVERED_SECONDS];
            let [before, during, after] = seconds.map(|seconds| stats.goodput(seconds));
            let summary =
                format!("{before}, {during}, {after} % are served, {case:?}, seed {seed}");
            assert!(before >= 99 && during >= case.min_goodput && after >= 99, "{summary}");
            assert_eq!(stats.overdrawn(), 0, "{} retries: {summary}", stats.retries);
        }
    }
}

/// Control experiment: without a budget, the same scenario overdraws it.
#[test]
fn unlimited_retries_exceed_default_budget() {
    let unbounded = budget::Config { permille: 1_000_000, floor_per_second: 0 };
    assert!(Fleet::run(CASES[0], unbounded, 1).overdrawn() > 0);
}
