use std::collections::BinaryHeap;

use super::*;

const MS: Duration = Duration::from_millis(1);

/// A service that works on `workers` calls at once, each for `work`; further ones wait in it. Keeps as
/// many calls in flight as the limit allows, for `seconds`.
fn saturate(limit: &AdaptiveLimit, now: &mut Instant, workers: u64, work: Duration, seconds: u64) {
    let end = *now + Duration::from_secs(seconds);
    // Ends of calls, soonest first, and when each began.
    let mut calls = BinaryHeap::new();
    let mut free_at: BinaryHeap<_> = (0..workers).map(|_| std::cmp::Reverse(*now)).collect();
    while *now < end {
        while limit.try_begin(Priority::Critical).is_ok() {
            let std::cmp::Reverse(free) = free_at.pop().unwrap();
            let done = free.max(*now) + work;
            free_at.push(std::cmp::Reverse(done));
            calls.push(std::cmp::Reverse((done, *now)));
        }
        let std::cmp::Reverse((done, began)) = calls.pop().unwrap();
        *now = done;
        limit.finish(Some(done - began), done);
    }
    for std::cmp::Reverse((done, _)) in calls {
        *now = done;
        limit.finish(None, done);
    }
}

#[test]
fn it_finds_what_a_service_can_do_and_follows_it() {
    let mut now = sim::start();
    let limit = AdaptiveLimit::new(Config::default(), now);
    saturate(&limit, &mut now, 100, 100 * MS, 300);
    let found = limit.limit();
    assert!((100..=250).contains(&found), "{found} for 100 workers");
    // It loses most of its workers.
    saturate(&limit, &mut now, 30, 100 * MS, 60);
    let fewer = limit.limit();
    assert!((30..=found / 2).contains(&fewer), "{fewer} for 30 workers");
    saturate(&limit, &mut now, 200, 100 * MS, 300);
    let more = limit.limit();
    assert!((200..=500).contains(&more), "{more} for 200 workers");
}

#[test]
fn a_service_that_can_do_much_gets_it_within_seconds() {
    let mut now = sim::start();
    let limit = AdaptiveLimit::new(Config::default(), now);
    saturate(&limit, &mut now, 600, 20 * MS, 4);
    assert!(limit.limit() >= 500, "{}", limit.limit());
}

#[test]
fn a_service_that_is_hardly_used_keeps_its_limit() {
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
fn what_can_wait_is_refused_first() {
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
fn many_threads_never_exceed_it_and_all_calls_end() {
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
