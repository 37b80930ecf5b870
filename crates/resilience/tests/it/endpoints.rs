//! Load balancing over an `EndpointSet`, with simulated time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use resilience::balance::{Config, EndpointSet, PickError, Report, Strategy, Tried};
use resilience::breaker::State;
use resilience::{Clock, system_random};

/// A clock that the test advances.
#[derive(Clone, Debug, Default)]
struct SimClock(sim::Clock);

impl Clock for SimClock {
    fn now(&self) -> Instant {
        self.0.now()
    }
}

type Set = EndpointSet<&'static str, String, SimClock>;

fn set(strategy: Strategy, keys: &[&'static str]) -> (Set, sim::Clock) {
    let clock = sim::Clock::default();
    let time = SimClock(clock.clone());
    let config = Config { strategy, ..Config::default() };
    let set = EndpointSet::with(config, time, system_random);
    set.replace(keys.iter().copied(), |key| format!("http://{key}"));
    (set, clock)
}

const FAILED: Report = Report::Failed { retry_after: None };

fn fail(set: &Set, key: &str, times: usize) {
    for _ in 0..times {
        let tried = Tried::default();
        loop {
            let picked = set.pick(&tried).unwrap();
            if picked.endpoint.key == key {
                picked.report(FAILED);
                break;
            }
        }
    }
}

#[test]
fn retries_use_different_endpoints_while_available() {
    for strategy in [Strategy::RoundRobin, Strategy::LeastLatency] {
        let (set, _) = set(strategy, &["a", "b", "c"]);
        let tried = Tried::default();
        let mut keys: Vec<_> = (0..3).map(|_| set.pick(&tried).unwrap().endpoint.key).collect();
        keys.sort_unstable();
        assert_eq!(keys, ["a", "b", "c"]);
        set.pick(&tried).expect("the fourth attempt reuses an endpoint");
    }
}

#[test]
fn failing_endpoint_is_skipped_until_probe() {
    let (set, clock) = set(Strategy::RoundRobin, &["a", "b"]);
    fail(&set, "a", 5);
    assert!((0..20).all(|_| set.pick(&Tried::default()).unwrap().endpoint.key == "b"));
    clock.advance(Duration::from_secs(2));
    let probes = (0..20).filter(|_| {
        let picked = set.pick(&Tried::default()).unwrap();
        let probed = picked.endpoint.key == "a";
        // Leave the probe in flight, so that no second one is admitted.
        if probed {
            std::mem::forget(picked)
        } else {
            picked.report(Report::Answered)
        }
        probed
    });
    assert_eq!(probes.count(), 1);
}

#[test]
fn pick_with_all_breakers_open_returns_retry_delay() {
    let (set, clock) = set(Strategy::LeastLatency, &["a"]);
    fail(&set, "a", 5);
    let Err(PickError::AllRejected { retry_after }) = set.pick(&Tried::default()) else {
        panic!("the breaker should be open");
    };
    assert!(
        Duration::from_millis(500) <= retry_after && retry_after <= Duration::from_millis(1500)
    );
    clock.advance(retry_after);
    set.pick(&Tried::default()).unwrap().report(Report::Answered);
    assert_eq!(set.snapshot().iter().next().unwrap().state(), State::Ramping);
    // The only endpoint gets all calls during its ramp, because rejecting them would be an outage.
    assert!((0..20).all(|_| set.pick(&Tried::default()).is_ok()));
    let (empty, _) = self::set(Strategy::RoundRobin, &[]);
    assert!(matches!(empty.pick(&Tried::default()), Err(PickError::Empty)));
}

#[test]
fn replace_preserves_state_of_remaining_endpoints() {
    let (set, _) = set(Strategy::RoundRobin, &["a", "b"]);
    fail(&set, "a", 5);
    set.replace(["a", "c"], |key| format!("new://{key}"));
    let now: BTreeMap<_, _> =
        set.snapshot().iter().map(|e| (e.key, (e.value.clone(), e.state()))).collect();
    assert_eq!(now["a"], ("http://a".to_owned(), State::Open));
    assert_eq!(now["c"], ("new://c".to_owned(), State::Closed));
    assert_eq!(now.len(), 2);
}

#[test]
fn least_latency_prefers_fast_endpoint_and_avoids_fast_failures() {
    for failed in [FAILED, Report::Refused, Report::Erred] {
        let (set, clock) = set(Strategy::LeastLatency, &["fast", "slow", "failing"]);
        let mut calls: BTreeMap<&str, u32> = BTreeMap::new();
        for _ in 0..300 {
            let picked = set.pick(&Tried::default()).unwrap();
            *calls.entry(picked.endpoint.key).or_default() += 1;
            match picked.endpoint.key {
                "fast" => clock.advance(Duration::from_millis(5)),
                "slow" => clock.advance(Duration::from_millis(200)),
                _ => clock.advance(Duration::from_micros(100)),
            }
            let is_failing = picked.endpoint.key == "failing";
            picked.report(if is_failing { failed } else { Report::Answered });
        }
        assert!(calls["fast"] > 150, "{failed:?}: {calls:?}");
        assert!(calls.get("failing").is_none_or(|calls| *calls < 30), "{failed:?}: {calls:?}");
    }
}

/// Every endpoint rejects a request for a full queue, or from a client above its quota.
#[test]
fn equally_rejecting_endpoints_share_load() {
    for rejected_of_ten in [1, 9, 10] {
        let (set, clock) = set(Strategy::LeastLatency, &["a", "b", "c"]);
        let mut calls: BTreeMap<&str, u32> = BTreeMap::new();
        // 1,000 calls per second, 10 of them concurrently.
        for round in 0..1_000 {
            let picks: Vec<_> = (0..10).map(|_| set.pick(&Tried::default()).unwrap()).collect();
            clock.advance(Duration::from_millis(10));
            for (index, picked) in picks.into_iter().enumerate() {
                *calls.entry(picked.endpoint.key).or_default() += 1;
                let is_rejected = (index + round) % 10 < rejected_of_ten;
                picked.report(if is_rejected { Report::Refused } else { Report::Answered });
            }
        }
        assert!(calls.values().all(|calls| *calls > 2_000), "{rejected_of_ten}: {calls:?}");
        assert!(set.snapshot().iter().all(|endpoint| endpoint.state() == State::Closed));
    }
}

#[test]
fn server_errors_eject_endpoint_but_rejections_do_not() {
    for (report, is_ejected) in [(Report::Erred, true), (Report::Refused, false)] {
        let (set, clock) = set(Strategy::RoundRobin, &["a", "b"]);
        for _ in 0..200 {
            let picked = set.pick(&Tried::default()).unwrap();
            let bad = picked.endpoint.key == "b";
            picked.report(if bad { report } else { Report::Answered });
        }
        clock.advance(Duration::from_secs(10));
        set.pick(&Tried::default()).unwrap().report(Report::Answered);
        let ejected = |endpoint| set.ejected_for(endpoint).is_some();
        let ejected: Vec<_> = set.snapshot().iter().map(|endpoint| ejected(endpoint)).collect();
        assert_eq!(ejected, [false, is_ejected], "{report:?}");
        assert!(set.snapshot().iter().all(|endpoint| endpoint.state() == State::Closed));
    }
}

#[test]
fn cancelled_call_is_no_longer_in_flight() {
    let (set, _) = set(Strategy::LeastLatency, &["a"]);
    let calls: Vec<_> = (0..5).map(|_| set.pick(&Tried::default()).unwrap()).collect();
    assert_eq!(set.snapshot().iter().next().unwrap().pending(), 5);
    drop(calls);
    assert_eq!(set.snapshot().iter().next().unwrap().pending(), 0);
    assert_eq!(set.snapshot().iter().next().unwrap().state(), State::Closed);
}
