//! Shows the steps of a migration on stderr, and aborts them after a signal.
//!
//! Each step prints a line. A terminal also shows a progress bar, and a log gets a line every 5
//! seconds.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::sync::CancellationToken;

use super::error::MigrationError;

const LOG_INTERVAL: Duration = Duration::from_secs(5);
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Progress {
    stop: CancellationToken,
    print: fn(&str),
    step: &'static str,
    /// It counts even if it is hidden because stderr is not a terminal.
    bar: ProgressBar,
    /// The time of the last line, since the start of the step.
    logged_at: Duration,
}

impl Progress {
    pub(super) fn new(stop: CancellationToken) -> Self {
        let print = |line: &str| telemetry::note!("{line}");
        Self { stop, print, step: "", bar: ProgressBar::hidden(), logged_at: Duration::ZERO }
    }

    #[cfg(test)]
    pub(super) fn hidden() -> Self {
        let mut progress = Self::new(CancellationToken::new());
        progress.print = |_| {};
        progress
    }

    /// Starts a step with `total` units of work, if that is known.
    pub(super) fn start(
        &mut self,
        step: &'static str,
        total: Option<u64>,
    ) -> Result<(), MigrationError> {
        self.finish()?;
        (self.print)(step);
        let (bar, template) = match total {
            Some(total) => (ProgressBar::new(total), "{bar:40} {percent}%, {eta} left"),
            None => (ProgressBar::new_spinner(), "{spinner} {elapsed}"),
        };
        bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
        if !bar.is_hidden() {
            bar.enable_steady_tick(REDRAW_INTERVAL);
        }
        self.step = step;
        self.bar = bar;
        self.logged_at = Duration::ZERO;
        Ok(())
    }

    /// Records finished work. Fails after a signal.
    pub(super) fn advance(&mut self, units: u64) -> Result<(), MigrationError> {
        self.bar.inc(units);
        if self.bar.is_hidden() && self.bar.elapsed() >= self.logged_at + LOG_INTERVAL {
            self.logged_at = self.bar.elapsed();
            let step = self.step;
            let done = self.bar.position();
            (self.print)(&match self.bar.length() {
                Some(total) => format!("{step}: {}%", done.saturating_mul(100) / total.max(1)),
                None => format!("{step}: {done} entries"),
            });
        }
        self.check_signal()
    }

    /// Ends the current step. Fails after a signal.
    pub(super) fn finish(&self) -> Result<(), MigrationError> {
        self.bar.finish_and_clear();
        self.check_signal()
    }

    fn check_signal(&self) -> Result<(), MigrationError> {
        if self.stop.is_cancelled() { Err(MigrationError::Interrupted) } else { Ok(()) }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
