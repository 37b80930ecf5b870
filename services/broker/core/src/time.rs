//! Cluster time, with which leaders stamp commands and in which all deadlines are stored.
//!
//! It is the wall clock of most brokers plus a [`Skew`]. When that wall clock is stepped, the skew
//! absorbs the step, so no delay, TTL or ack deadline moves. Timestamps in the API are converted
//! with the skew. A restart continues from the [clock file](chassis::clock_file). It omits a long downtime
//! that only the wall clock reports, unless another broker or a log entry shows that the time has passed.
//!
//! Brokers compare both clocks with each other, and a broker that disagrees with the majority
//! adopts its time. That matters because a group never goes back behind a stamp: after one from
//! tomorrow, its timers would stand still until then.
//!
//! In a cluster that has been archived, cluster time is also a hybrid logical clock: it is never behind
//! a stamp that this broker has applied, or a time that it has received with a peer call. A command that
//! a broker proposes as the result of another one then never has the earlier stamp.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use chassis::clock::{Clock, Uptime};
use chassis::clock_file::{Holds, ResumedTime, Skew};
use mutex::Mutex;

/// Clocks that differ by no more than this agree; it covers the latency of the comparison.
pub const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(1);
/// The most by which the time of another broker can move this one's ahead. Two clocks that agree with
/// the majority differ by no more, and a wrong one must not spread.
pub(crate) const MAX_LEAD_MS: u64 = 2_000;
/// Time after joining for which a broker that is unsure of the time defers to the others.
const NEW_BROKER_MS: i64 = 30_000;

/// A broker's clocks. Each is given as its value at the start of this process, which does not
/// change while the clock runs normally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Clocks {
    pub(crate) wall: i64,
    /// `None` for a release that stamps commands with the wall clock.
    pub(crate) cluster: Option<i64>,
    /// The broker has recently started without a clock file, or has omitted its downtime.
    pub(crate) is_new: bool,
}

/// Cluster time on this broker. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Time(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    clock: Clock,
    start: Instant,
    is_resumed: bool,
    /// [`Time::elapsed_ms`] when this broker joined the cluster.
    joined_ms: AtomicI64,
    /// Cluster time at `start`.
    start_ms: AtomicI64,
    /// A lower bound on `start_ms`, from the stamps that lie within the omitted downtime.
    min_start_ms: AtomicI64,
    /// Cluster time at `start` with the omitted downtime, if there is one.
    unheld_start_ms: Option<i64>,
    holds: Holds,
    skew_ms: AtomicI64,
    /// The wall clock minus that of most brokers.
    ahead_ms: AtomicI64,
    /// Set once cluster time follows the times that it [observes](Time::observe).
    is_causal: AtomicBool,
    /// The highest observed time.
    observed_ms: AtomicU64,
    /// The clocks at the last check for a suspension.
    last_reading: Mutex<Option<UptimeReading>>,
}

/// Simultaneous readings of the clock that counts suspensions and of the one that does not.
#[derive(Debug)]
struct UptimeReading {
    uptime: Uptime,
    /// See [`Time::elapsed_ms`].
    elapsed_ms: i64,
}

impl UptimeReading {
    /// Returns the time for which the machine was suspended between `earlier` and this reading.
    fn suspended_since(&self, earlier: &Self) -> Option<i64> {
        let total_ms = self.uptime.since(&earlier.uptime)?.cast_signed();
        let awake_ms = self.elapsed_ms - earlier.elapsed_ms;
        Some(total_ms - awake_ms)
    }
}

