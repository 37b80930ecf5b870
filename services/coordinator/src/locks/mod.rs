//! TODO

pub(crate) mod election_observer;
pub(crate) mod wait_queue;
