//! Progress on standard error: a bar on a terminal, and otherwise a line every few seconds.

use std::time::Duration;

use cli::output::note;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};

const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Progress {
    bar: ProgressBar,
    next_line: Duration,
}

impl Progress {
    /// Starts to count up to `total_bytes`. `action` is a phrase such as "restoring".
    pub(crate) fn new(action: &'static str, total_bytes: u64) -> Self {
        let template = "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}";
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        let bar = ProgressBar::new(total_bytes).with_style(style).with_message(action);
        Self { bar, next_line: LINE_INTERVAL }
    }

    pub(crate) fn advance(&mut self, bytes: u64) {
        self.bar.inc(bytes);
        if self.bar.is_hidden() && self.bar.elapsed() >= self.next_line {
            self.next_line = self.bar.elapsed() + LINE_INTERVAL;
            let done = HumanBytes(self.bar.position());
            let total = HumanBytes(self.bar.length().unwrap_or_default());
            note!("{}: read {done} of at most {total}", self.bar.message());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
