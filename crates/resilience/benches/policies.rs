//! Per-call overhead of the policies, which every proxied request pays:
//! `cargo bench -p resilience`.
//!
//! Target: less than 3 µs for all policies together, which is 5% of the cost of a proxied request.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use criterion::{Criterion, criterion_group, criterion_main};
use resilience::adaptive::{self, AdaptiveLimit, Priority};
use resilience::balance::{
    self, EndpointSet, Load, LoadConfig, Report, Sample, Strategy, Tried, least_latency,
};
use resilience::breaker::{self, CircuitBreaker, Outcome};
use resilience::budget::{self, Budget};
use resilience::deadline::{Deadline, parse_ms};
use resilience::hedge::{self, Latencies};
use resilience::limit::PermitCounter;
use resilience::rate::{KeyedLimit, Quota, RateLimit};
use resilience::retry::{BodyState, Call, Failure, Policy, Repeat};
use resilience::throttle::{self, ClientThrottle};
use sim::Rng;

const MILLISECOND: Duration = Duration::from_millis(1);

fn retry(c: &mut Criterion) {
    let call = Call {
        repeat: Repeat::Safe,
        body: BodyState::Complete,
        retries: 0,
        remaining: Duration::from_secs(15),
        typical: MILLISECOND,
    };
    let mut rng = Rng::new(1);
    c.bench_function("retry/decide", |b| {
        b.iter(|| Policy::default().decide(black_box(call), Failure::NoResponse, rng.next_u64()));
    });
}

fn budget(c: &mut Criterion) {
    let start = sim::start();
    let mut calls = 0_u32;
    let budget = Budget::new(budget::Config::default(), start);
    // Simulates 1,000,000 calls per second.
    let mut now = || {
        calls += 1;
        start + Duration::from_micros(u64::from(calls))
    };
    c.bench_function("budget/record_request", |b| b.iter(|| budget.record_request(now())));
    c.bench_function("budget/try_take", |b| b.iter(|| black_box(budget.try_take(now()))));
}

fn breaker(c: &mut Criterion) {
    for (name, outcome) in [("closed", Outcome::Success), ("flapping", Outcome::Failure)] {
        let mut now = sim::start();
        let breaker = CircuitBreaker::new(breaker::Config::default(), now);
        c.bench_function(&format!("breaker/{name}"), |b| {
            b.iter(|| {
                now += MILLISECOND;
                if let Ok(permit) = breaker.try_admit(black_box(now)) {
                    breaker.record(permit, black_box(outcome), now, 0);
                }
            });
        });
    }
}

fn balance(c: &mut Criterion) {
    let start = sim::start();
    let loads: Vec<_> = (0..8).map(|_| Arc::new(Load::new(LoadConfig::default(), start))).collect();
    let mut rng = Rng::new(1);
    let mut now = start;
    c.bench_function("balance/least_latency of 8, with its sample", |b| {
        b.iter(|| {
            now += MILLISECOND;
            let cost = |index: usize| loads[index].cost(now);
            let index =
                least_latency(8, |_| true, cost, rng.next_u64()).expect("the set is not empty");
            loads[index].begin().finish(Sample::Answered(MILLISECOND), now);
        });
    });
    let set = EndpointSet::<u32, ()>::new(balance::Config::default());
    set.replace(0..8, |_| ());
    let strategies = [
        ("least latency", Strategy::LeastLatency),
        ("round robin", Strategy::RoundRobin),
        ("affinity", Strategy::Affinity(7)),
    ];
    for (name, strategy) in strategies {
        c.bench_function(&format!("balance/set of 8, {name}, pick and report, real clock"), |b| {
            b.iter(|| {
                let picked =
                    set.pick_by(strategy, &Tried::default()).expect("all endpoints are healthy");
                picked.report(Report::Answered);
            });
        });
    }
}

fn admission(c: &mut Criterion) {
    let start = sim::start();
    let mut rng = Rng::new(1);
    let mut calls = 0_u32;
    let mut now = || {
        calls += 1;
        start + Duration::from_micros(u64::from(calls))
    };
    let quota = Quota::per_second(2_000_000);
    let limit = RateLimit::new(quota, start);
    c.bench_function("rate/one for all", |b| b.iter(|| limit.try_take(1, now())));
    let limit = KeyedLimit::new(quota, 10_000, start);
    let mut key = 0_u32;
    c.bench_function("rate/by key, 10,000 keys", |b| {
        b.iter(|| {
            key = (key + 1) % 10_000;
            limit.try_take(&key, 1, now())
        });
    });
    let limit = AdaptiveLimit::new(adaptive::Config::default(), start);
    c.bench_function("adaptive/begin and finish", |b| {
        b.iter(|| {
            limit.try_begin(Priority::Normal).expect("only one call is in flight");
            limit.finish(Some(MILLISECOND), now());
        });
    });
    let throttle = ClientThrottle::new(throttle::Config::default(), start);
    c.bench_function("throttle/send and accept", |b| {
        b.iter(|| {
            let now = now();
            throttle.try_send(now, rng.next_u64()).expect("every call is accepted");
            throttle.accepted(now);
        });
    });
    let latencies = Latencies::new(hedge::Config::default(), start);
    c.bench_function("hedge/record and look", |b| {
        b.iter(|| {
            latencies.record(MILLISECOND, now());
            latencies.delay()
        });
    });
}

fn deadline_and_limit(c: &mut Criterion) {
    let now: Instant = sim::start();
    c.bench_function("deadline/parse and forward", |b| {
        b.iter(|| {
            let remaining = parse_ms(black_box("15000")).expect("the header is valid");
            Deadline::after(now, remaining).header(now + MILLISECOND)
        });
    });
    let permits = PermitCounter::new(1024);
    c.bench_function("limit/enter and leave", |b| b.iter(|| drop(permits.try_enter())));
}

criterion_group!(benches, retry, budget, breaker, balance, admission, deadline_and_limit);
criterion_main!(benches);
