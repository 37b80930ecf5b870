//! x

pub(crate) mod capture;
pub(crate) mod entry_cache;
pub(crate) mod log;
mod reply_waiters;
pub(crate) mod state_machine;
mod stream_waiters;
