//! Merges a network's deliveries and a simulation's own events into one timeline.

use crate::events::Events;
use crate::network::{Delivery, Network};

/// The next step of a simulation.
#[derive(Debug)]
pub enum Next<M, E> {
    /// A message arrives. It is `None` if its link was cut while it was in flight.
    Message(Option<Delivery<M>>),
    /// A scheduled event is due.
    Event(E),
}

/// Returns the time of the next delivery or event, or `u64::MAX` if there is none.
#[must_use]
pub fn next_at<M: Clone, E>(network: &Network<M>, events: &Events<E>) -> u64 {
    network.next_at().into_iter().chain(events.next_at()).min().unwrap_or(u64::MAX)
}

/// Removes the next delivery or event and advances `now` to its time. Events win ties.
///
/// # Panics
///
/// If nothing is scheduled.
pub fn pop<M: Clone, E>(
    now: &mut u64,
    network: &mut Network<M>,
    events: &mut Events<E>,
) -> Next<M, E> {
    let next = if network.next_at().unwrap_or(u64::MAX) < events.next_at().unwrap_or(u64::MAX) {
        network.pop().map(|(at, delivery)| (at, Next::Message(delivery)))
    } else {
        events.pop().map(|(at, event)| (at, Next::Event(event)))
    };
    let (at, next) = next.expect("a delivery or an event is scheduled");
    *now = at.max(*now);
    next
}
