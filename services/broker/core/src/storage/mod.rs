//! The replicated state machines, and reads of their messages from the WAL.
//!
//! A state machine holds only the locations of messages. The bodies stay in the log entries.

pub(crate) mod batch_cache;
pub(crate) mod capture;
pub(crate) mod entry_cache;
pub(crate) mod log;
pub(crate) mod partition_waiters;
pub(crate) mod removals;
mod reply_waiters;
pub(crate) mod state_machine;
mod stream_waiters;
