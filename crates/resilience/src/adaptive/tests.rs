//! Tests of the adaptive limit against a simulated service.

use std::collections::BinaryHeap;

use super::*;

const MS: Duration = Duration::from_millis(1);

/// Keeps as many calls in flight as the limit allows, for `seconds`. The simulated service has
/// `workers` workers that each need `work` per call; further calls queue.
fn saturate(limit: &AdaptiveLimit, now: &mut Instant, workers: u64, work: Duration, seconds: u64) {
    let end = *now + Duration::from_secs(seconds);
    // End and start time of each call in flight, earliest end first.
    let mut calls = BinaryHeap::new();
    let mut free_at: BinaryHeap<_> = (0..workers).map(|_| std::cmp::Reverse(*now)).collect();
    while *now < end {
        while limit.try_begin(Priority::Critical).is_ok() {
            let std::cmp::Reverse(free) = free_at.pop().unwrap();
            let done = free.max(*now) + work;
            free_at.push(std::cmp::Reverse(done));
            calls.push(std::cmp::Reverse((done, *now)));
        }
        let std::cmp::Reverse((done, start)) = calls.pop().unwrap();
        *now = done;
        limit.finish(Some(done - start), done);
    }
    for std::cmp::Reverse((done, _)) in calls {
        *now = done;
        limit.finish(None, done);
    }
}

#[test]
fn limit_converges_and_follows_capacity_changes() {
    let mut now = sim::start();
    let limit = AdaptiveLimit::new(Config::default(), now);
    saturate(&limit, &mut now, 100, 100 * MS, 300);
    let initial = limit.limit();
    assert!((100..=250).contains(&initial), "{initial} for 100 workers");
    // The service loses most of its workers.
    saturate(&limit, &mut now, 30, 100 * MS, 60);
    let reduced = limit.limit();
    assert!((30..=initial / 2).contains(&reduced), "{reduced} for 30 workers");
    saturate(&limit, &mut now, 200, 100 * MS, 300);
    let increased = limit.limit();
    assert!((200..=500).contains(&increased), "{increased} for 200 workers");
}

#[test]
fn limit_grows_to_500_within_4_seconds() {
    let mut now = sim::start();
    let limit = AdaptiveLimit::new(Config::default(), now);
    saturate(&limit, &mut now, 600, 20 * MS, 4);
    assert!(limit.limit() >= 500, "{}", limit.limit());
}

#[test]
fn underused_limit_stays_unchanged() {
    let mut now = sim::start();
    let limit = AdaptiveLimit::new(Config { initial: 100, ..Config::default() }, now);
    for call in 0..100_000_u32 {
        limit.try_begin(Priority::Normal).unwrap();
        now += MS;
        limit.finish(Some(if call < 50_000 { MS } else { 50 * MS }), now);
    }
    assert_eq!(limit.limit(), 100);
}

#[test]
fn low_priority_calls_are_shed_first() {
    let limit = AdaptiveLimit::new(Config { initial: 100, ..Config::default() }, sim::start());
    let fill = |priority| (0..).take_while(|_| limit.try_begin(priority).is_ok()).count();
    assert_eq!(fill(Priority::Background), 70);
    assert_eq!(fill(Priority::Normal), 25);
    assert_eq!(fill(Priority::Critical), 5);
    assert_eq!(limit.try_begin(Priority::Critical), Err(Busy { in_flight: 100 }));
    assert_eq!([0, 1, 3, 4, 5, 7, 200].map(Priority::from_urgency), {
        use Priority::{Background, Critical, Normal};
        [Critical, Critical, Normal, Normal, Background, Background, Background]
    });
}

#[test]
fn concurrent_calls_never_exceed_limit() {
    let now = sim::start();
    let limit = AdaptiveLimit::new(Config { initial: 20, max: 20, ..Config::default() }, now);
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let limit = &limit;
            scope.spawn(move || {
                for call in 0..20_000 {
                    if limit.try_begin(Priority::Critical).is_ok() {
                        assert!(limit.in_flight() <= 20);
                        limit.finish(Some(MS), now + MS * (call * 4 + thread));
                    }
                }
            });
        }
    });
    assert_eq!(limit.in_flight(), 0);
}
