//! Decides when the clients of a stalled broker must move to another one.
//!
//! A closed connection costs its client its exclusive queues and its unconfirmed messages, and many
//! clients do not reconnect by themselves. A slow election or a busy machine also causes a stall, and
//! affects the other brokers alike. Clients therefore stay until a stall has lasted for a while.

use std::pin::pin;
use std::time::Duration;

use broker_core::config::Settings;
use chassis::Context;
use chassis::progress::{Cause, Progress};
use runtime::Spawn as _;
use tokio::sync::watch;

/// The part of the timeout that has passed when the loss of the quorum is reported as a stall.
const QUORUM_DETECTION_TIME: Duration = Duration::from_secs(3);

/// The description of a stall that has lasted for `amqp.stall_timeout_seconds`, if there is one.
#[derive(Clone)]
pub(crate) struct LastingStall(watch::Receiver<Option<String>>);

impl LastingStall {
    /// Starts the task that times the stalls of this broker.
    pub(crate) fn watch(context: &Context<Settings>, timeout: Duration) -> Self {
        let (sender, receiver) = watch::channel(None);
        let timing = time_stalls(context.progress().clone(), timeout, sender);
        context.tasks.spawn_until("amqp_stall_timer", context.stop.clone(), timing);
        Self(receiver)
    }

    pub(crate) fn current(&self) -> Option<String> {
        self.0.borrow().clone()
    }

    /// Resolves with the description of the current or the next one.
    pub(crate) async fn next(mut self) -> String {
        let stall = self.0.wait_for(Option::is_some).await.ok().and_then(|stall| stall.clone());
        stall.unwrap_or_else(|| "the broker has stopped".to_owned())
    }
}

async fn time_stalls(
    progress: Progress,
    timeout: Duration,
    lasting: watch::Sender<Option<String>>,
) {
    loop {
        let stall = progress.stalled().await;
        let mut recovery = pin!(progress.recovered_from(stall.cause));
        let remaining = match stall.cause {
            Cause::Quorum => timeout.saturating_sub(QUORUM_DETECTION_TIME),
            _ => timeout,
        };
        if tokio::time::timeout(remaining, &mut recovery).await.is_err() {
            let description = format!("{}; connect to another broker", stall.reason);
            lasting.send_replace(Some(description));
            recovery.await;
            lasting.send_replace(None);
        }
    }
}
