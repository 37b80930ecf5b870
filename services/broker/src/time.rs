//! The time that commands are stamped with, and by which delays, deadlines and lifetimes end.
//!
//! It is that of this broker's wall clock, as long as no majority of the brokers says otherwise. In
//! between it goes by the monotonic clock: so a clock that is set wrong, by hand or by a machine that
//! has lost its own, moves nothing before the others have been looked at, and then only if they
//! moved too. What replicas have once seen of a later time is never taken back: a queue that was
//! told of tomorrow would hold its delayed messages until then.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use chassis::clock::Clock;

/// Clocks that differ by less agree: asking takes time too.
pub(crate) const MAX_APART: Duration = Duration::from_secs(1);

/// See the module. Clones are the same.
#[derive(Clone, Debug)]
pub(crate) struct Time(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    clock: Clock,
    start: Instant,
    /// What time it was at the start, as is known by now, in milliseconds since 1970.
    start_ms: AtomicI64,
    /// How far the wall clock is ahead of this time.
    ahead_ms: AtomicI64,
}

impl Time {
    pub(crate) fn new(clock: Clock) -> Self {
        let (start, start_ms) = (clock.now(), clock.unix_ms().cast_signed().into());
        Self(Arc::new(Inner { clock, start, start_ms, ahead_ms: AtomicI64::new(0) }))
    }

    /// Milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        let start_ms = self.0.start_ms.load(Ordering::Relaxed);
        start_ms.saturating_add(self.elapsed_ms()).max(0).cast_unsigned()
    }

    /// As the wall clock says, right or wrong: what the others are told.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.0.clock.unix_ms()
    }

    /// What time it was at the start of this broker, if it is `unix_ms` now. This does not change when
    /// its wall clock is set.
    pub(crate) fn start_of(&self, unix_ms: u64) -> i64 {
        unix_ms.cast_signed().saturating_sub(self.elapsed_ms())
    }

    /// Follows the wall clock, if it agrees with those of the others: what time it was at the start
    /// of this broker, by each of them.
    pub(crate) fn look(&self, others: &[i64]) {
        let own = self.start_of(self.wall_ms());
        let agreed = agreed(own, others);
        let ahead_ms = own.saturating_sub(agreed);
        let before = self.0.ahead_ms.swap(ahead_ms, Ordering::Relaxed);
        self.0.start_ms.store(agreed, Ordering::Relaxed);
        match (before == 0, ahead_ms == 0) {
            (true, false) => tracing::warn!(
                ahead_ms,
                "local clock differs from the majority of brokers; using their time"
            ),
            (false, true) => {
                tracing::info!("local clock agrees with the majority of brokers again")
            }
            _ => (),
        }
    }

    /// How far the wall clock is ahead of that of most brokers. 0: it agrees, or nobody knows.
    pub(crate) fn ahead_ms(&self) -> i64 {
        self.0.ahead_ms.load(Ordering::Relaxed)
    }

    fn elapsed_ms(&self) -> i64 {
        let elapsed = self.0.clock.now().saturating_duration_since(self.0.start);
        i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX >> 1)
    }
}

/// The own time, unless half of all clocks and more are on one side of it. Of two nobody knows which
/// is wrong.
fn agreed(own: i64, others: &[i64]) -> i64 {
    let mut all = others.to_vec();
    all.push(own);
    all.sort_unstable();
    let middle = own.clamp(all[(all.len() - 1) / 2], all[all.len() / 2]);
    let is_near = u128::from(own.abs_diff(middle)) <= MAX_APART.as_millis();
    if is_near { own } else { middle }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    #[test]
    fn a_minority_of_wrong_clocks_moves_nobody() {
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
            assert_eq!(agreed(own, others), expected, "{own} {others:?}");
        }
    }

    #[test]
    fn a_clock_that_is_set_is_followed_only_where_the_others_agree() {
        let clock = Clock::shifted();
        let time = Time::new(clock.clone());
        let before = time.now_ms();
        let start = time.start_of(before);
        clock.shift(DAY);
        assert!(time.now_ms() - before < 10_000, "nobody was looked at yet");
        time.look(&[start, start]);
        assert!(time.now_ms() - before < 10_000);
        assert!((DAY - 1_000..=DAY + 1_000).contains(&time.ahead_ms()), "{}", time.ahead_ms());
        time.look(&[start + DAY, start + DAY]);
        assert!(DAY.cast_unsigned() <= time.now_ms() - before + 1_000);
        assert_eq!(time.ahead_ms(), 0);
        clock.shift(0);
        // Whoever is alone has nobody else to ask.
        time.look(&[]);
        assert!(time.now_ms() - before < 10_000);
    }
}
