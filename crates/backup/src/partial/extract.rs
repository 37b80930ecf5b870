//! The temporary file with the content of one part.

use std::fs::File;
use std::io::{BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use archive::Target;
use archive::extract::{Elements, Item, Part};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::catalog::Set;
use crate::repository::Repository;
use crate::restore::{OnStop, Restore};

/// A complete extract. Dropping it deletes the file.
pub(super) struct Extract {
    path: PathBuf,
    /// The position of the first item.
    start: u64,
    pub(super) size_bytes: u64,
    /// The time that the replay has reached.
    pub(super) time_ms: u64,
    _directory: TempDir,
}

impl Extract {
    /// Replays the archive in a private directory below `parent`.
    pub(super) async fn create(
        repository: &Repository,
        set: &Set,
        until: &Target,
        part: &Part,
        parent: &Path,
        stop: &CancellationToken,
    ) -> Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("quartet-restore-into-");
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let directory = builder.tempdir_in(parent);
        let directory = directory
            .with_context(|| format!("cannot create a directory in {}", parent.display()))?;
        let path = directory.path().join("extract");
        let request = archive::encode(part);
        std::fs::write(&path, &request)
            .with_context(|| format!("cannot write {}", path.display()))?;

        let data_dir = &directory.path().join("data");
        let service_options = &["--extract".into(), path.clone().into()];
        let restore = Restore { repository, set, until, data_dir, service_options, stop };
        restore.run_with(OnStop::Kill).await?;
        // This frees the space early. The directory's own removal gets whatever remains.
        let _ = std::fs::remove_dir_all(data_dir);

        let size_bytes = std::fs::metadata(&path)?.len();
        let start = request.len() as u64;
        let mut extract = Self { path, start, size_bytes, time_ms: 0, _directory: directory };
        // No write may start before the whole file is known to be readable.
        let mut items = extract.items()?;
        while items.next()?.is_some() {}
        extract.time_ms = items.time_ms;
        Ok(extract)
    }

    pub(super) fn items(&self) -> Result<Items> {
        self.items_from(self.start)
    }

    pub(super) fn items_from(&self, position: u64) -> Result<Items> {
        let mut file = File::open(&self.path).context("cannot open the extract")?;
        file.seek(SeekFrom::Start(position))?;
        Ok(Items { file: BufReader::new(file), time_ms: 0 })
    }
}

/// A reader of an extract.
pub(super) struct Items {
    file: BufReader<File>,
    /// The time of the last item, once that has been read.
    time_ms: u64,
}

impl Items {
    /// Returns `None` at the end, after which it must not be called.
    pub(super) fn next(&mut self) -> Result<Option<Item>> {
        match archive::read(&mut self.file).context("cannot read the extract")? {
            Item::End { time_ms } => {
                self.time_ms = time_ms;
                Ok(None)
            }
            item => Ok(Some(item)),
        }
    }

    /// Returns the next batch of the current key's elements, or `None` after the last.
    pub(super) fn next_elements(&mut self) -> Result<Option<Elements>> {
        match self.next()? {
            Some(Item::Elements(elements)) => Ok(Some(elements)),
            _ => Ok(None),
        }
    }

    pub(super) fn position(&mut self) -> Result<u64> {
        Ok(self.file.stream_position()?)
    }
}
