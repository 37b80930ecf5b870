//! Tests of the circuit breaker with simulated time.

use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
/// The random value that adds no jitter to the open duration.
const NO_JITTER: u64 = 1 << 63;

struct Fixture {
    breaker: CircuitBreaker,
    now: Instant,
}

impl Fixture {
    fn new() -> Self {
        let now = sim::start();
        Self { breaker: CircuitBreaker::new(Config::default(), now), now }
    }

    fn tripped() -> Self {
        let mut fixture = Self::new();
        for _ in 0..5 {
            fixture.call(Outcome::Failure).unwrap();
        }
        fixture
    }

    fn call(&mut self, outcome: Outcome) -> Result<(), Rejected> {
        let permit = self.breaker.try_admit(self.now)?;
        self.breaker.record(permit, outcome, self.now, NO_JITTER);
        Ok(())
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
    }

    fn state(&self) -> State {
        self.breaker.state(self.now)
    }
}

#[test]
fn consecutive_failures_trip_and_success_resets_count() {
    let mut fixture = Fixture::new();
    for outcome in [Outcome::Failure; 4] {
        fixture.call(outcome).unwrap();
    }
    fixture.call(Outcome::Success).unwrap();
    for outcome in [Outcome::Failure; 4] {
        fixture.call(outcome).unwrap();
    }
    assert_eq!(fixture.state(), State::Closed);
    fixture.call(Outcome::Failure).unwrap();
    assert_eq!(fixture.state(), State::Open);
    assert_eq!(fixture.call(Outcome::Success), Err(Rejected { retry_after: SECOND }));
}

#[test]
fn failure_rate_trips_at_min_volume() {
    let mut fixture = Fixture::new();
    for call in 0..19 {
        let outcome = if call % 2 == 0 { Outcome::Failure } else { Outcome::Success };
        fixture.call(outcome).unwrap();
    }
    assert_eq!(fixture.state(), State::Closed, "19 calls are below min_volume");
    fixture.call(Outcome::Failure).unwrap();
    assert_eq!(fixture.state(), State::Open);
}

#[test]
fn failures_older_than_window_are_ignored() {
    let mut fixture = Fixture::new();
    for call in 0..19 {
        let outcome = if call % 2 == 0 { Outcome::Failure } else { Outcome::Success };
        fixture.call(outcome).unwrap();
    }
    fixture.advance(10 * SECOND);
    fixture.call(Outcome::Failure).unwrap();
    assert_eq!(fixture.state(), State::Closed);
}

#[test]
fn half_open_breaker_admits_exactly_one_probe() {
    let mut fixture = Fixture::tripped();
    fixture.advance(SECOND);
    assert!(fixture.breaker.would_admit(fixture.now));
    let probe = fixture.breaker.try_admit(fixture.now).unwrap();
    assert_eq!(fixture.state(), State::HalfOpen);
    for _ in 0..10 {
        assert!(!fixture.breaker.would_admit(fixture.now));
        let rejected = fixture.breaker.try_admit(fixture.now).unwrap_err();
        assert_eq!(rejected.retry_after, SECOND, "the delay is capped at open_min");
    }
    fixture.breaker.record(probe, Outcome::Success, fixture.now, NO_JITTER);
    assert_eq!(fixture.state(), State::Ramping);
}

#[test]
fn lost_probe_is_replaced_after_timeout() {
    let mut fixture = Fixture::tripped();
    fixture.advance(SECOND);
    let lost = fixture.breaker.try_admit(fixture.now).unwrap();
    fixture.advance(Config::default().probe_timeout);
    let next = fixture.breaker.try_admit(fixture.now).unwrap();
    // The late outcome of the lost probe is ignored.
    fixture.breaker.record(lost, Outcome::Failure, fixture.now, NO_JITTER);
    assert_eq!(fixture.state(), State::HalfOpen);
    fixture.breaker.record(next, Outcome::Success, fixture.now, NO_JITTER);
    assert_eq!(fixture.state(), State::Ramping);
}

#[test]
fn cancelled_probe_is_replaced_immediately() {
    let mut fixture = Fixture::tripped();
    fixture.advance(SECOND);
    fixture.call(Outcome::Cancelled).unwrap();
    fixture.call(Outcome::Success).unwrap();
    assert_eq!(fixture.state(), State::Ramping);
}

#[test]
fn cancelled_calls_do_not_affect_failure_count() {
    let mut fixture = Fixture::new();
    for _ in 0..100 {
        fixture.call(Outcome::Cancelled).unwrap();
    }
    for _ in 0..4 {
        fixture.call(Outcome::Failure).unwrap();
    }
    fixture.call(Outcome::Cancelled).unwrap();
    assert_eq!(fixture.state(), State::Closed);
    fixture.call(Outcome::Failure).unwrap();
    assert_eq!(fixture.state(), State::Open);
}

#[test]
fn outcome_from_before_trip_is_ignored() {
    let mut fixture = Fixture::new();
    let slow = fixture.breaker.try_admit(fixture.now).unwrap();
    for _ in 0..5 {
        fixture.call(Outcome::Failure).unwrap();
    }
    fixture.breaker.record(slow, Outcome::Success, fixture.now, NO_JITTER);
    assert_eq!(fixture.state(), State::Open);
}

