//! Reads and checks the files of an archive.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use anyhow::Result;
use serde::de::DeserializeOwned;

use crate::format::{BatchHeader, Container, Defect, Manifest, Segment, layout};
use crate::storage::Storage;

/// A file of the archive that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the file {path} {defect}")]
pub(crate) struct BadFile {
    pub(crate) path: String,
    pub(crate) defect: Defect,
}

/// Separates a bad file, which is a fact about the archive, from a failure to reach the storage.
pub(crate) fn separate_bad_file<T>(outcome: Result<T>) -> Result<Result<T, BadFile>> {
    match outcome {
        Ok(value) => Ok(Ok(value)),
        Err(error) => error.downcast().map(Err),
    }
}

/// Fails unless the file at `path` belongs to the cluster `expected`.
pub(crate) fn check_history(path: &str, expected: &str, found: &str) -> Result<(), BadFile> {
    if found == expected {
        return Ok(());
    }
    let defect = Defect::OtherCluster { expected: expected.to_owned(), found: found.to_owned() };
    Err(BadFile { path: path.to_owned(), defect })
}

/// The manifests of an archive, oldest first.
#[derive(Default)]
pub(crate) struct Manifests {
    pub(crate) readable: Vec<Container<Manifest>>,
    pub(crate) unreadable: Vec<BadFile>,
    /// The highest number of a set, also of one whose manifest is unreadable.
    pub(crate) newest_set: Option<u64>,
}

/// A handle to an archive. Its methods report an unusable file as [`BadFile`].
#[derive(Clone)]
pub(crate) struct Repository {
    storage: Arc<dyn Storage>,
}

impl Repository {
    pub(crate) fn new(storage: Arc<dyn Storage>) -> Self {
        Self { storage }
    }

    pub(crate) fn storage(&self) -> &dyn Storage {
        &*self.storage
    }

    pub(crate) async fn read<H: DeserializeOwned>(&self, path: &str) -> Result<Container<H>> {
        let content = self.storage.read(path).await?.ok_or(Defect::Missing);
        let container = content.and_then(Container::decode);
        Ok(container.map_err(|defect| BadFile { path: path.to_owned(), defect })?)
    }

    /// Returns the numbers of the sets that have a manifest, in ascending order.
    pub(crate) async fn set_numbers(&self) -> Result<Vec<u64>> {
        let files = self.storage.files(layout::SETS).await?;
        let mut numbers: Vec<_> =
            files.iter().filter_map(|file| layout::MANIFEST.parse(&file.name)).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub(crate) async fn manifest(&self, set: u64) -> Result<Container<Manifest>> {
        let path = layout::manifest(set);
        let manifest = self.read::<Manifest>(&path).await?;
        if manifest.header.set != set {
            let defect = Defect::Damaged("it describes another set");
            return Err(BadFile { path, defect }.into());
        }
        Ok(manifest)
    }

    pub(crate) async fn manifests(&self) -> Result<Manifests> {
        let mut manifests = Manifests::default();
        for set in self.set_numbers().await? {
            match separate_bad_file(self.manifest(set).await)? {
                Ok(manifest) => manifests.readable.push(manifest),
                // Retention has removed it since the listing.
                Err(BadFile { defect: Defect::Missing, .. }) => continue,
                Err(bad_file) => manifests.unreadable.push(bad_file),
            }
            manifests.newest_set = Some(set);
        }
        Ok(manifests)
    }

    /// Reads a batch, and checks its cluster and its sequence number.
    pub(crate) async fn batch(
        &self,
        manifest: &Manifest,
        sequence: u64,
    ) -> Result<Container<BatchHeader>> {
        let path = layout::batch(manifest.set, sequence);
        let batch = self.read::<BatchHeader>(&path).await?;
        check_history(&path, &manifest.history, &batch.header.history)?;
        if batch.header.sequence != sequence {
            return Err(BadFile { path, defect: Defect::Misplaced }.into());
        }
        Ok(batch)
    }

    /// Lists the chunks of `uploads`.
    pub(crate) async fn stored_chunks(&self, uploads: BTreeSet<&str>) -> Result<StoredChunks> {
        let mut sizes = HashMap::new();
        for upload in uploads {
            let files = self.storage.files(&layout::upload_folder(upload)).await?;
            let chunks = files
                .iter()
                .filter_map(|file| Some((layout::CHUNK.parse(&file.name)?, file.bytes)));
            sizes.insert(upload.to_owned(), chunks.collect());
        }
        Ok(StoredChunks(sizes))
    }

    /// Fails if a chunk of the base is missing or has the wrong size.
    pub(crate) async fn check_base_exists(&self, manifest: &Manifest) -> Result<()> {
        Ok(self.stored_chunks(manifest.uploads()).await?.check_base(manifest)?)
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.storage.fmt(f)
    }
}

/// The sizes of stored chunks, by upload and number.
pub(crate) struct StoredChunks(HashMap<String, HashMap<u64, u64>>);

impl StoredChunks {
    /// Fails if a chunk of the base is missing or has the wrong size.
    pub(crate) fn check_base(&self, manifest: &Manifest) -> Result<(), BadFile> {
        manifest.segments.iter().try_for_each(|segment| self.check(segment))
    }

    /// Fails if a chunk of `segment` is missing or has the wrong size.
    pub(crate) fn check(&self, segment: &Segment) -> Result<(), BadFile> {
        let sizes = self.0.get(&segment.upload);
        for chunk in &segment.chunks {
            let defect = match sizes.and_then(|sizes| sizes.get(&chunk.number)) {
                Some(&bytes) if bytes == chunk.bytes => continue,
                Some(_) => Defect::Damaged("it has the wrong size"),
                None => Defect::Missing,
            };
            return Err(BadFile { path: layout::chunk(&segment.upload, chunk.number), defect });
        }
        Ok(())
    }
}
