//! The sets of an archive, and the range of points that each one can restore.
//!
//! Loading a set reads its listings and its last batch. It therefore finds every missing file, but only
//! a restore finds every damaged one.

use anyhow::{Result, bail};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::format::{BatchHeader, Container, Defect, Manifest, Point, layout};
use crate::repository::{BadFile, Repository, check_history, separate_bad_file};

const CONCURRENT_LISTINGS: usize = 4;

/// A base and the changes after it.
pub(crate) struct Set {
    pub(crate) manifest: Container<Manifest>,
    /// The stored sizes of the batches up to the first defect.
    pub(crate) batch_sizes: Vec<u64>,
    /// The header of the last of these batches.
    pub(crate) last_batch: Option<BatchHeader>,
    /// The head, if it continues the last batch.
    pub(crate) head: Option<Container<BatchHeader>>,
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
        let mut set = Self {
            end: manifest.header.point.clone(),
            manifest,
            batch_sizes: Vec::new(),
            last_batch: None,
            head: None,
            base_defect: base_defect.err(),
            changes_defect: None,
        };
        // The head is read before the listing, which therefore has every batch that precedes it.
        let head = set.read_head(repository).await?;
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
        self.batch_sizes.len() as u64
    }

    /// Returns the stored size of the base and the changes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.manifest.header.stored_bytes() + self.batch_sizes.iter().sum::<u64>()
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
        let files = repository.storage().files(&layout::changes_folder(self.number())).await?;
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
                    self.batch_sizes.pop();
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
    pub(crate) async fn load(repository: &Repository) -> Result<Self> {
        let manifests = repository.manifests().await?;
        let loads: Vec<_> = manifests
            .readable
            .into_iter()
            .map(|manifest| Set::load(repository, manifest))
            .collect();
        let sets = stream::iter(loads).buffered(CONCURRENT_LISTINGS).try_collect().await?;
        Ok(Self {
            sets,
            unreadable_manifests: manifests.unreadable,
            newest_set: manifests.newest_set,
        })
    }

    /// Like [`Self::load`], but fails if the location has never been an archive.
    pub(crate) async fn load_existing(repository: &Repository) -> Result<Self> {
        let catalog = Self::load(repository).await?;
        let is_empty = catalog.sets.is_empty() && catalog.unreadable_manifests.is_empty();
        if is_empty && repository.storage().read(layout::MARKER).await?.is_none() {
            bail!("{repository} is not an archive; pass the location of `quartet backup run --to`");
        }
        Ok(catalog)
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