impl Time {
    /// Continues a `resumed` time, or starts at the wall clock.
    pub(crate) fn new(clock: Clock, resumed: Option<ResumedTime>) -> Self {
        let wall_ms = clock.unix_ms().cast_signed();
        let start_ms = resumed.map_or(wall_ms, |resumed| resumed.service_ms.cast_signed());
        let held_ms = resumed.map_or(0, |resumed| resumed.held_ms.cast_signed());
        Self(Arc::new(Inner {
            start: clock.now(),
            is_resumed: resumed.is_some() && held_ms == 0,
            joined_ms: AtomicI64::new(0),
            start_ms: start_ms.into(),
            min_start_ms: AtomicI64::new(i64::MIN),
            unheld_start_ms: (held_ms > 0).then(|| start_ms.saturating_add(held_ms)),
            holds: resumed.map(|resumed| resumed.holds).unwrap_or_default(),
            skew_ms: Skew::default().updated(start_ms - wall_ms).ms().into(),
            ahead_ms: AtomicI64::new(0),
            is_causal: AtomicBool::new(false),
            observed_ms: AtomicU64::new(0),
            last_reading: Mutex::new(
                clock.uptime().map(|uptime| UptimeReading { uptime, elapsed_ms: 0 }),
            ),
            clock,
        }))
    }

    /// Cluster time in milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        let physical_ms = self.physical_ms();
        let observed_ms = self.0.observed_ms.load(Relaxed);
        // The physical clock may have been corrected since the observation.
        if observed_ms > physical_ms + MAX_LEAD_MS {
            physical_ms
        } else {
            physical_ms.max(observed_ms)
        }
    }

    /// Makes cluster time a hybrid logical clock, for the rest of this process.
    pub(crate) fn make_causal(&self) {
        self.0.is_causal.store(true, Relaxed);
    }

    pub(crate) fn is_causal(&self) -> bool {
        self.0.is_causal.load(Relaxed)
    }

    /// Advances a causal cluster time to `time_ms`, unless that is more than [`MAX_LEAD_MS`] ahead.
    ///
    /// A time within the omitted downtime advances any cluster time, because timers would stand still until
    /// then.
    pub(crate) fn observe(&self, time_ms: u64) {
        if let Some(unheld_start_ms) = self.0.unheld_start_ms
            && time_ms > self.physical_ms() + MAX_LEAD_MS
        {
            self.0.min_start_ms.fetch_max(self.start_of(time_ms).min(unheld_start_ms), Relaxed);
        }
        let is_new = self.is_causal() && time_ms > self.0.observed_ms.load(Relaxed);
        if is_new && time_ms <= self.physical_ms() + MAX_LEAD_MS {
            self.0.observed_ms.fetch_max(time_ms, Relaxed);
        }
    }

    /// Cluster time without the observed times.
    pub(crate) fn physical_ms(&self) -> u64 {
        self.start_ms().saturating_add(self.elapsed_ms()).max(0).cast_unsigned()
    }

    fn start_ms(&self) -> i64 {
        self.0.start_ms.load(Relaxed).max(self.0.min_start_ms.load(Relaxed))
    }

    /// This machine's wall clock, right or wrong.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.0.clock.unix_ms()
    }

    /// Cluster time minus the wall clock of most brokers.
    pub(crate) fn skew(&self) -> Skew {
        Skew::from_ms(self.0.skew_ms.load(Relaxed)).with_holds(self.0.holds)
    }

    /// See [`Clocks::is_new`].
    pub(crate) fn is_new(&self) -> bool {
        !self.0.is_resumed && self.elapsed_ms() - self.0.joined_ms.load(Relaxed) < NEW_BROKER_MS
    }

    /// Restarts [`NEW_BROKER_MS`], so that the wait for admission to the cluster does not count.
    pub(crate) fn mark_joined(&self) {
        self.0.joined_ms.store(self.elapsed_ms(), Relaxed);
    }

    /// The value at the start of this process of a clock that shows `unix_ms` now.
    pub(crate) fn start_of(&self, unix_ms: u64) -> i64 {
        unix_ms.cast_signed().saturating_sub(self.elapsed_ms())
    }

    /// Compares the clocks with those of the other reachable brokers. Called by one task.
    pub(crate) fn synchronize(&self, others: &[Clocks]) {
        let own_wall = self.start_of(self.wall_ms());
        let walls: Vec<i64> = others.iter().map(|other| other.wall).collect();
        let wall = majority_wall_clock(own_wall, &walls);
        let previous_skew = self.skew();
        let mut own = self.start_ms();
        if previous_skew.updated(own - wall) != previous_skew {
            own += self.take_suspended_ms();
        }
        let own = Clocks { wall, cluster: Some(own), is_new: self.is_new() };
        let start_ms = cluster_time(own, others).max(self.0.min_start_ms.load(Relaxed));
        let skew = previous_skew.updated(start_ms - wall);
        self.0.start_ms.store(wall + skew.ms(), Relaxed);
        self.0.skew_ms.store(skew.ms(), Relaxed);
        if self.0.observed_ms.load(Relaxed) > self.physical_ms() + MAX_LEAD_MS {
            self.0.observed_ms.store(0, Relaxed);
        }
        if skew != previous_skew {
            tracing::warn!(
                skew_ms = skew.ms(),
                "offset between cluster time and the wall clock changed"
            );
        }
        let ahead_ms = own_wall.saturating_sub(wall);
        let did_agree = self.0.ahead_ms.swap(ahead_ms, Relaxed) == 0;
        let agrees = ahead_ms == 0;
        if did_agree && !agrees {
            tracing::warn!(
                ahead_ms,
                "local clock differs from the majority of brokers; using their time"
            );
        } else if agrees && !did_agree {
            tracing::info!("local clock agrees with the majority of brokers again");
        }
    }

    /// The wall clock minus that of most brokers; 0 if they agree or there is no majority.
    pub(crate) fn ahead_ms(&self) -> i64 {
        self.0.ahead_ms.load(Relaxed)
    }

    /// Time since the last call for which the machine was suspended. The monotonic clock omits it,
    /// so it would be mistaken for a step of the wall clock.
    fn take_suspended_ms(&self) -> i64 {
        let uptime = self.0.clock.uptime();
        let reading = uptime.map(|uptime| UptimeReading { uptime, elapsed_ms: self.elapsed_ms() });
        let mut last_reading = self.0.last_reading.lock();
        let suspended = match (&reading, &*last_reading) {
            (Some(current), Some(earlier)) => current.suspended_since(earlier),
            _ => None,
        };
        *last_reading = reading;
        suspended.filter(|ms| *ms > 0 && !is_near(*ms, 0)).unwrap_or(0)
    }

    fn elapsed_ms(&self) -> i64 {
        let elapsed = self.0.clock.now().saturating_duration_since(self.0.start);
        i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX >> 1)
    }
}

