//! Ten endpoints behind the policies that a gateway puts together: a choice by latency, a breaker for each, an
//! end to every attempt, and retries that all pay from one budget.
//!
//! For ten seconds something befalls the fleet. What is asked then: are callers served again within five seconds
//! of its end, and did retries stay within their budget all the time?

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
/// Milliseconds between two requests: 250 a second, of some 550 that all together can serve.
const EVERY: Range<u64> = 2..7;
/// How long a request is worked on: how many of a hundred, and milliseconds.
const WORK: [(u64, u64); 3] = [(80, 10), (95, 30), (100, 110)];
/// An endpoint refuses what would have to wait for longer.
const QUEUE_MS: u64 = 200;
/// A caller gives up an attempt after this, and the request after three times as long.
const PATIENCE_MS: u64 = 1000;
/// When something is wrong, in seconds; and when everybody has to be served again.
const TROUBLE: Range<u64> = 10..20;
const JUDGED: Range<u64> = 25..40;

/// What befalls the fleet.
#[derive(Clone, Copy, Debug)]
struct Case {
    /// So many of them.
    endpoints: usize,
    trouble: Trouble,
    /// Every other second only.
    flaps: bool,
    /// Requests that are served all the same, in percent.
    least: u64,
}

impl Case {
    fn trouble(&self, endpoint: usize, now_ms: u64) -> Trouble {
        let second = now_ms / 1000;
        let pauses = self.flaps && !second.is_multiple_of(2);
        let is_troubled = TROUBLE.contains(&second) && endpoint < self.endpoints && !pauses;
        if is_troubled { self.trouble } else { Trouble::None }
    }
}

/// What is wrong with an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    None,
    /// Connections are refused.
    Gone,
    /// Everything takes ten times as long.
    Slow,
    /// Every second answer is a 503.
    Partial,
}

/// The time of one run.
#[derive(Clone, Default)]
struct Time(sim::Clock);

impl Clock for Time {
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
    began_ms: u64,
    retries: u32,
    tried: Tried,
}

enum Event {
    Arrival,
    Attempt(Request),
    End(Request, Picked<usize, (), Time>, Option<Failure>),
}

struct Fleet {
    clock: sim::Clock,
    set: EndpointSet<usize, (), Time>,
    budget: Budget,
    events: Events<Event>,
    /// When each endpoint is through with what it has taken.
    busy_until: [u64; ENDPOINTS],
    case: Case,
    seen: Seen,
}

/// By the second in which a request came.
struct Seen {
    requests: [u64; 40],
    served: [u64; 40],
    retries: u64,
}

impl Seen {
    const fn new() -> Self {
        Self { requests: [0; 40], served: [0; 40], retries: 0 }
    }

    /// Requests that were served, in percent.
    fn goodput(&self, seconds: Range<u64>) -> u64 {
        let seconds = seconds.start as usize..seconds.end as usize;
        let sum = |of: &[u64; 40]| of[seconds.clone()].iter().sum::<u64>();
        sum(&self.served) * 100 / sum(&self.requests)
    }

    /// Retries for which the default budget has no room.
    fn overdrawn(&self) -> u64 {
        let budget::Config { permille, floor_per_second } = budget::Config::default();
        let requests: u64 = self.requests.iter().sum();
        let allowed = requests * u64::from(permille) / 1000 + 40 * u64::from(floor_per_second);
        self.retries.saturating_sub(allowed)
    }
}

impl Fleet {
    fn run(case: Case, budget: budget::Config, seed: u64) -> Seen {
        RANDOM.set(Rng::new(seed));
        let clock = sim::Clock::default();
        let set = EndpointSet::with(Config::default(), Time(clock.clone()), random);
        set.replace(0..ENDPOINTS, |_| ());
        let budget = Budget::new(budget, clock.now());
        let (events, busy_until, seen) = (Events::default(), [0; ENDPOINTS], Seen::new());
        let mut fleet = Self { clock, set, budget, events, busy_until, case, seen };
        fleet.events.add(0, Event::Arrival);
        while let Some((at_ms, event)) = fleet.events.pop() {
            let past = fleet.clock.elapsed();
            fleet.clock.advance(Duration::from_millis(at_ms).saturating_sub(past));
            fleet.happens(at_ms, event);
        }
        fleet.seen
    }

