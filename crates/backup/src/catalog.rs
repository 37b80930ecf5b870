//! The sets of an archive, and the range of points that each one can restore.
//!
//! Loading a set reads its listings and its last batch. It therefore finds every missing file, but only
//! a restore finds every damaged one. A summary trusts the head of a long set, and lists only the batches
//! after it. Its cost does not depend on the number of batches.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::format::{BatchHeader, Container, Defect, Manifest, Point, Writer, layout};
use crate::repository::{BadFile, Repository, check_history, separate_bad_file};

const CONCURRENT_LISTINGS: usize = 4;
/// The number of files that one request lists in S3. A summary of a shorter set would save nothing.
pub(crate) const PAGE_FILES: u64 = 1000;

/// The extent to which the batches of a set are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// It can overlook a missing batch, and is not enough for a restore.
    Summary,
    Complete,
}

/// A base and the changes after it.
pub(crate) struct Set {
    pub(crate) manifest: Container<Manifest>,
    /// The number and the stored size of the first batches, which a summary has not listed.
    unlisted_batches: u64,
    unlisted_bytes: u64,
    /// The stored sizes of the other batches up to the first defect.
    pub(crate) batch_sizes: Vec<u64>,
    /// The header of the last of these batches.
    pub(crate) last_batch: Option<BatchHeader>,
    /// The head, if it continues the last batch.
    pub(crate) head: Option<Container<BatchHeader>>,
    /// The archiver that has last written the head, or else the manifest.
    pub(crate) writer: Option<Writer>,
    /// The newest point that the set can restore.
    pub(crate) end: Point,
    /// The defect that makes the whole set useless.
    pub(crate) base_defect: Option<BadFile>,
    /// The defect that ends the changes early.
    pub(crate) changes_defect: Option<BadFile>,
}

impl Set {
    pub(crate) async fn load(
        repository: &Repository,
        manifest: Container<Manifest>,
    ) -> Result<Self> {
        let base_defect = separate_bad_file(repository.check_base_exists(&manifest.header).await)?;
        let set = Self::load_changes(repository, manifest, Depth::Complete).await?;
        Ok(Self { base_defect: base_defect.err(), ..set })
    }

    /// Loads a set without checking its base.
    pub(crate) async fn load_changes(
        repository: &Repository,
        manifest: Container<Manifest>,
        depth: Depth,
    ) -> Result<Self> {
        let set = Box::pin(Self::read_changes(repository, manifest, depth)).await?;
        if set.is_summary() && set.changes_defect.is_some() {
            return Box::pin(Self::read_changes(repository, set.manifest, Depth::Complete)).await;
        }
        Ok(set)
    }

    async fn read_changes(
        repository: &Repository,
        manifest: Container<Manifest>,
        depth: Depth,
    ) -> Result<Self> {
        let mut set = Self {
            writer: manifest.header.writer.clone(),
            end: manifest.header.point.clone(),
            manifest,
            unlisted_batches: 0,
            unlisted_bytes: 0,
            batch_sizes: Vec::new(),
            last_batch: None,
            head: None,
            base_defect: None,
            changes_defect: None,
        };
        // The head is read before the listing, which therefore has every batch that precedes it.
        let head = set.read_head(repository).await?;
        if let Ok(Some(head)) = &head {
            set.writer.clone_from(&head.header.writer);
            if let Some(totals) = head.header.totals
                && depth == Depth::Summary
                && head.header.sequence >= PAGE_FILES
            {
                set.unlisted_batches = head.header.sequence;
                set.unlisted_bytes = totals.stored_bytes;
            }
        }
        set.list_batches(repository).await?;
        let last_checksum = set.read_last_batch(repository).await?;
        match head {
            Ok(Some(head)) => set.attach_head(head, last_checksum),
            Ok(None) => (),
            Err(bad_file) => set.changes_defect = set.changes_defect.or(Some(bad_file)),
        }
        Ok(set)
    }

    pub(crate) const fn number(&self) -> u64 {
        self.manifest.header.set
    }

    pub(crate) fn history(&self) -> &str {
        &self.manifest.header.history
    }

    /// Returns the oldest point that the set can restore.
    pub(crate) const fn start(&self) -> &Point {
        &self.manifest.header.point
    }