#[test]
fn open_duration_doubles_until_ramp_completes() {
    let mut fixture = Fixture::tripped();
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        let open_for = SECOND * seconds;
        assert_eq!(fixture.breaker.retry_after(fixture.now), Some(open_for));
        fixture.advance(open_for);
        fixture.call(Outcome::Failure).unwrap();
    }
    fixture.advance(60 * SECOND);
    fixture.call(Outcome::Success).unwrap();
    fixture.advance(10 * SECOND);
    fixture.call(Outcome::Success).unwrap();
    assert_eq!(fixture.state(), State::Closed);
    for _ in 0..5 {
        fixture.call(Outcome::Failure).unwrap();
    }
    assert_eq!(fixture.breaker.retry_after(fixture.now), Some(SECOND));
}

#[test]
fn admitted_share_grows_during_ramp() {
    let mut fixture = Fixture::tripped();
    fixture.advance(SECOND);
    fixture.call(Outcome::Success).unwrap();
    let mut shares = Vec::new();
    for _ in 0..10 {
        let admitted = (0..100)
            .filter(|_| {
                fixture.advance(SECOND / 100);
                fixture.call(Outcome::Success).is_ok()
            })
            .count();
        shares.push(admitted);
    }
    assert!(shares.is_sorted(), "{shares:?}");
    assert!((8..=14).contains(&shares[0]), "{shares:?}");
    assert!((90..=100).contains(&shares[9]), "{shares:?}");
    fixture.advance(SECOND);
    assert!((0..100).all(|_| fixture.call(Outcome::Success).is_ok()));
    assert_eq!(fixture.state(), State::Closed);
}

#[test]
fn would_admit_has_no_side_effects() {
    let mut fixture = Fixture::tripped();
    fixture.advance(SECOND);
    assert!((0..10).all(|_| fixture.breaker.would_admit(fixture.now)));
    assert_eq!(fixture.state(), State::Open);
}

#[test]
fn slow_responses_trip_only_if_enabled() {
    for (slow_permille, state) in [(0, State::Closed), (500, State::Open)] {
        let now = sim::start();
        let config = Config { slow_permille, ..Config::default() };
        let mut fixture = Fixture { breaker: CircuitBreaker::new(config, now), now };
        let permits: Vec<_> =
            (0..50).map(|_| fixture.breaker.try_admit(fixture.now).unwrap()).collect();
        let record = |fixture: &Fixture, range: std::ops::Range<usize>, outcome| {
            for permit in &permits[range] {
                fixture.breaker.record(*permit, outcome, fixture.now, NO_JITTER);
            }
        };
        fixture.advance(5 * SECOND);
        record(&fixture, 0..10, Outcome::Success);
        fixture.advance(SECOND);
        // Long polls do not count as slow.
        record(&fixture, 10..40, Outcome::Waited);
        record(&fixture, 40..49, Outcome::Success);
        assert_eq!(fixture.state(), State::Closed, "only 9 of 19 calls were slow");
        record(&fixture, 49..50, Outcome::Success);
        assert_eq!(fixture.state(), state);
    }
}

/// Although the fast path is lock-free, only one of several racing threads gets the probe.
#[test]
fn concurrent_threads_get_one_probe() {
    for _ in 0..200 {
        let mut fixture = Fixture::tripped();
        fixture.advance(SECOND);
        let breaker = &fixture.breaker;
        let now = fixture.now;
        let admitted = std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..4).map(|_| scope.spawn(|| breaker.try_admit(now).is_ok())).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).filter(|ok| *ok).count()
        });
        assert_eq!(admitted, 1);
    }
}

proptest! {
    /// For any sequence of events, the breaker never panics, never admits two probes concurrently,
    /// and closes once the endpoint is healthy.
    #[test]
    fn breaker_recovers_after_arbitrary_history(
        steps in proptest::collection::vec((0_u64..5_000, 0_u8..4, any::<u64>()), 1..300),
    ) {
        let mut fixture = Fixture::new();
        let mut permits: Vec<Permit> = Vec::new();
        for (gap, kind, random) in steps {
            fixture.advance(Duration::from_millis(gap));
            if kind == 0 {
                if let Ok(permit) = fixture.breaker.try_admit(fixture.now) {
                    let probing = fixture.state() == State::HalfOpen;
                    prop_assert!(!probing || fixture.breaker.try_admit(fixture.now).is_err());
                    permits.push(permit);
                }
            } else if let Some(permit) = permits.pop() {
                let outcome = [Outcome::Success, Outcome::Failure, Outcome::Cancelled];
                fixture.breaker.record(permit, outcome[kind as usize - 1], fixture.now, random);
            }
        }
        for _ in 0..200 {
            fixture.advance(SECOND);
            let _ = fixture.call(Outcome::Success);
        }
        prop_assert_eq!(fixture.state(), State::Closed);
    }
}
