//! Restores a point of an archive into a new data directory, through the service's own program.

pub(crate) mod feed;
pub(crate) mod selection;
pub(crate) mod target;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, bail};
use archive::Target;
use archive::partial::ReplayPlan;
use cli::output::note;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;

use self::feed::{Feed, OutputClosed};
use self::selection::{Selection, describe};
use crate::catalog::Set;
use crate::format::layout;
use crate::lease::Lease;
use crate::progress::Progress;
use crate::repository::Repository;
use crate::service::Service;

/// A restore from one set, as [`Selection::choose`] returns it.
pub(crate) struct Restore<'a> {
    pub(crate) repository: &'a Repository,
    pub(crate) set: &'a Set,
    pub(crate) selection: &'a Selection,
    /// The service creates this directory only on success.
    pub(crate) data_dir: &'a Path,
    /// Further options of the service's `restore` command.
    pub(crate) service_options: &'a [OsString],
    /// Ends the restore early, so that it creates nothing.
    pub(crate) stop: &'a CancellationToken,
}

/// The way in which an interrupted restore ends the service's program.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnStop {
    /// The program removes its own files.
    Wait,
    /// The caller removes the parent of the data directory.
    Kill,
}

impl Restore<'_> {
    /// Restores, and returns the summary that the service has printed.
    pub(crate) async fn run(self) -> Result<String> {
        self.run_with(OnStop::Wait, None).await
    }

    pub(crate) async fn run_with(
        self,
        on_stop: OnStop,
        plan: Option<&ReplayPlan>,
    ) -> Result<String> {
        let lease = protect(self.repository, self.set, self.stop).await?;
        let outcome = self.pipe_to_service(on_stop, plan).await;
        if let Some(lease) = lease {
            lease.release().await;
        }
        outcome.with_context(|| format!("cannot restore to {}", describe(&self.selection.until)))
    }

    async fn pipe_to_service(&self, on_stop: OnStop, plan: Option<&ReplayPlan>) -> Result<String> {
        let service = service_of(self.set)?;
        let program = service.program();
        let mut child = self.spawn(service)?;
        let output = child.stdin.take().expect("standard input is a pipe");
        let mut progress = Progress::new("restoring", self.set.stored_bytes());
        let feed =
            Feed { repository: self.repository, set: self.set, output, progress: &mut progress };
        // The feed closes the pipe when it ends, and the service then cleans up after itself.
        let feed = Box::pin(feed.write_all(&self.selection.until, plan));
        let stop_feed = self.stop.child_token();
        let feed = stop_feed.run_until_cancelled(feed);
        let stdout = read_all(child.stdout.take().expect("standard output is a pipe"));
        let stderr = read_all(child.stderr.take().expect("standard error is a pipe"));
        let exit = async {
            // The feed must not wait for the storage after the service has exited.
            let _stop_feed = stop_feed.clone().drop_guard();
            if on_stop == OnStop::Kill
                && self.stop.run_until_cancelled(child.wait()).await.is_none()
            {
                child.kill().await?;
            }
            child.wait().await
        };
        let (fed, exit, stdout, stderr) = tokio::join!(feed, exit, stdout, stderr);

        let exit = exit.with_context(|| format!("cannot wait for {program}"))?;
        let text = String::from_utf8_lossy(&[stdout?, stderr?].concat()).trim().to_owned();
        // The service stops reading at its target, so a failure of the feed may lie beyond it.
        if exit.success() {
            return Ok(text);
        }
        match fed {
            _ if self.stop.is_cancelled() => bail!("the restore was interrupted"),
            Some(Err(error)) if !error.is::<OutputClosed>() => Err(error),
            _ if text.is_empty() => bail!("{program} failed ({exit})"),
            _ => {
                let reason = text.trim_start_matches(&format!("{program}: "));
                bail!("{program} failed: {}", reason.trim_start_matches("error: "))
            }
        }
    }

    fn spawn(&self, service: Service) -> Result<Child> {
        let Selection { until, allow_incomplete, .. } = self.selection;
        let program = service.program();
        let mut command = Command::new(cli::companion::find_program(&program)?);
        command.args(["restore", "--archive-stream", "--data-dir"]).arg(self.data_dir);
        if let Target::Time(time_ms) = until {
            command.arg(format!("--until-ms={time_ms}"));
        }
        if let Some(position) = until.position() {
            command.arg(format!("--until-position={position}"));
        }
        // Only a broker can lack data that the checkpoints do not show, such as that of a deleted queue.
        if *allow_incomplete && service == Service::Broker {
            command.arg("--allow-incomplete");
        }
        command.args(self.service_options);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Ctrl-C must not end the service before it has removed its temporary files.
        command.process_group(0);
        command.spawn().with_context(|| format!("cannot run {program}"))
    }
}

async fn read_all(mut pipe: impl AsyncRead + Unpin) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes).await?;
    Ok(bytes)
}

/// Returns the service whose data a set has.
pub(crate) fn service_of(set: &Set) -> Result<Service> {
    let name = &set.manifest.header.service;
    Service::from_name(name)
        .with_context(|| format!("the archive has the unknown service {name:?}"))
}

/// Keeps retention away from `set`. Returns `None` if the archive is read-only.
pub(crate) async fn protect(
    repository: &Repository,
    set: &Set,
    stop: &CancellationToken,
) -> Result<Option<Lease>> {
    let uploads = set.manifest.header.uploads().into_iter().map(layout::upload_folder);
    let folders: BTreeSet<_> = uploads.chain([layout::changes_folder(set.number())]).collect();
    let lease = match Lease::acquire(repository, folders).await {
        Ok(lease) => lease,
        Err(error) => {
            note!("warning: retention could remove the files while they are read: {error:#}");
            return Ok(None);
        }
    };
    let manifest = stop.run_until_cancelled(repository.manifest(set.number())).await;
    if let Err(error) = manifest.context("the restore was interrupted").flatten() {
        lease.release().await;
        return Err(error);
    }
    Ok(Some(lease))
}
