//! Removes old sets, and the files that no set or lease needs.
//!
//! Deleting a manifest removes a set. Its other files are then orphans, like those of an interrupted
//! upload, so a crash at any step leaves a valid archive, and the next run finishes the work.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;

use crate::catalog::{Catalog, Depth, Set};
use crate::clock;
use crate::format::layout;
use crate::lease::Leases;
use crate::repository::Repository;
use crate::storage::{FileEntry, is_protected};

/// Selects whether files are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Delete,
    DryRun,
    /// Deletes from the full storage of a cluster that runs. The period ends at the present, because the
    /// newest point cannot advance until there is space.
    Reclaim,
}

/// The sets and files that were removed, or that a dry run would remove.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Pruned {
    pub(crate) sets: Vec<u64>,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

/// Removes the sets that no point of the last `keep` needs, and all orphans.
#[tracing::instrument(name = "archive.prune", skip_all)]
pub(crate) async fn prune(
    repository: &Repository,
    keep: Duration,
    now_ms: u64,
    mode: Mode,
) -> Result<Pruned> {
    let mut catalog = Catalog::load_existing(repository, Depth::Summary).await?;
    // A set is removed only in favor of sets that are known to lack no file.
    while let Some(number) = Expiry::of(&catalog, keep, now_ms, mode).unchecked_successor() {
        catalog.complete(repository, number).await?;
    }
    let leases = Leases::load(repository, now_ms).await?;
    let mut pruning = Pruning::new(repository, now_ms, mode);
    for set in Expiry::of(&catalog, keep, now_ms, mode).expired {
        if !leases.folders.contains(&layout::changes_folder(set.number())) {
            let name = layout::MANIFEST.name(set.number());
            let manifest = FileEntry { name, bytes: set.manifest.stored_bytes };
            if pruning.delete(layout::SETS, vec![manifest]).await? {
                pruning.pruned.sets.push(set.number());
            }
        }
    }
    drop(catalog);
    pruning.remove_orphans().await
}

/// Removes only the files that no set or lease needs.
pub(crate) async fn remove_orphans(repository: &Repository, now_ms: u64) -> Result<Pruned> {
    Pruning::new(repository, now_ms, Mode::Delete).remove_orphans().await
}

/// The sets that retention may remove, and the sets that make them unnecessary.
#[derive(Default)]
struct Expiry<'a> {
    expired: Vec<&'a Set>,
    successors: Vec<&'a Set>,
}

impl<'a> Expiry<'a> {
    fn of(catalog: &'a Catalog, keep: Duration, now_ms: u64, mode: Mode) -> Self {
        let mut expiry = Self::default();
        let is_intact = |set: &&Set| set.defect().is_none() && !set.end.has_omitted_group();
        let Some(newest_intact) = catalog.sets.iter().rfind(is_intact) else {
            return expiry;
        };
        // The period ends at the newest point, so an archive whose cluster is gone does not age.
        let newest_ms = newest_intact.end.time_ms.min(now_ms);
        let end_ms = if mode == Mode::Reclaim { now_ms } else { newest_ms };
        let cutoff_ms = end_ms.saturating_sub(clock::millis(keep)).min(newest_ms);
        for set in catalog.sets.iter().filter(|set| set.number() < newest_intact.number()) {
            let successor = if set.end.newest_ms() < cutoff_ms {
                Some(newest_intact)
            } else {
                catalog.usable_sets().find(|later| {
                    later.number() > set.number()
                        && later.history() == set.history()
                        && later.start().time_ms <= cutoff_ms
                        && later.end.time_ms >= set.end.newest_ms()
                        && !later.end.has_omitted_group()
                })
            };
            if let Some(successor) = successor {
                expiry.expired.push(set);
                expiry.successors.push(successor);
            }
        }
        expiry
    }

    fn unchecked_successor(self) -> Option<u64> {
        self.successors.into_iter().find(|set| set.is_summary()).map(Set::number)
    }
}

/// The files that sets and leases need.
#[derive(Default)]
struct References {
    whole_folders: BTreeSet<String>,
    /// The numbers of chunks by their upload.
    chunks: HashMap<String, HashSet<u64>>,
}

