//! The replicas that this broker holds for running backups.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus::GroupId;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::BackupError;
use super::source::Source;
use crate::node::Node;
use crate::storage::capture::Capture;

/// A session that is not renewed for this long is dropped, because its backup has died.
const SESSION_TTL: Duration = Duration::from_secs(60);
/// Interval of renewals, and of checks for expiry.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// Backups that one broker streams to clients concurrently.
const MAX_DOWNLOADS: usize = 4;

/// The sessions of all backups that read from this broker, by backup id.
pub(crate) struct Sessions {
    pub(super) node: Arc<Node>,
    sessions: Mutex<BTreeMap<u64, Session>>,
    downloads: Arc<Semaphore>,
    /// Notified when an archiver renews a log pin that must outlast a restart.
    pub(super) pin_renewed: Notify,
}

type SharedSource = Arc<tokio::sync::Mutex<Source>>;

struct Session {
    renewed: Instant,
    groups: BTreeMap<GroupId, PinnedReplica>,
}

struct PinnedReplica {
    /// Alive until the last entry has been read.
    capture: Weak<Capture>,
    source: SharedSource,
}

impl Sessions {
    pub(super) fn new(node: Arc<Node>) -> Self {
        let downloads = Arc::new(Semaphore::new(MAX_DOWNLOADS));
        Self { node, sessions: Mutex::default(), downloads, pin_renewed: Notify::new() }
    }

    /// Returns true if a backup has yet to read this broker's replica of `group`.
    pub(crate) fn needs(&self, group: GroupId) -> bool {
        let sessions = self.sessions.lock();
        let mut replicas = sessions.values().filter_map(|session| session.groups.get(&group));
        replicas.any(|replica| replica.capture.strong_count() > 0)
    }

    pub(super) fn admit_download(&self) -> Result<OwnedSemaphorePermit, BackupError> {
        let permit = Arc::clone(&self.downloads).try_acquire_owned();
        permit.map_err(|_| BackupError::TooMany { max: MAX_DOWNLOADS })
    }

    /// Adds or replaces the source of a group, and starts the session if it is new.
    pub(super) fn insert(self: &Arc<Self>, backup: u64, group: GroupId, source: Source) {
        let capture = source.capture();
        let replica = PinnedReplica { capture, source: Arc::new(tokio::sync::Mutex::new(source)) };
        let mut sessions = self.sessions.lock();
        let session = sessions.entry(backup).or_insert_with(|| {
            self.node.tasks.spawn_essential("expire_backup_session", expire(self.clone(), backup));
            Session { renewed: Instant::now(), groups: BTreeMap::new() }
        });
        session.groups.insert(group, replica);
    }

    pub(super) fn get(&self, backup: u64, group: GroupId) -> Option<SharedSource> {
        Some(Arc::clone(&self.sessions.lock().get(&backup)?.groups.get(&group)?.source))
    }

    pub(super) fn renew(&self, backup: u64) {
        if let Some(session) = self.sessions.lock().get_mut(&backup) {
            session.renewed = Instant::now();
        }
    }

    pub(super) fn release(&self, backup: u64) {
        let session = self.sessions.lock().remove(&backup);
        // Freeing large states must not hold the lock.
        drop(session);
    }

    fn is_alive(&self, backup: u64) -> bool {
        self.sessions
            .lock()
            .get(&backup)
            .is_some_and(|session| session.renewed.elapsed() < SESSION_TTL)
    }
}

async fn expire(sessions: Arc<Sessions>, backup: u64) {
    let alive = async {
        while sessions.is_alive(backup) {
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    };
    sessions.node.stop.run_until_cancelled(alive).await;
    sessions.release(backup);
}
