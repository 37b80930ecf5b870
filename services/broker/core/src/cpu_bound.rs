//! Runs a long computation without delaying the other tasks of its thread.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work`. The other tasks of this thread move to another one meanwhile, so that they do not miss
/// their heartbeats.
pub(crate) fn run<T>(work: impl FnOnce() -> T) -> T {
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        return tokio::task::block_in_place(work);
    }
    work()
}
