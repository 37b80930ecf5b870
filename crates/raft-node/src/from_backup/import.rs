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
/// Bytes of log per read.
const READ_BYTES: usize = 1 << 20;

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
        self.snapshots.save_unsynced(group, index, term, |file| {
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
        self.snapshots.sync_all()?;
        self.sync().await
    }

    /// Waits until the logs are durable and can be read back.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub async fn sync(&self) -> Result<(), ImportError> {
        self.wal.wait_durable(self.submitted).await.map_err(ImportError::Write)
    }

    /// Reads back the encoded state machine of a group.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn read_state(&self, group: GroupId) -> io::Result<Bytes> {
        let snapshot = self.snapshots.load(group).map_err(io::Error::other)?;
        let state = snapshot.and_then(|snapshot| SnapshotFile::without_header(snapshot.bytes));
        state.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Passes the commands after that state to `apply`. Call [`sync`](Self::sync) first.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn read_commands(&self, group: GroupId, apply: &mut dyn FnMut(&Entry)) -> io::Result<()> {
        let log = self.wal.group(group).ok_or(io::ErrorKind::NotFound)?;
        let mut next = log.first;
        while next <= log.last {
            let entries = self.wal.read(group, next, READ_BYTES).map_err(io::Error::other)?;
            next = entries.last().ok_or(io::ErrorKind::UnexpectedEof)?.index.next();
            for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
                apply(entry);
            }
        }
        Ok(())
    }

    fn entries(&self, payloads: Vec<(Index, Bytes)>) -> Vec<Entry> {
        let entries = payloads.into_iter().map(|(index, payload)| {
            let kind = if payload.is_empty() { EntryKind::Blank } else { EntryKind::Command };
            Entry { term: self.term, index, kind, payload }
        });
        entries.collect()
    }

    async fn submit(&mut self, writes: Vec<Write>) -> Result<(), ImportError> {
        self.submitted = submit(&self.wal, writes).await?;
        Ok(())
    }
}

/// Submits `writes` once the WAL has capacity for them.
pub(crate) async fn submit(wal: &Wal, writes: Vec<Write>) -> Result<IoToken, SubmitError> {
    loop {
        match wal.submit(writes.clone()) {
            Err(SubmitError::QueueFull) => tokio::time::sleep(POLL_INTERVAL).await,
            submitted => return submitted,
        }
    }
}
