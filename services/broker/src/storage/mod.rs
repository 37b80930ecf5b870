//! Storage.

pub(crate) mod capture;
pub(crate) mod entry_cache;
pub(crate) mod log;
pub(crate) mod state_machine;
pub(crate) mod stream_waiters;
