//! Queues.

pub(crate) mod access;
pub(crate) mod receive;
pub(crate) mod redrive;
pub(crate) mod send;
