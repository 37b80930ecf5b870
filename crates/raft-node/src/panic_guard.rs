//! Reports panics of essential tasks and threads. The process must then exit, because their callers
//! would wait forever.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use tokio::sync::watch;

/// Holds the name of the task that panicked, if any. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct PanicAlarm(watch::Sender<Option<&'static str>>);

/// Raises the alarm if it is dropped while its thread panics.
pub(crate) struct PanicGuard {
    name: &'static str,
    alarm: PanicAlarm,
}

impl PanicAlarm {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<&'static str>> {
        self.0.subscribe()
    }

    /// Returns a guard for work on a dedicated thread.
    pub(crate) fn arm(&self, name: &'static str) -> PanicGuard {
        PanicGuard { name, alarm: self.clone() }
    }

    /// Runs `task` and raises the alarm if it panics.
    pub(crate) async fn watch(self, name: &'static str, task: impl Future<Output = ()>) {
        if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
            self.0.send_replace(Some(name));
            std::panic::resume_unwind(panic);
        }
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.alarm.0.send_replace(Some(self.name));
        }
    }
}