    fn happens(&mut self, now_ms: u64, event: Event) {
        match event {
            Event::Arrival if now_ms < 40_000 => {
                self.seen.requests[now_ms as usize / 1000] += 1;
                self.budget.record_request(self.clock.now());
                self.events.add(
                    now_ms + EVERY.start + random() % (EVERY.end - EVERY.start),
                    Event::Arrival,
                );
                self.attempt(
                    now_ms,
                    Request { began_ms: now_ms, retries: 0, tried: Tried::default() },
                );
            }
            Event::Arrival => (),
            Event::Attempt(request) => self.attempt(now_ms, request),
            Event::End(request, picked, None) => {
                picked.report(Report::Answered);
                self.seen.served[request.began_ms as usize / 1000] += 1;
            }
            Event::End(request, picked, Some(failure)) => {
                picked.report(Report::Failed { retry_after: None });
                self.failed(now_ms, request, failure);
            }
        }
    }

    fn attempt(&mut self, now_ms: u64, request: Request) {
        // Nobody can be asked: nothing is left to try.
        let Ok(picked) = self.set.pick(&request.tried) else { return };
        let (took_ms, failure) = self.answer(picked.endpoint.key, now_ms);
        self.events.add(now_ms + took_ms, Event::End(request, picked, failure));
    }

    /// When an endpoint answers, and how.
    fn answer(&mut self, endpoint: usize, now_ms: u64) -> (u64, Option<Failure>) {
        let unavailable =
            Failure::Status { status: StatusCode::SERVICE_UNAVAILABLE, retry_after: None };
        let trouble = self.case.trouble(endpoint, now_ms);
        let waits_ms = self.busy_until[endpoint].saturating_sub(now_ms);
        let luck = random() % 100;
        let work_ms =
            WORK.into_iter().find(|(most, _)| luck < *most).map_or(0, |(_, work_ms)| work_ms);
        match trouble {
            Trouble::Gone => return (1, Some(Failure::NotSent)),
            Trouble::Partial if random().is_multiple_of(2) => return (1, Some(unavailable)),
            _ if waits_ms > QUEUE_MS => return (1, Some(unavailable)),
            _ => (),
        }
        let took_ms = waits_ms + if trouble == Trouble::Slow { 10 * work_ms } else { work_ms };
        self.busy_until[endpoint] = now_ms + took_ms;
        match took_ms {
            // The work is done all the same.
            PATIENCE_MS.. => (PATIENCE_MS, Some(Failure::NoResponse)),
            _ => (took_ms, None),
        }
    }

    fn failed(&mut self, now_ms: u64, request: Request, failure: Failure) {
        let left_ms = (request.began_ms + 3 * PATIENCE_MS).saturating_sub(now_ms);
        let call = Call {
            repeat: Repeat::Safe,
            body: BodyState::Complete,
            retries: request.retries,
            remaining: Duration::from_millis(left_ms),
            typical: Duration::from_millis(20),
        };
        if let Decision::RetryAfter(wait) = Policy::default().decide(call, failure, random())
            && self.budget.try_take(self.clock.now())
        {
            self.seen.retries += 1;
            let retry = Request { retries: request.retries + 1, ..request };
            self.events.add(now_ms + wait.as_millis() as u64, Event::Attempt(retry));
        }
    }
}

const CASES: [Case; 4] = [
    Case { endpoints: 6, trouble: Trouble::Gone, flaps: false, least: 50 },
    Case { endpoints: 6, trouble: Trouble::Slow, flaps: false, least: 50 },
    Case { endpoints: 3, trouble: Trouble::Partial, flaps: false, least: 95 },
    Case { endpoints: 3, trouble: Trouble::Gone, flaps: true, least: 95 },
];

#[test]
fn callers_are_served_again_within_five_seconds_and_retries_keep_to_their_budget() {
    for seed in seeds(10) {
        for case in CASES {
            let seen = Fleet::run(case, budget::Config::default(), seed);
            let seconds = [0..TROUBLE.start, TROUBLE, JUDGED];
            let [before, meanwhile, after] = seconds.map(|seconds| seen.goodput(seconds));
            let all = format!("{before}, {meanwhile}, {after} % are served, {case:?}, seed {seed}");
            assert!(before >= 99 && case.least <= meanwhile && after >= 99, "{all}");
            assert_eq!(seen.overdrawn(), 0, "{} retries: {all}", seen.retries);
        }
    }
}

/// The same fleet shows what the budget is for.
#[test]
fn without_a_budget_retries_multiply_what_the_fleet_has_to_bear() {
    let unbounded = budget::Config { permille: 1_000_000, floor_per_second: 0 };
    assert!(Fleet::run(CASES[0], unbounded, 1).overdrawn() > 0);
}
