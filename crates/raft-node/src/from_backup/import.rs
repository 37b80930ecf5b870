//! Fills a new data directory with groups whose state machines read entries from the log.

use std::io::{self, Write as IoWrite};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Entry, EntryKind, GroupId, HardState, Index, Membership, NodeId, Term};
use storage::snapshot::SnapshotStore;
use storage::{IoToken, SubmitError, Wal, Write};

use crate::from_backup::ImportError;
use crate::identity;
use crate::snapshots::SnapshotFile;

/// Poll interval while waiting for WAL capacity.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Writes groups into an empty data directory, one at a time and with bounded memory.
///
/// For each group, call [`begin`](Self::begin), [`add_entries`](Self::add_entries) any number of
/// times, and [`end`](Self::end). The directory is usable only after [`finish`](Self::finish).
pub struct Importer {
    wal: Wal,
    snapshots: SnapshotStore,
    node: NodeId,
    term: Term,
    submitted: IoToken,
}

impl Importer {
    /// Creates the WAL and a new node id in `data_dir`. Every group will start in `term`.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use or cannot be written.
    pub fn open(data_dir: &Path, term: Term) -> Result<Self, ImportError> {
        let file_system = storage::internal::file_system();
        let config = storage::Config { cache_bytes: 0, ..storage::Config::default() };
        let (wal, _recovery) = Wal::open(file_system.clone(), &data_dir.join("wal"), config)?;
        let snapshots = SnapshotStore::open(file_system, &data_dir.join("snapshots"))?;
        let node = identity::load_or_generate(data_dir)?.node;
        Ok(Self { wal, snapshots, node, term, submitted: IoToken::default() })
    }

    /// The id of the new node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Saves the snapshot that `encode` writes as the state of `group` at `index`, which must be at
    /// least 1.
    ///
    /// # Errors
    ///
    /// Fails if `encode` does, or if the directory cannot be written.
    pub async fn begin(
        &mut self,
        group: GroupId,
        index: Index,
        members: &Membership,
        encode: impl FnOnce(&mut dyn IoWrite) -> io::Result<()>,
    ) -> Result<(), ImportError> {
        let term = self.term;
        self.snapshots.save_with(group, (index, term), |file| {
            SnapshotFile::write_header(members, file)?;
            encode(file)
        })?;
        let hard_state = HardState { term, commit: index, ..HardState::default() };
        self.submit(vec![
            Write::Reset { group, next: index.next(), term, keep: Vec::new(), filling: true },
            Write::HardState { group, hard_state },
        ])
        .await
    }

    /// Adds entries at or below the snapshot's index, in ascending order. An empty payload stands
    /// for an entry that is not a command.
    ///
    /// # Errors
    ///
    /// Fails if an index is out of order, or if the disk is full.
    pub async fn add_entries(
        &mut self,
        group: GroupId,
        payloads: Vec<(Index, Bytes)>,
    ) -> Result<(), ImportError> {
        let entries = self.entries(payloads);
        self.submit(vec![Write::Refill { group, entries }]).await
    }

    /// Marks `group` as complete.
    ///
    /// # Errors
    ///
    /// Fails if the WAL cannot be written.
    pub async fn end(&mut self, group: GroupId) -> Result<(), ImportError> {
        self.submit(vec![Write::Filled { group }]).await
    }

    /// Appends a command to a complete group, which applies it when it starts. `index` must follow
    /// that of the snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the index is wrong, or if the disk is full.
    pub async fn append(
        &mut self,
        group: GroupId,
        index: Index,
        payload: Bytes,
    ) -> Result<(), ImportError> {
        let term = self.term;
        let entries = vec![Entry { term, index, kind: EntryKind::Command, payload }];
        let hard_state = HardState { term, commit: index, ..HardState::default() };
        self.submit(vec![Write::Append { group, entries }, Write::HardState { group, hard_state }])
            .await
    }

    /// Appends consecutive entries to a complete group, without committing them. A later
    /// [`append`](Self::append) commits them. An empty payload stands for an entry that is not a command.
    ///
    /// # Errors
    ///
    /// Fails if the first index is wrong, or if the disk is full.
    pub async fn append_uncommitted(
        &mut self,
        group: GroupId,
        payloads: Vec<(Index, Bytes)>,
    ) -> Result<(), ImportError> {
        let entries = self.entries(payloads);
        self.submit(vec![Write::Append { group, entries }]).await
    }

    /// Drops the uncommitted entries of a group from index `from` on.
    ///
    /// # Errors
    ///
    /// Fails if the WAL cannot be written.
    pub async fn truncate(&mut self, group: GroupId, from: Index) -> Result<(), ImportError> {
        self.submit(vec![Write::Truncate { group, from }]).await
    }

    /// Removes a group with its snapshot and its entries.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written.
    pub async fn remove(&mut self, group: GroupId) -> Result<(), ImportError> {
        self.snapshots.remove(group)?;
        self.submit(vec![Write::Remove { group }]).await
    }

    /// Waits until everything is durable, and releases the directory.
    ///
    /// # Errors
    ///
    /// Fails if the WAL cannot be written.
    pub async fn finish(self) -> Result<(), ImportError> {
        self.wal.wait_durable(self.submitted).await.map_err(ImportError::Write)
    }

    fn entries(&self, payloads: Vec<(Index, Bytes)>) -> Vec<Entry> {
        let entries = payloads.into_iter().map(|(index, payload)| {
            let kind = if payload.is_empty() { EntryKind::Blank } else { EntryKind::Command };
            Entry { term: self.term, index, kind, payload }
        });
        entries.collect()
    }

    async fn submit(&mut self, writes: Vec<Write>) -> Result<(), ImportError> {
        loop {
            match self.wal.submit(writes.clone()) {
                Err(SubmitError::QueueFull) => tokio::time::sleep(POLL_INTERVAL).await,
                submitted => {
                    self.submitted = submitted?;
                    return Ok(());
                }
            }
        }
    }
}