struct Pruning<'a> {
    repository: &'a Repository,
    now_ms: u64,
    mode: Mode,
    pruned: Pruned,
    /// The first deletion that a lock or a policy has rejected. The run goes on, and then fails with it.
    rejection: Option<anyhow::Error>,
}

impl<'a> Pruning<'a> {
    fn new(repository: &'a Repository, now_ms: u64, mode: Mode) -> Self {
        Self { repository, now_ms, mode, pruned: Pruned::default(), rejection: None }
    }

    async fn remove_orphans(mut self) -> Result<Pruned> {
        let storage = self.repository.storage();
        // The folders are listed first. A folder appears only after its lease or its manifest.
        let uploads = storage.folders(layout::BASES).await?;
        let change_folders = storage.folders(layout::CHANGES).await?;
        let references = self.references().await?;

        for upload in uploads.iter().filter(|upload| layout::is_random_id(upload)) {
            let needed = references.chunks.get(upload);
            let is_orphan = |name: &str| {
                let number = layout::CHUNK.parse(name);
                number.is_some_and(|number| !needed.is_some_and(|needed| needed.contains(&number)))
            };
            self.clean_folder(&layout::upload_folder(upload), &references, is_orphan).await?;
        }
        for set in change_folders.iter().filter_map(|name| layout::SET_FOLDER.parse(name)) {
            let is_orphan =
                |name: &str| name == layout::HEAD || layout::BATCH.parse(name).is_some();
            self.clean_folder(&layout::changes_folder(set), &references, is_orphan).await?;
        }
        if self.mode != Mode::DryRun {
            storage.remove_incomplete_writes().await?;
        }
        self.rejection.map_or(Ok(self.pruned), Err)
    }

    /// Reads the leases before and after the manifests. An upload replaces its lease with a manifest,
    /// and the lease of a restore outlives a manifest, so neither escapes all three readings.
    async fn references(&mut self) -> Result<References> {
        let earlier_leases = Leases::load(self.repository, self.now_ms).await?;
        let manifests = self.repository.manifests().await?;
        let later_leases = Leases::load(self.repository, self.now_ms).await?;
        if let Some(bad_file) = manifests.unreadable.first() {
            bail!("cannot tell which files are unused, because {bad_file}; replace or delete it");
        }

        let mut references = References::default();
        references.whole_folders.extend(earlier_leases.folders);
        references.whole_folders.extend(later_leases.folders);
        for manifest in manifests.readable {
            let manifest = manifest.header;
            if self.pruned.sets.contains(&manifest.set) {
                continue;
            }
            references.whole_folders.insert(layout::changes_folder(manifest.set));
            for segment in manifest.segments {
                let numbers = segment.chunks.iter().map(|chunk| chunk.number);
                references.chunks.entry(segment.upload).or_default().extend(numbers);
            }
        }
        if !later_leases.expired.is_empty() {
            self.try_delete(layout::LEASES, later_leases.expired).await?;
        }
        Ok(references)
    }

    async fn clean_folder(
        &mut self,
        folder: &str,
        references: &References,
        is_orphan: impl Fn(&str) -> bool,
    ) -> Result<()> {
        if references.whole_folders.contains(folder) {
            return Ok(());
        }
        let mut files = self.repository.storage().files(folder).await?;
        files.retain(|file| is_orphan(&file.name));
        self.delete(folder, files).await.map(drop)
    }

    /// Like [`Self::try_delete`], and counts the files.
    async fn delete(&mut self, folder: &str, files: Vec<FileEntry>) -> Result<bool> {
        self.pruned.files += files.len() as u64;
        self.pruned.bytes += files.iter().map(|file| file.bytes).sum::<u64>();
        let names = files.into_iter().map(|file| file.name).collect();
        self.try_delete(folder, names).await
    }

    /// Deletes files, and returns false if the storage protects one of them.
    async fn try_delete(&mut self, folder: &str, names: Vec<String>) -> Result<bool> {
        if self.mode == Mode::DryRun {
            return Ok(true);
        }
        match self.repository.storage().delete(folder, names).await {
            Err(error) if is_protected(&error) => {
                self.rejection.get_or_insert(error);
                Ok(false)
            }
            outcome => outcome.map(|()| true),
        }
    }
}
