//! The store's clock, which timestamps commands and drives lease expiry.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use chassis::clock::Clock;

use super::running_time::RunningTime;
use crate::store::{Command, EntryTime};

/// Milliseconds since the store was created, excluding time without a leader and long pauses of the leader.
///
/// The clock is stopped until the log has a timestamp or this node becomes the leader. It then
/// advances with the monotonic clock and catches up with the timestamps in the log. It is therefore
/// never ahead of the leader's, and a leader change expires no lease early. Wall clocks are not
/// used, because a member whose clock is ahead would expire all leases. A log whose timestamps
/// started as wall time continues from there.
///
/// **Invariant:** only the leader's timestamps reach the log. A restarted follower knows the last
/// timestamp but not its age, so the leader restamps forwarded commands ([`StoreClock::adopt`]).
#[derive(Clone, Debug)]
pub(crate) struct StoreClock(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    clock: Clock,
    running: RunningTime,
    /// The estimated store time at the start of `running`. It is negative if the store was created later.
    start_ms: AtomicI64,
}

/// The value of `start_ms` while the clock is stopped.
const STOPPED: i64 = i64::MIN;

impl StoreClock {
    pub(crate) fn new(clock: Clock) -> Self {
        let start_ms = AtomicI64::new(STOPPED);
        Self(Arc::new(Inner { running: RunningTime::new(clock.clone()), start_ms, clock }))
    }

    /// Advances the clock to at least a logged timestamp. 0 means that there is none.
    pub(crate) fn follow(&self, logged_ms: u64) {
        if logged_ms > 0 {
            let start_ms = logged_ms.cast_signed().saturating_sub(self.elapsed_ms());
            self.0.start_ms.fetch_max(start_ms, Ordering::Relaxed);
        }
    }

    /// Starts the clock, when this node becomes the leader.
    pub(crate) fn start(&self) {
        self.follow(self.now_ms().max(1));
    }

    pub(crate) fn now_ms(&self) -> u64 {
        match self.0.start_ms.load(Ordering::Relaxed) {
            STOPPED => 0,
            start_ms => (start_ms + self.elapsed_ms()).max(0).cast_unsigned(),
        }
    }

    /// Returns the hook that restamps forwarded commands with this leader's time.
    pub(crate) fn adopt(&self) -> raft_node::Adopt {
        let time = self.clone();
        raft_node::Adopt::new(move |command| {
            let proposed = EntryTime { unix_ms: time.unix_ms(), is_maintenance: false };
            proposed.append_to(Command::restamp(command, time.now_ms()))
        })
    }

    /// Returns the wall-clock time, which only continuous backups use.
    pub(crate) fn unix_ms(&self) -> u64 {
        self.0.clock.unix_ms()
    }

    /// Counts at most `max_gap` of each pause of the process. It never returns.
    pub(crate) async fn skip_pauses(self, max_gap: Duration) {
        self.0.running.skip_pauses(max_gap).await;
    }

    fn elapsed_ms(&self) -> i64 {
        self.0.running.elapsed_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_follows_log_and_never_goes_back() {
        let clock = Clock::manual(1_000_000);
        let time = StoreClock::new(clock.clone());
        time.follow(5_000);
        clock.advance(Duration::from_millis(250));
        assert_eq!(time.now_ms(), 5_250);
        time.follow(5_100);
        assert_eq!(time.now_ms(), 5_250);
        time.follow(6_000);
        clock.advance(Duration::from_millis(1));
        assert_eq!(time.now_ms(), 6_001);
    }

    #[test]
    fn clock_is_not_ahead_of_leader_that_started_later() {
        let clock = Clock::manual(1_000_000);
        let time = StoreClock::new(clock.clone());
        clock.advance(Duration::from_secs(10));
        assert_eq!(time.now_ms(), 0);
        time.follow(0);
        assert_eq!(time.now_ms(), 0);
        time.follow(3);
        clock.advance(Duration::from_millis(2));
        assert_eq!(time.now_ms(), 5);
    }

    #[test]
    fn clock_runs_once_node_is_leader() {
        let clock = Clock::manual(1_000_000);
        let time = StoreClock::new(clock.clone());
        clock.advance(Duration::from_secs(10));
        time.start();
        clock.advance(Duration::from_millis(20));
        assert_eq!(time.now_ms(), 21);
    }
}
