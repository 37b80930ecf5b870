//! Publishes new snapshots of the store to the watchers, coalescing notifications under load.
//!
//! Waking a thousand watchers for each change would cost more than applying it, so the delay
//! between notifications grows with the number of watchers. The first change after an idle period
//! is published immediately.

use std::sync::Arc;
use std::time::Duration;

use raft_node::Group;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::state_machine::{SharedStore, StoreMachine};
use crate::store::Snapshot;

/// Delay between notifications per watcher. It is several times the cost of a wakeup, so that
/// wakeups use only a fraction of a core.
const PER_WATCHER_DELAY: Duration = Duration::from_micros(100);
/// Publish interval without watchers. Publishing is rare then, because writes copy the nodes that a
/// clone shares. It does not stop, because the last clone would keep deleted data in memory.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A shorter delay would cost more than it saves.
const MIN_DELAY: Duration = Duration::from_millis(1);
/// Upper limit of the latency that coalescing adds.
const MAX_DELAY: Duration = Duration::from_millis(40);

pub(crate) async fn run(
    group: Group<StoreMachine>,
    shared_store: SharedStore,
    subscribed: Arc<Notify>,
    publish: watch::Sender<Snapshot>,
    stop: CancellationToken,
) {
    let mut applied = group.applied();
    // Publish whatever was applied before this task started.
    applied.mark_changed();
    loop {
        let changed = async {
            applied.changed().await.ok()?;
            // The coordinator always holds one receiver, from which the others are cloned.
            if publish.receiver_count() <= 1 {
                tokio::select! {
                    () = subscribed.notified() => {}
                    () = tokio::time::sleep(IDLE_INTERVAL) => {}
                }
            }
            Some(shared_store.current(&group).await)
        };
        let store = tokio::select! {
            () = stop.cancelled() => None,
            store = changed => store,
            // The published clone must not keep compacted history in memory.
            store = shared_store.replacement(&group) => Some(store),
        };
        let Some(store) = store else { return };
        shared_store.recent_history().note_published(store.revision(), Instant::now());
        publish.send_replace(store);
        if let Some(delay) = delay(publish.receiver_count()) {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(delay) => {}
            }
        }
    }
}

fn delay(watchers: usize) -> Option<Duration> {
    let watchers = u32::try_from(watchers).unwrap_or(u32::MAX);
    let delay = PER_WATCHER_DELAY.saturating_mul(watchers).min(MAX_DELAY);
    (delay >= MIN_DELAY).then_some(delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_with_watcher_count_up_to_limit() {
        assert_eq!(delay(0), None);
        assert_eq!(delay(9), None);
        assert_eq!(delay(10), Some(MIN_DELAY));
        assert_eq!(delay(1_000), Some(MAX_DELAY));
        assert_eq!(delay(usize::MAX), Some(MAX_DELAY));
    }
}
