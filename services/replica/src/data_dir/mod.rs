//! Ownership of the data directory: the manifest, and the checks that precede a start.
//!
//! The shared [`Manifest`] records service, node, history and members. The keys below are the
//! replica service's additions in `Manifest::attributes`. A directory without a manifest is adopted
//! after [`contents`] has checked what its log and state reveal.
//!
//! **Invariant:** a start that contradicts the manifest is rejected before the log or the state is
//! opened, unless the node never learned the identity of a history.

mod contents;
mod error;
mod force;
mod membership;
pub(crate) mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use chassis::ServiceSettings as _;
use chassis::problem::chain;
use storage::data_dir::{DataDirError, Manifest};

use crate::config::Settings;

pub(crate) use contents::Contents;
use error::DirectoryError;
pub(crate) use force::prepare;

pub(crate) const GROUP: &str = "group";
/// Present if the node is a non-member follower; names its source.
const FOLLOW: &str = "follow";
/// Peer URLs of the members, as a JSON object.
const PEER_URLS: &str = "peer_urls";
/// The member list before a change that the group has not confirmed yet, as a JSON array.
const PREVIOUS_MEMBERS: &str = "previous_members";
/// Creation time of `log/LOCK` when the log was last known to be complete. A copy of the directory
/// has a different one.
const LOG_CREATED: &str = "log_created";
/// The configured members when `--force-new-cluster` took effect, until a start without the flag.
const FORCED: &str = "forced";
/// Histories that `--force-new-cluster` has replaced with the current one, as a JSON array.
const REPLACES: &str = "replaces";
/// The member that reported that this directory's history has been replaced.
const FENCED_BY: &str = "fenced_by";

/// Value of [`LOG_CREATED`] for a log that must catch up before it counts in an election.
const UNVERIFIED: &str = "unverified";
/// The required parts. Older manifests also list `state/CURRENT`, which the node can do without.
const PARTS: [&str; 2] = ["log", "state"];

/// A data directory and its manifest.
#[derive(Clone, Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    manifest: Manifest,
    /// The manifest on disk; `None` in a directory that is new or not adopted yet.
    stored: Option<Manifest>,
}

impl DataDir {
    /// Reads the manifest and checks that the directory belongs to this service, node and group.
    fn load(config: &Settings) -> Result<Self, DirectoryError> {
        let (path, node) = (config.base.data_dir.clone(), &config.base.node);
        let stored = Manifest::load(&path)?;
        let manifest = stored.clone().unwrap_or_else(|| Manifest::new(Settings::SERVICE, node));
        let mut owner = manifest.clone();
        owner.parts.clear();
        owner.verify(&path, Settings::SERVICE, node)?;
        contents::check_layout(&path, stored.is_some())?;
        let dir = Self { path, manifest, stored };
        if dir.manifest.cluster.is_some() {
            dir.check_group_name(config)?;
        }
        Ok(dir)
    }

    /// The remaining checks that need only the manifest. `--force-new-cluster` skips them.
    fn check(&self, config: &Settings) -> Result<(), DirectoryError> {
        if let Some(member) = self.attribute(FENCED_BY) {
            return Err(self.fenced(member));
        }
        let mut required = self.manifest.clone();
        required.parts.retain(|part| PARTS.contains(&part.as_str()));
        required.verify(&self.path, Settings::SERVICE, &config.base.node)?;
        if self.manifest.cluster.is_some() {
            membership::check(self, config)?;
        }
        Ok(())
    }

    fn check_group_name(&self, config: &Settings) -> Result<(), DirectoryError> {
        let configured = &config.replication.group;
        match self.attribute(GROUP).filter(|recorded| recorded != configured) {
            None => Ok(()),
            Some(recorded) => Err(DirectoryError::OtherGroup {
                dir: self.path.clone(),
                recorded: recorded.to_owned(),
                configured: configured.clone(),
            }),
        }
    }

    /// Checks the opened log and state, and records the configuration. Returns whether the log may
    /// lack writes that this member has acknowledged.
    pub(crate) fn adopt(
        &mut self,
        config: &Settings,
        contents: &Contents,
    ) -> Result<bool, DirectoryError> {
        contents::check(self, config, contents)?;
        let is_membership_change = self.stored.is_some() && !contents.is_empty() && {
            self.check_group_name(config)?;
            membership::check(self, config)?;
            membership::begin_change(self, config, contents)?
        };
        self.record_config(config);
        if let Some(history) = contents.history {
            self.manifest.cluster = Some(history.to_string());
        }
        let is_alone = config.replication.others(&config.base.node).is_empty();
        let is_unverified = !is_alone && !contents.is_empty() && self.is_unverified();
        if is_unverified {
            tracing::warn!(
                "the data directory is a copy, has lost writes or is new to this group; the node \
                 counts toward no majority of an election until it has caught up"
            );
        } else {
            self.mark_verified();
        }
        match self.store() {
            // The node must start on a full disk. The survey task retries.
            Err(error) if !is_membership_change => {
                tracing::warn!(error = chain(&error), "cannot update the manifest");
            }
            stored => stored?,
        }
        Ok(is_unverified)
    }

