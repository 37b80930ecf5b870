//! Distributed locks and leader elections, on top of the wait queues in the store.

pub(crate) mod election_observer;
pub(crate) mod wait_queue;
