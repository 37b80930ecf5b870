//! Checks of a data directory's files, log and state. They also cover directories without a manifest.

use std::path::Path;

use replication::slots::Slot;
use replication::{Hash, Head, Index};
use storage::data_dir::DataDirError;

use super::{DataDir, DirectoryError};
use crate::config::{Role, Settings};
use crate::log::Log;
use crate::store::engine::generations::Generations;

/// The properties of the opened log and state that the checks need.
#[derive(Debug)]
pub(crate) struct Contents {
    /// Index of the last log entry.
    pub(crate) last: Index,
    /// Identity of the history, if any entry is known to be committed.
    pub(crate) history: Option<Hash>,
    /// The node's role when it last ran; `None` if it never recorded an epoch, as after a restore.
    pub(crate) last_role: Option<Role>,
    /// Number of hash slots that the group owns, if it has a slot table.
    pub(crate) owned_slots: Option<u32>,
    /// The state or the log has records of large collections or streams.
    pub(crate) has_elements: bool,
}

impl Contents {
    pub(super) fn is_empty(&self) -> bool {
        self.last == Index::ZERO
    }
}

/// Rejects directories that opening would damage or pollute. Writes nothing.
pub(super) fn check_layout(dir: &Path, has_manifest: bool) -> Result<(), DirectoryError> {
    if !has_manifest && dir.join("wal").is_dir() && !dir.join("log").exists() {
        return Err(DirectoryError::OtherService { dir: dir.to_owned() });
    }
    // The node rebuilds a damaged generation, but the absence of all of them may be a missing mount.
    let state = dir.join("state");
    if !Generations::names_in(&state).is_empty() || !state.join("CURRENT").exists() {
        return Ok(());
    }
    let generation = Generations::recorded_in(&state).unwrap_or_else(|| "state-*".to_owned());
    let part = format!("state/{generation}");
    Err(DataDirError::MissingPart { dir: dir.to_owned(), part }.into())
}

/// Checks the configured group against the first log entry, whose hash covers the group's name.
pub(crate) fn check_group(config: &Settings, log: &Log) -> Result<(), DirectoryError> {
    let configured = &config.replication.group;
    // An unreadable log is reported when it is replayed.
    let entries = log.read(Index(1), 1).unwrap_or_default();
    match entries.first() {
        Some(first) if !first.follows(&Head::genesis(configured)) => {
            let dir = config.base.data_dir.clone();
            Err(DirectoryError::UnknownGroup { dir, configured: configured.clone() })
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks the contents against the manifest and the configuration.
pub(super) fn check(
    data_dir: &DataDir,
    config: &Settings,
    contents: &Contents,
) -> Result<(), DirectoryError> {
    let dir = data_dir.path.clone();
    let replication = &config.replication;
    let was_replica = contents.last_role == Some(Role::Replica) && !contents.is_empty();
    if data_dir.stored.is_none() && was_replica && replication.members.is_empty() {
        return Err(DirectoryError::FormerReplica { dir });
    }
    let is_shard = contents.owned_slots.is_some_and(|owned| (owned as usize) < Slot::all().count());
    if is_shard && replication.groups.is_empty() {
        return Err(DirectoryError::Sharded { dir });
    }
    let Some(recorded) = data_dir.manifest.cluster.clone() else { return Ok(()) };
    let can_resync = replication.may_follow() && !data_dir.is_alone(config);
    let found = match contents.history.map(|history| history.to_string()) {
        Some(history) if history != recorded => format!("cluster {history}"),
        None if contents.is_empty() && !can_resync => "no data".to_owned(),
        Some(_) | None => return Ok(()),
    };
    Err(DirectoryError::OtherHistory { dir, recorded, found })
}
