//! Writes snapshot files off the apply task, and notifies the driver so that it can compact or
//! reset the log.

use std::sync::Arc;

use consensus::{GroupId, Index, SnapshotMeta, Ticket};
use storage::snapshot::SnapshotStore;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Duration, timeout};

use crate::apply::{ApplyInput, UnsavedSnapshot};
use crate::inbox::{Input, Install, Snapshotted, send_to_driver};
use crate::panic_guard::PanicAlarm;
use crate::snapshots::SnapshotFile;
use crate::snapshots::compaction::Compaction;
use crate::snapshots::retained::RetainedEntries;
use crate::state_machine::AnyMachine;

/// Maximum number of snapshots that are written concurrently.
const CONCURRENT_MAX: usize = 2;
/// Delay before retrying to save a fetched snapshot.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct Snapshotter {
    store: Arc<SnapshotStore>,
    apply: mpsc::WeakSender<ApplyInput>,
    driver: mpsc::WeakSender<Input>,
    permits: Arc<Semaphore>,
    alarm: PanicAlarm,
}

impl Snapshotter {
    pub(crate) fn new(
        store: Arc<SnapshotStore>,
        apply: mpsc::WeakSender<ApplyInput>,
        driver: mpsc::WeakSender<Input>,
        alarm: PanicAlarm,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
        Self { store, apply, driver, permits, alarm }
    }

    /// Starts a snapshot of `machine`. Returns false if the concurrency limit is reached or no
    /// thread is available.
    pub(crate) fn take(
        &self,
        group: GroupId,
        snapshot: SnapshotMeta,
        machine: &dyn AnyMachine,
    ) -> bool {
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return false;
        };
        let encode = machine.snapshot();
        let keep = machine.retained();
        let store = self.store.clone();
        let apply = self.apply.clone();
        let driver = self.driver.clone();
        // After an unreported panic the group would never be snapshotted again, and its log would
        // grow without limit.
        let guard = self.alarm.arm("snapshot");
        let index = snapshot.index;
        let (report, outcome) = oneshot::channel();
        let write = move || {
            let _guard = guard;
            let saved = store.save_with(group, (index, snapshot.term), |file| {
                SnapshotFile::write_header(&snapshot.membership, file)?;
                encode(file)
            });
            if saved.is_ok() {
                discard_overtaken_download(&store, group, index);
            }
            // The runtime may be shutting down.
            let _ = report.send(saved.map(|bytes| Snapshotted { group, snapshot, keep, bytes }));
        };
        if let Err(error) = runtime::spawn_low_priority("snapshot", write) {
            tracing::warn!(%group, %error, "cannot start a snapshot thread");
            return false;
        }
        runtime::spawn("report_snapshot", async move {
            let written = match outcome.await {
                Ok(Ok(snapshotted)) => {
                    let written = (index, snapshotted.bytes);
                    // The log may be compacted only now that the file is durable.
                    send_to_driver(&driver, Input::Snapshotted(snapshotted)).await;
                    Some(written)
                }
                Ok(Err(error)) => {
                    tracing::warn!(%group, %index, %error, "cannot write a snapshot; log not \
                        compacted");
                    None
                }
                Err(_panicked) => return,
            };
            drop(permit);
            send_to_apply(&apply, ApplyInput::Snapshotted { group, written }).await;
        });
        true
    }

    /// Returns the size of a group's snapshot file, or 0 if it has none.
    pub(crate) fn stored_bytes(&self, group: GroupId) -> u64 {
        storage::internal::file_size(&self.store.path(group)).unwrap_or(0)
    }

    /// Saves a fetched snapshot. The group is blocked until then, so this retries until the apply
    /// task exits.
    pub(crate) fn save_fetched(&self, group: GroupId, file: UnsavedSnapshot) {
        let UnsavedSnapshot { ticket, snapshot, body } = file;
        let store = self.store.clone();
        let apply = self.apply.clone();
        let alarm = self.alarm.clone();
        let index = snapshot.index;
        let term = snapshot.term;
        let driver = self.driver.clone();
        runtime::spawn("save_fetched_snapshot", async move {
            loop {
                let to = store.clone();
                let body = body.clone();
                let guard = alarm.arm("snapshot");
                let saved = runtime::spawn_blocking("save_snapshot", move || {
                    let _guard = guard;
                    body.save(&to, group, index, term)
                });
                match saved.await {
                    Ok(Ok(())) => break,
                    Ok(Err(error)) => {
                        tracing::warn!(%group, %index, %error, "cannot save the fetched snapshot; \
                            retrying");
                        send_to_driver(&driver, Input::SaveFailed { group }).await;
                    }
                    Err(_stopping) => return,
                }
                let Some(apply) = apply.upgrade() else { return };
                if timeout(RETRY_DELAY, apply.closed()).await.is_ok() {
                    return;
                }
            }
            send_to_apply(&apply, ApplyInput::Saved { group, ticket, snapshot }).await;
        });
    }

    /// Notifies the driver that it may reset the log to continue after `snapshot`.
    pub(crate) fn notify_installed(
        &self,
        group: GroupId,
        ticket: Ticket,
        snapshot: &SnapshotMeta,
        retention: RetainedEntries,
    ) {
        let install =
            Install { ticket, next: snapshot.index.next(), term: snapshot.term, retention };
        self.notify_driver(Input::Installed { group, install });
    }

    /// Notifies the driver that the group must stop on this node.
    pub(crate) fn notify_failed(&self, group: GroupId) {
        self.notify_driver(Input::Failed { group });
    }

    /// Notifies the driver that an earlier snapshot allows a further compaction.
    pub(crate) fn notify_compactable(&self, compaction: Compaction) {
        self.notify_driver(Input::Compactable(compaction));
    }

    fn notify_driver(&self, input: Input) {
        let driver = self.driver.clone();
        runtime::spawn("notify_driver", async move { send_to_driver(&driver, input).await });
    }

    /// Deletes the snapshot of a removed group.
    pub(crate) fn discard(&self, group: GroupId) {
        let store = self.store.clone();
        runtime::spawn_blocking("remove_snapshot", move || {
            if let Err(error) = store.remove(group) {
                tracing::warn!(%group, %error, "cannot delete a removed group's snapshot");
            }
        });
    }
}

/// Deletes an unfinished download of a snapshot that the group has reached without it.
fn discard_overtaken_download(store: &SnapshotStore, group: GroupId, reached: Index) {
    let discarded = store.open_partial(group).and_then(|download| match download {
        Some(download) if download.origin().index <= reached => store.remove_partial(group),
        _ => Ok(()),
    });
    if let Err(error) = discarded {
        tracing::warn!(%group, %error, "cannot delete an unfinished snapshot download");
    }
}

/// Sends `input`, unless the apply task has exited.
async fn send_to_apply(apply: &mpsc::WeakSender<ApplyInput>, input: ApplyInput) {
    if let Some(apply) = apply.upgrade() {
        let _ = apply.send(input).await;
    }
}
