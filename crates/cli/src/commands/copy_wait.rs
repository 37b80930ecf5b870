//! Waits for copies between nodes. Their progress goes to stderr: as a bar on a terminal, and
//! otherwise as plain lines.

use std::io::IsTerminal as _;

use anyhow::bail;
use api::copy_progress::{CopyList, CopyProgress, CopyStatus};
use client::request::Response;
use indicatif::{ProgressBar, ProgressStyle};
use telemetry::escape;
use tokio::time::{Duration, Instant};

use super::Session;
use crate::http::HttpError;
use crate::output::{Output, note, say};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between plain lines.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// The wait fails if the service has not responded for this long.
const MAX_OUTAGE: Duration = Duration::from_secs(60);
/// Time without copies after which a series of them counts as finished. The next one starts sooner.
pub(super) const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The options of a command that starts copies.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Wait until the data is copied, and show the progress.
    #[arg(long)]
    wait: bool,
    /// Fail if the copies have not finished after this long. They continue. Default: no limit.
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    max_wait: Option<u32>,
}

/// The options of a command that only waits.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WaitLimit {
    /// Fail if the copies have not finished after this long. They continue. Default: no limit.
    #[arg(long, value_name = "SECONDS")]
    max_wait: Option<u32>,
}

impl WaitArgs {
    /// Returns `None` if the command must not wait.
    pub(super) fn limit(self) -> Option<WaitLimit> {
        self.wait.then_some(WaitLimit { max_wait: self.max_wait })
    }
}

/// The work that is still to be done.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Remaining {
    pub(super) activity: String,
    /// `None` while no copy is running.
    pub(super) progress: Option<CopyProgress>,
}

impl Remaining {
    pub(super) fn without_progress(activity: impl Into<String>) -> Self {
        Self { activity: activity.into(), progress: None }
    }

    /// Returns `None` if there are no copies.
    pub(super) fn of(copies: &[CopyStatus]) -> Option<Self> {
        let mut nodes: Vec<&str> = copies.iter().map(|copy| copy.node.as_str()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let progress = CopyProgress::total(copies.iter().map(|copy| copy.progress));
        let activity = format!("copying to {}", nodes.join(", "));
        (!copies.is_empty()).then_some(Self { activity, progress: Some(progress) })
    }

    fn describe(&self) -> String {
        match self.progress {
            Some(progress) => format!("{}: {progress}", self.activity),
            None => self.activity.clone(),
        }
    }
}

/// Polls until `poll` has returned `None` for `quiet_period`, and then prints `done`.
pub(super) async fn until_finished(
    session: &Session,
    limit: WaitLimit,
    quiet_period: Duration,
    done: &str,
    mut poll: impl AsyncFnMut() -> anyhow::Result<Option<Remaining>>,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let deadline = limit.max_wait.map(|seconds| started + Duration::from_secs(seconds.into()));
    let mut display = ProgressDisplay::new();
    let mut responded_at = started;
    let mut quiet_since = None;
    loop {
        let remaining = match poll().await {
            Ok(remaining) => {
                responded_at = Instant::now();
                remaining
            }
            Err(error) if is_outage(&error) && responded_at.elapsed() < MAX_OUTAGE => {
                Some(Remaining::without_progress("waiting for the service to respond"))
            }
            Err(error) => return Err(error),
        };
        if let Some(remaining) = remaining {
            quiet_since = None;
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                bail!("not finished within --max-wait: {}", remaining.describe());
            }
            display.show(&remaining);
        } else if quiet_since.get_or_insert_with(Instant::now).elapsed() >= quiet_period {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    drop(display);
    if session.output == Output::Table {
        say!("{done}");
    }
    Ok(())
}

fn is_outage(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref::<HttpError>().map(|error| error.status);
    matches!(status, Some(None | Some(429 | 502..=504)))
}

/// Returns the copies in a status response of the coordinator or the replica.
pub(super) fn copies_in<T>(response: &Response<T>) -> anyhow::Result<Vec<CopyStatus>> {
    let list: CopyList = response.reply().json()?;
    Ok(list.copies)
}

/// Prints one line for each copy.
pub(super) fn print_copies(copies: &[CopyStatus]) {
    for copy in copies {
        crate::output::event(&format!("copy to {}: {copy}", copy.node));
    }
}

struct PrintedLine {
    text: String,
    at: Instant,
}

struct ProgressDisplay {
    /// `None` if stderr is not a terminal.
    bar: Option<ProgressBar>,
    /// The last line that was printed in place of the bar.
    printed: Option<PrintedLine>,
    /// The bytes that have left the backlog. A server forgets those of the copies that have finished.
    bytes_done: u64,
    bytes_left: Option<u64>,
}

impl ProgressDisplay {
    fn new() -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let style = ProgressStyle::with_template("{msg}\n{bar:40} {percent:>3}%");
            ProgressBar::new(1).with_style(style.expect("the template is valid"))
        });
        Self { bar, printed: None, bytes_done: 0, bytes_left: None }
    }

    fn show(&mut self, remaining: &Remaining) {
        if let Some(progress) = remaining.progress {
            self.record(progress);
        }
        let text = remaining.describe();
        if let Some(bar) = &self.bar {
            let seconds_left = remaining.progress.and_then(|progress| progress.seconds_left);
            let (done, left) = match (self.bytes_left, seconds_left) {
                // Empty groups take time, but have no bytes.
                (None | Some(0), Some(seconds)) => (bar.elapsed().as_secs(), seconds),
                (bytes_left, _) => (self.bytes_done, bytes_left.unwrap_or_default()),
            };
            bar.set_length(done.saturating_add(left).max(1));
            bar.set_position(done);
            bar.set_message(escape::line(&text));
            return;
        }
        let is_due = |last: &PrintedLine| last.text != text && last.at.elapsed() >= LINE_INTERVAL;
        if self.printed.as_ref().is_none_or(is_due) {
            note!("{text}");
            self.printed = Some(PrintedLine { text, at: Instant::now() });
        }
    }

    fn record(&mut self, progress: CopyProgress) {
        let Some(left) = progress.bytes_left else { return };
        self.bytes_done += match self.bytes_left.replace(left) {
            Some(before) => before.saturating_sub(left),
            None => progress.bytes_copied,
        };
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
