//! The temporary file with the content of one part.

use std::fs::File;
use std::io::{BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use archive::extract::{Elements, Item, Part};
use archive::partial::{Detail, MAX_ITEM_BYTES, ReplayPlan, read_up_to};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::catalog::Set;
use crate::repository::Repository;
use crate::restore::selection::Selection;
use crate::restore::{OnStop, Restore};

/// A complete extract. Dropping it deletes the file.
pub(super) struct Extract {
    path: PathBuf,
    /// The position of the first item.
    start: u64,
    pub(super) size_bytes: u64,
    /// The time that the replay has reached.
    pub(super) time_ms: u64,
    /// The warnings of the replay, which name the groups that lag.
    pub(super) omissions: Vec<String>,
    _directory: TempDir,
}

impl Extract {
    /// Replays the archive in a private directory below `parent`.
    pub(super) async fn create(
        repository: &Repository,
        set: &Set,
        selection: &Selection,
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
        let data_dir = &directory.path().join("data");
        let service_options = &["--extract".into(), path.clone().into()];
        let restore = || Restore { repository, set, selection, data_dir, service_options, stop };
        let mut extract = Self {
            path,
            start: 0,
            size_bytes: 0,
            time_ms: 0,
            omissions: Vec::new(),
            _directory: directory,
        };
        if let Some(plan) = Box::pin(extract.fill(restore(), part, None)).await? {
            let next_plan = Box::pin(extract.fill(restore(), part, Some(&plan))).await?;
            ensure!(next_plan.is_none(), "the second replay of the archive is incomplete");
        }
        Ok(extract)
    }

    /// Replays the archive once. Returns a plan if the service needs a second replay.
    async fn fill(
        &mut self,
        restore: Restore<'_>,
        part: &Part,
        plan: Option<&ReplayPlan>,
    ) -> Result<Option<ReplayPlan>> {
        let mut request = archive::encode(part).to_vec();
        if let Some(plan) = plan {
            request.extend_from_slice(&archive::encode(plan));
        }
        std::fs::write(&self.path, &request)
            .with_context(|| format!("cannot write {}", self.path.display()))?;
        let data_dir = restore.data_dir;
        let output = restore.run_with(OnStop::Kill, plan).await?;
        // Not every replay creates the directory.
        let _ = std::fs::remove_dir_all(data_dir);

        let warnings = output.lines().filter_map(|line| line.strip_prefix("warning: "));
        self.omissions = warnings.map(str::to_owned).collect();
        self.size_bytes = std::fs::metadata(&self.path)?.len();
        self.start = request.len() as u64;
        // No write may start before the whole file is known to be readable.
        let mut items = self.items()?;
        while let Some(item) = items.next()? {
            if let Item::Detail(Detail::ReplayAgain(plan)) = item {
                return Ok(Some(plan));
            }
        }
        self.time_ms = items.time_ms;
        Ok(None)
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
        match read_up_to(&mut self.file, MAX_ITEM_BYTES).context("cannot read the extract")? {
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
