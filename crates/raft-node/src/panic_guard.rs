//! Reports the panics of the driver, the apply task and the snapshots to
//! [`Groups::failed`](crate::Groups::failed).
//!
//! In a service, the `runtime::Owner` stops the node after the panic of any essential task. A program
//! without an owner learns of a panic only in this way.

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

    /// Returns a guard for the work with this name.
    pub(crate) fn arm(&self, name: &'static str) -> PanicGuard {
        PanicGuard { name, alarm: self.clone() }
    }
}

impl PanicGuard {
    /// Runs `task` under this guard.
    pub(crate) async fn watch(self, task: impl Future<Output = ()>) {
        task.await;
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.alarm.0.send_replace(Some(self.name));
        }
    }
}