fn is_near(one: i64, other: i64) -> bool {
    u128::from(one.abs_diff(other)) <= MAX_CLOCK_DIFFERENCE.as_millis()
}

/// The own wall clock, unless it is outside the median of all. Of two clocks, neither wins.
fn majority_wall_clock(own: i64, others: &[i64]) -> i64 {
    let mut all = others.to_vec();
    all.push(own);
    all.sort_unstable();
    let middle = own.clamp(all[(all.len() - 1) / 2], all[all.len() / 2]);
    if is_near(own, middle) { own } else { middle }
}

/// The median of the cluster times; of two medians, the one closer to the wall clock. New brokers
/// count only if all are new, so that adding brokers moves no deadline.
fn cluster_time(own: Clocks, others: &[Clocks]) -> i64 {
    // An older release follows the wall clock, and all leaders must stamp alike.
    if others.iter().any(|other| other.cluster.is_none()) {
        return own.wall;
    }
    let all = || others.iter().chain([&own]);
    let are_all_new = all().all(|clocks| clocks.is_new);
    let voters = all().filter(|clocks| are_all_new || !clocks.is_new);
    let mut times: Vec<i64> = voters.filter_map(|clocks| clocks.cluster).collect();
    times.sort_unstable();
    let low = times[(times.len() - 1) / 2];
    let high = times[times.len() / 2];
    if low.abs_diff(own.wall) <= high.abs_diff(own.wall) { low } else { high }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    #[test]
    fn wall_clock_of_minority_is_overruled() {
        for (own, others, expected) in [
            (0, &[][..], 0),
            (DAY, &[0], DAY),
            (DAY, &[0, 5], 5),
            (-DAY, &[0, 5], 0),
            (0, &[DAY, 5], 0),
            (0, &[DAY, DAY], DAY),
            (900, &[0, 0], 900),
            (DAY, &[DAY, 0, 0], DAY),
            (DAY, &[0, 0, 0], 0),
        ] {
            assert_eq!(majority_wall_clock(own, others), expected, "{own} {others:?}");
        }
    }

    #[test]
    fn cluster_time_follows_majority_of_established_brokers() {
        let old = |cluster| Clocks { wall: 0, cluster: Some(cluster), is_new: false };
        let new = |cluster| Clocks { is_new: true, ..old(cluster) };
        let released = Clocks { cluster: None, ..old(0) };
        assert_eq!(cluster_time(old(0), &[old(DAY), old(DAY)]), DAY);
        assert_eq!(cluster_time(old(DAY), &[new(0), new(0)]), DAY);
        assert_eq!(cluster_time(new(0), &[old(DAY), new(0)]), DAY);
        assert_eq!(cluster_time(new(DAY), &[new(0), new(0)]), 0);
        assert_eq!(cluster_time(old(DAY), &[old(0)]), 0);
        assert_eq!(cluster_time(old(DAY), &[old(DAY), released]), 0);
    }

    #[test]
    fn causal_time_follows_observed_time_unless_that_is_far_ahead() {
        let clock = Clock::manual(10_000);
        let time = Time::new(clock.clone(), None);
        time.observe(10_500);
        assert_eq!(time.now_ms(), 10_000);
        time.make_causal();
        for observed_ms in [10_500, 10_200, 10_001 + MAX_LEAD_MS] {
            time.observe(observed_ms);
            assert_eq!(time.now_ms(), 10_500);
        }
        clock.advance(Duration::from_secs(1));
        assert_eq!(time.now_ms(), 11_000);
    }

    #[test]
    fn broker_that_waited_for_admission_is_new_after_joining() {
        let clock = Clock::manual(0);
        let time = Time::new(clock.clone(), None);
        let period = Duration::from_millis(NEW_BROKER_MS.cast_unsigned());
        clock.advance(2 * period);
        time.mark_joined();
        assert!(time.is_new());
        clock.advance(period);
        assert!(!time.is_new());
    }

    #[test]
    fn wall_clock_step_changes_skew_and_not_cluster_time() {
        let clock = Clock::shifted();
        let time = Time::new(clock.clone(), None);
        let before = time.now_ms();
        for step in [DAY, -DAY, 0] {
            clock.shift(step);
            time.synchronize(&[]);
            assert!(time.now_ms().abs_diff(before) < 60_000);
            assert_eq!(time.skew().ms(), -step);
        }
    }

    #[test]
    fn wall_clock_step_of_minority_changes_nothing() {
        let clock = Clock::shifted();
        let time = Time::new(clock.clone(), None);
        let start = time.start_of(time.now_ms());
        clock.shift(DAY);
        time.synchronize(&[Clocks { wall: start, cluster: Some(start), is_new: false }; 2]);
        assert_eq!(time.skew(), Skew::default());
        assert!(is_near(time.ahead_ms(), DAY) && is_near(time.start_of(time.now_ms()), start));
    }

    /// Returns the time of a broker that has stopped at day 1, and whose wall clock shows day 10.
    fn after_jump() -> Time {
        let day = DAY.cast_unsigned();
        let resumed = ResumedTime { service_ms: day, held_ms: 9 * day, holds: Holds::default() };
        Time::new(Clock::manual(10 * day), Some(resumed))
    }

    #[test]
    fn omitted_downtime_counts_only_if_another_broker_has_kept_time() {
        let time = after_jump();
        let peer = |cluster, is_new| Clocks { wall: 10 * DAY, cluster: Some(cluster), is_new };
        time.synchronize(&[peer(DAY, true); 2]);
        assert_eq!(time.now_ms().cast_signed(), DAY);
        time.synchronize(&[peer(DAY, true), peer(10 * DAY, false)]);
        assert_eq!(time.now_ms().cast_signed(), 10 * DAY);
    }

    #[test]
    fn time_is_not_held_behind_applied_stamp() {
        let time = after_jump();
        time.observe(4 * DAY.cast_unsigned());
        time.synchronize(&[Clocks { wall: 10 * DAY, cluster: Some(DAY), is_new: true }; 2]);
        assert_eq!(time.now_ms().cast_signed(), 4 * DAY);
    }
}
