//! Writes snapshot files off the apply task, and notifies the driver so that it can compact or
//! reset the log.

use std::sync::Arc;

use consensus::{GroupId, Index, SnapshotMeta, Ticket};
use erased::SpawnErased as _;
use storage::snapshot::SnapshotStore;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Duration;
use tokio_util::task::TaskTracker;

use crate::apply::{ApplyInput, UnsavedSnapshot, background};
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
    pub(super) tasks: TaskTracker,
    permits: Arc<Semaphore>,
    alarm: PanicAlarm,
}

impl Snapshotter {
    pub(crate) fn new(
        store: Arc<SnapshotStore>,
        apply: mpsc::WeakSender<ApplyInput>,
        driver: mpsc::WeakSender<Input>,
        tasks: TaskTracker,
        alarm: PanicAlarm,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
        Self { store, apply, driver, tasks, permits, alarm }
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
        let work = move || {
            let _guard = guard;
            let index = snapshot.index;
            let term = snapshot.term;
            let saved = store.save_with(group, (index, term), |file| {
                SnapshotFile::write_header(&snapshot.membership, file)?;
                encode(file)
            });
            let written = match saved {
                Ok(len) => {
                    // The log may be compacted only now that the file is durable.
                    let snapshotted = Snapshotted { group, snapshot, keep, bytes: len };
                    send(&driver, Input::Snapshotted(snapshotted));
                    discard_overtaken_download(&store, group, index);
                    Some((index, len))
                }
                Err(error) => {
                    tracing::warn!(%group, %index, %error, "cannot write a snapshot; log not \
                        compacted");
                    None
                }
            };
            drop(permit);
            send(&apply, ApplyInput::Snapshotted { group, written });
        };
        background::spawn(&self.tasks, "snapshot", work)
            .inspect_err(|error| tracing::warn!(%group, %error, "cannot start a snapshot thread"))
            .is_ok()
    }

    /// Returns the size of a group's snapshot file, or 0 if it has none.
    pub(crate) fn stored_bytes(&self, group: GroupId) -> u64 {
        std::fs::metadata(self.store.path(group)).map_or(0, |file| file.len())
    }

    /// Saves a fetched snapshot. The group is blocked until then, so this retries indefinitely.
    pub(crate) fn save_fetched(&self, group: GroupId, file: UnsavedSnapshot) {
        let UnsavedSnapshot { ticket, snapshot, body } = file;
        let store = self.store.clone();
        let apply = self.apply.clone();
        let alarm = self.alarm.clone();
        let index = snapshot.index;
        let term = snapshot.term;
        let driver = self.driver.clone();
        self.tasks.spawn_erased(async move {
            loop {
                let to = store.clone();
                let body = body.clone();
                let guard = alarm.arm("snapshot");
                let saved = erased::spawn_blocking(move || {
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
                if apply.strong_count() == 0 {
                    return;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            if let Some(apply) = apply.upgrade() {
                let saved = ApplyInput::Saved { group, ticket, snapshot };
                // The apply task may have exited.
                let _ = apply.send(saved).await;
            }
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
        self.tasks.spawn_erased(async move {
            if let Some(driver) = driver.upgrade() {
                let _ = driver.send(input).await;
            }
        });
    }

    /// Deletes the snapshot of a removed group.
    pub(crate) fn discard(&self, group: GroupId) {
        let store = self.store.clone();
        self.tasks.spawn_blocking_erased(move || {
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

/// Sends from a blocking thread, unless the receiver has exited.
fn send<T>(to: &mpsc::WeakSender<T>, message: T) {
    if let Some(to) = to.upgrade() {
        let _ = to.blocking_send(message);
    }
}