    fn record_config(&mut self, config: &Settings) {
        let replication = &config.replication;
        self.manifest.members = membership::configured(config);
        self.manifest.parts = PARTS.map(str::to_owned).into();
        self.set(GROUP, Some(replication.group.clone()));
        self.set(FOLLOW, replication.follows().then(|| replication.follow.clone()));
        let members = replication.members.iter();
        let urls: BTreeMap<_, _> = members.map(|it| (&it.name, &it.peer_url)).collect();
        self.set(PEER_URLS, Some(serde_json::json!(urls).to_string()));
    }

    fn is_unverified(&self) -> bool {
        self.attribute(LOG_CREATED).is_some_and(|recorded| {
            recorded == UNVERIFIED || log_created(&self.path).is_some_and(|it| it != recorded)
        })
    }

    /// Records that the log may lack writes that this member acknowledged.
    pub(crate) fn mark_unverified(&mut self) {
        self.set(LOG_CREATED, Some(UNVERIFIED.to_owned()));
    }

    /// Records that the log has every write that this member acknowledged.
    pub(crate) fn mark_verified(&mut self) {
        self.set(LOG_CREATED, log_created(&self.path));
    }

    pub(crate) fn set_history(&mut self, history: String) {
        self.manifest.cluster = Some(history);
    }

    /// Returns whether a membership change is waiting for the group's confirmation.
    pub(crate) fn is_changing_members(&self) -> bool {
        self.attribute(PREVIOUS_MEMBERS).is_some()
    }

    /// Records that the group works with the configured members, which permits the next change.
    pub(crate) fn confirm_members(&mut self) {
        self.set(PREVIOUS_MEMBERS, None);
    }

    /// Histories that `--force-new-cluster` has replaced with this directory's history.
    pub(crate) fn replaced_histories(&self) -> BTreeSet<String> {
        self.names(REPLACES).unwrap_or_default()
    }

    pub(crate) fn add_replaced(&mut self, histories: impl IntoIterator<Item = String>) {
        let mut all = self.replaced_histories();
        all.extend(histories);
        if !all.is_empty() {
            self.set_names(REPLACES, &all);
        }
    }

    /// Records that `member` has replaced this directory's history. Returns the reason to stop.
    pub(crate) fn fence(&mut self, member: &str) -> String {
        self.set(FENCED_BY, Some(member.to_owned()));
        self.fenced(member).to_string()
    }

    fn fenced(&self, member: &str) -> DirectoryError {
        DirectoryError::Fenced { dir: self.path.clone(), member: member.to_owned() }
    }

    /// Returns whether [`Self::store`] has anything to write.
    pub(crate) fn is_modified(&self) -> bool {
        self.stored.as_ref() != Some(&self.manifest)
    }

    /// Writes the manifest durably. Blocks on the disk.
    pub(crate) fn store(&mut self) -> Result<(), DataDirError> {
        self.manifest.store(&self.path)?;
        self.stored = Some(self.manifest.clone());
        Ok(())
    }

    fn attribute(&self, key: &str) -> Option<&str> {
        self.manifest.attributes.get(key).map(String::as_str)
    }

    fn names(&self, key: &str) -> Option<BTreeSet<String>> {
        serde_json::from_str(self.attribute(key)?).ok()
    }

    fn set(&mut self, key: &str, value: Option<String>) {
        match value {
            Some(value) => self.manifest.attributes.insert(key.to_owned(), value),
            None => self.manifest.attributes.remove(key),
        };
    }

    fn set_names(&mut self, key: &str, names: &BTreeSet<String>) {
        self.set(key, Some(serde_json::json!(names).to_string()));
    }
}

/// Creation time of the WAL's lock file, if the file system records one. No copy tool preserves it,
/// whereas inode numbers are reused and `chown` changes the status time.
fn log_created(dir: &Path) -> Option<String> {
    let created = dir.join("log/LOCK").metadata().and_then(|file| file.created()).ok()?;
    Some(created.duration_since(UNIX_EPOCH).ok()?.as_nanos().to_string())
}

/// Formats member names for a message.
pub(crate) fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let quoted: Vec<_> = names.into_iter().map(|name| format!("`{name}`")).collect();
    quoted.join(", ")
}