    pub(crate) const fn batch_count(&self) -> u64 {
        self.unlisted_batches + self.batch_sizes.len() as u64
    }

    pub(crate) const fn is_summary(&self) -> bool {
        self.unlisted_batches > 0
    }

    /// Returns the stored size of the changes.
    pub(crate) fn change_bytes(&self) -> u64 {
        self.unlisted_bytes + self.batch_sizes.iter().sum::<u64>()
    }

    /// Returns the latest time at which an archiver is known to have extended the set.
    pub(crate) fn extended_ms(&self) -> u64 {
        self.writer.as_ref().map_or(0, |writer| writer.written_ms).max(self.end.newest_ms())
    }

    /// Returns the interval at which the set's archiver stores changes, or 0 if that is unknown.
    pub(crate) fn interval_ms(&self) -> u64 {
        self.writer.as_ref().map_or(0, |writer| writer.interval_ms)
    }

    /// Returns the stored size of the base and the changes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.manifest.header.stored_bytes() + self.change_bytes()
    }

    pub(crate) fn defect(&self) -> Option<&BadFile> {
        self.base_defect.as_ref().or(self.changes_defect.as_ref())
    }

    async fn read_head(
        &self,
        repository: &Repository,
    ) -> Result<Result<Option<Container<BatchHeader>>, BadFile>> {
        let path = layout::head(self.number());
        Ok(match separate_bad_file(repository.read::<BatchHeader>(&path).await)? {
            Ok(head) => {
                check_history(&path, self.history(), &head.header.history).map(|()| Some(head))
            }
            Err(BadFile { defect: Defect::Missing, .. }) => Ok(None),
            Err(bad_file) => Err(bad_file),
        })
    }

    async fn list_batches(&mut self, repository: &Repository) -> Result<()> {
        let folder = layout::changes_folder(self.number());
        let last_unlisted = self.unlisted_batches.checked_sub(1);
        let after = last_unlisted.map(|sequence| layout::BATCH.name(sequence)).unwrap_or_default();
        let files = repository.storage().files_after(&folder, &after).await?;
        let mut batches: Vec<_> = files
            .into_iter()
            .filter_map(|file| Some((layout::BATCH.parse(&file.name)?, file.bytes)))
            .collect();
        batches.sort_unstable();
        for (sequence, bytes) in batches {
            // A listing can miss a file that is created while it runs, and yet show a later one.
            while sequence > self.batch_count() {
                let path = layout::batch(self.number(), self.batch_count());
                let Some(content) = repository.storage().read(&path).await? else {
                    self.changes_defect = Some(BadFile { path, defect: Defect::Missing });
                    return Ok(());
                };
                self.batch_sizes.push(content.len() as u64);
            }
            self.batch_sizes.push(bytes);
        }
        Ok(())
    }

    /// Reads the last readable batch, and returns the checksum that its successor must name.
    async fn read_last_batch(&mut self, repository: &Repository) -> Result<u64> {
        while let Some(sequence) = self.batch_count().checked_sub(1) {
            match separate_bad_file(repository.batch(&self.manifest.header, sequence).await)? {
                Ok(batch) => {
                    self.end = batch.header.point.clone();
                    self.last_batch = Some(batch.header);
                    return Ok(batch.checksum);
                }
                Err(bad_file) => {
                    self.changes_defect = Some(bad_file);
                    if self.batch_sizes.pop().is_none() {
                        break;
                    }
                }
            }
        }
        Ok(self.manifest.checksum)
    }

    fn attach_head(&mut self, head: Container<BatchHeader>, last_checksum: u64) {
        // The archiver writes the head less often than batches.
        if head.header.sequence < self.batch_count() || self.changes_defect.is_some() {
            return;
        }
        if head.header.sequence > self.batch_count() {
            let path = layout::batch(self.number(), self.batch_count());
            self.changes_defect = Some(BadFile { path, defect: Defect::Missing });
        } else if head.header.previous != last_checksum {
            let path = layout::head(self.number());
            self.changes_defect = Some(BadFile { path, defect: Defect::Misplaced });
        } else {
            self.end = head.header.point.clone();
            self.head = Some(head);
        }
    }
}

