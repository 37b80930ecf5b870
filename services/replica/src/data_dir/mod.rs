//! Ownership of the data directory: the manifest, and the checks that precede a start.
//!
//! The shared [`Manifest`] records service, node, history and members. [`attributes`] has the
//! replica service's additions. A directory without a manifest is adopted
//! after [`contents`] has checked what its log and state reveal.
//!
//! **Invariant:** a start that contradicts the manifest is rejected before the log or the state is
//! opened, unless the node never learned the identity of a history.

mod attributes;
mod contents;
mod error;
mod force;
mod membership;
pub(crate) mod recovery;

use std::path::PathBuf;

use chassis::ServiceSettings as _;
use chassis::problem::chain;
use storage::data_dir::{DataDirError, Manifest};

use crate::config::Settings;
use crate::features::{ElementMarker, FeatureGate, FeatureLevel, MemberLevels};
use crate::membership::Roster;

pub(crate) use attributes::recorded_group;
pub(crate) use contents::Contents;
use error::DirectoryError;
pub(crate) use force::prepare;

/// The required parts. Older manifests also list `state/CURRENT`, which the node can do without.
const PARTS: [&str; 2] = ["log", "state"];

/// A data directory and its manifest.
#[derive(Clone, Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    manifest: Manifest,
    /// The manifest on disk; `None` in a directory that is new or not adopted yet.
    stored: Option<Manifest>,
    pub(crate) marker: ElementMarker,
}

impl DataDir {
    /// Reads the manifest and checks that the directory belongs to this service, node and group.
    pub(crate) fn load(config: &Settings) -> Result<Self, DirectoryError> {
        let path = config.base.data_dir.clone();
        let node = &config.base.node;
        let found = Manifest::load(&path)?;
        let new = Manifest::new(Settings::SERVICE, node);
        let marker = ElementMarker::new(path.clone(), found.as_ref().unwrap_or(&new));
        let stored = found.filter(|found| *found != unowned_manifest());
        let manifest = stored.clone().unwrap_or(new);
        let mut owner = manifest.clone();
        owner.parts.clear();
        owner.verify(&path, Settings::SERVICE, node)?;
        contents::check_layout(&path, stored.is_some())?;
        let dir = Self { path, manifest, stored, marker };
        if dir.manifest.cluster.is_some() {
            dir.check_group_name(config)?;
        }
        Ok(dir)
    }

    /// The remaining checks that need only the manifest. `--force-new-cluster` skips them.
    fn check(&self, config: &Settings) -> Result<(), DirectoryError> {
        if let Some(member) = self.fenced_by() {
            return Err(self.fenced(member));
        }
        if let Some(member) = self.listed_by() {
            return Err(DirectoryError::LostMembers { dir: self.path.clone(), member });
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
        match recorded_group(&self.manifest).filter(|recorded| recorded != configured) {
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
        let mut is_membership_change = false;
        if self.stored.is_some() && !contents.is_empty() {
            self.check_group_name(config)?;
            membership::check(self, config)?;
            is_membership_change = membership::begin_change(self, config, contents)?;
        }
        self.record_config(config);
        if self.member_levels().is_none() {
            self.record_member_levels(&initial_levels(config, contents));
        }
        if contents.has_elements {
            self.marker.set();
        }
        if let Some(history) = contents.history {
            self.manifest.cluster = Some(history.to_string());
        }
        let is_unverified = !self.is_alone(config) && !contents.is_empty() && self.is_unverified();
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

    /// Returns whether the group has no other voter, as far as the manifest shows.
    pub(crate) fn is_alone(&self, config: &Settings) -> bool {
        let node = &config.base.node;
        match self.member_list() {
            Some(list) => list.voters().all(|voter| voter.name == *node),
            None => config.replication.others(node).is_empty(),
        }
    }

    fn record_config(&mut self, config: &Settings) {
        self.manifest.members = membership::configured(config);
        self.manifest.parts = PARTS.map(str::to_owned).into();
        self.record_replication(&config.replication);
    }

    /// Returns a gate with the members' levels as this node last knew them.
    pub(crate) fn feature_gate(&self, roster: &Roster) -> FeatureGate {
        let names = roster.contacts().map(|member| member.name.clone()).collect();
        FeatureGate::new(self.marker.clone(), names, &self.member_levels().unwrap_or_default())
    }

    pub(crate) fn set_history(&mut self, history: String) {
        self.manifest.cluster = Some(history);
    }

    /// Returns the error for a directory whose history `member` has replaced.
    fn fenced(&self, member: &str) -> DirectoryError {
        DirectoryError::Fenced { dir: self.path.clone(), member: member.to_owned() }
    }

    /// Returns whether [`Self::store`] has anything to write.
    pub(crate) fn is_modified(&self) -> bool {
        self.stored.as_ref() != Some(&self.manifest) || !self.marker.is_recorded_in(&self.manifest)
    }

    /// Writes the manifest durably. Blocks on the disk.
    pub(crate) fn store(&mut self) -> Result<(), DataDirError> {
        self.marker.store(&mut self.manifest)?;
        self.stored = Some(self.manifest.clone());
        Ok(())
    }
}

/// Runs the checks of a start that need only the manifest. Writes nothing.
pub(crate) fn check_manifest(config: &Settings) -> Result<(), chassis::StartError> {
    let mut dir = DataDir::load(config)?;
    if !config.base.force_new_cluster {
        dir.clear_forced();
        dir.check(config)?;
    }
    Ok(())
}

/// Returns the levels to assume in a directory that records none. If an earlier release has used it,
/// each member counts as outdated until it announces otherwise.
fn initial_levels(config: &Settings, contents: &Contents) -> MemberLevels {
    let mut levels = MemberLevels::new();
    if contents.last_role.is_some() {
        for member in config.replication.others(&config.base.node) {
            levels.insert(member.name, FeatureLevel::RELEASE_0_2);
        }
    }
    levels
}

/// Returns the manifest of a restored or salvaged directory with element records. It only keeps older
/// releases out: the node that starts on the directory adopts it like one without a manifest.
pub(crate) fn unowned_manifest() -> Manifest {
    let mut manifest = Manifest::new(Settings::SERVICE, "");
    manifest.require_release_0_3();
    manifest
}

/// Formats member names for a message.
pub(crate) fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let quoted: Vec<_> = names.into_iter().map(|name| format!("`{name}`")).collect();
    quoted.join(", ")
}
