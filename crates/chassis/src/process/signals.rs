//! SIGTERM and SIGINT: the first starts a graceful shutdown, and the second exits immediately.
//! SIGHUP requests a reload.

use std::convert::Infallible;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::context::Context;

/// Exit code after a second signal: what a shell reports for a process ended by SIGINT.
const INTERRUPTED: i32 = 130;

pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the handlers. It must be called inside the runtime.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for either signal and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Exits the process at the next signal.
    pub(super) async fn exit_at_next(mut self) {
        let name = self.next().await;
        telemetry::note!("received a second signal ({name}); exiting immediately");
        std::process::exit(INTERRUPTED);
    }
}

/// Handles SIGHUP, which would otherwise end the process. A signal during startup takes effect after it.
pub(super) struct Hangups(Signal);

impl Hangups {
    pub(super) fn listen() -> std::io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    /// Requests a reload on each signal. It never completes.
    pub(super) async fn forward<C>(mut self, context: Context<C>) -> Infallible {
        while self.0.recv().await.is_some() {
            tracing::info!("received SIGHUP; reopening logs and reloading changed files");
            context.request_reload();
        }
        std::future::pending().await
    }
}