/// All sets of an archive, oldest first.
pub(crate) struct Catalog {
    pub(crate) sets: Vec<Set>,
    pub(crate) unreadable_manifests: Vec<BadFile>,
    newest_set: Option<u64>,
}

impl Catalog {
    pub(crate) async fn load(repository: &Repository, depth: Depth) -> Result<Self> {
        let manifests = repository.manifests().await?;
        // Bases share uploads, each of which is listed once.
        let mut uploads = BTreeSet::new();
        for manifest in &manifests.readable {
            uploads.extend(manifest.header.uploads());
        }
        let chunks = repository.stored_chunks(uploads).await?;
        let loads: Vec<_> = manifests
            .readable
            .into_iter()
            .map(|manifest| Set::load_changes(repository, manifest, depth))
            .collect();
        let mut sets: Vec<Set> =
            stream::iter(loads).buffered(CONCURRENT_LISTINGS).try_collect().await?;
        for set in &mut sets {
            set.base_defect = chunks.check_base(&set.manifest.header).err();
        }
        Ok(Self {
            sets,
            unreadable_manifests: manifests.unreadable,
            newest_set: manifests.newest_set,
        })
    }

    /// Like [`Self::load`], but fails if the location has never been an archive.
    pub(crate) async fn load_existing(repository: &Repository, depth: Depth) -> Result<Self> {
        let catalog = Self::load(repository, depth).await?;
        let is_empty = catalog.sets.is_empty() && catalog.unreadable_manifests.is_empty();
        if is_empty && repository.storage().read(layout::MARKER).await?.is_none() {
            bail!("{repository} is not an archive; pass the location of `quartet backup run --to`");
        }
        Ok(catalog)
    }

    /// Lists all batches of the set with this number.
    pub(crate) async fn complete(&mut self, repository: &Repository, number: u64) -> Result<()> {
        let index = self.sets.partition_point(|set| set.number() < number);
        let set = &mut self.sets[index];
        let loaded = Set::load_changes(repository, set.manifest.clone(), Depth::Complete).await?;
        *set = Set { base_defect: set.base_defect.take(), ..loaded };
        Ok(())
    }

    /// Returns the manifest of the newest set, if it is unreadable.
    pub(crate) fn unreadable_newest_manifest(&self) -> Option<&BadFile> {
        let is_readable = self.sets.last().map(Set::number) == self.newest_set;
        self.unreadable_manifests.last().filter(|_| !is_readable)
    }

    /// Returns the defects that the listings reveal.
    pub(crate) fn defects(&self) -> impl Iterator<Item = &BadFile> {
        self.unreadable_manifests.iter().chain(self.sets.iter().filter_map(Set::defect))
    }

    /// Returns the sets that have a base, and the defect-free part of their changes.
    pub(crate) fn usable_sets(&self) -> impl DoubleEndedIterator<Item = &Set> {
        self.sets.iter().filter(|set| set.base_defect.is_none())
    }

    /// Joins the overlapping sets of each cluster into ranges, oldest first.
    pub(crate) fn ranges(&self) -> Vec<Range<'_>> {
        let mut ranges: Vec<Range<'_>> = Vec::new();
        for set in self.usable_sets() {
            match ranges.last_mut() {
                Some(range) if range.is_continued_by(set) => range.extend(set),
                _ => ranges.push(Range { first_set: set, start: set.start(), end: &set.end }),
            }
        }
        ranges
    }
}

/// An interval in which every point of one cluster can be restored.
pub(crate) struct Range<'a> {
    pub(crate) first_set: &'a Set,
    pub(crate) start: &'a Point,
    pub(crate) end: &'a Point,
}

impl<'a> Range<'a> {
    fn is_continued_by(&self, set: &Set) -> bool {
        set.history() == self.first_set.history()
            && set.start().time_ms <= self.end.time_ms
            && set.end.time_ms >= self.start.time_ms
    }

    const fn extend(&mut self, set: &'a Set) {
        if set.start().time_ms < self.start.time_ms {
            self.start = set.start();
        }
        if set.end.time_ms >= self.end.time_ms {
            self.end = &set.end;
        }
    }
}
