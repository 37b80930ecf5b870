//! Standard output, and the effect of a failed write on the exit code.
//!
//! A failed write does not interrupt a command, which may be in the middle of its changes. The rest
//! of the output is discarded, and the command fails when it has finished. If the reader has closed
//! the pipe, as `head` does, the exit code stays that of the command.

use std::io::{self, ErrorKind, Write as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::bail;

/// The error of the first write that has failed.
static FAILURE: OnceLock<io::Error> = OnceLock::new();
static IS_STREAM: AtomicBool = AtomicBool::new(false);

/// Writes and flushes `bytes`, unless an earlier write has failed.
pub(crate) fn write(bytes: &[u8]) {
    if FAILURE.get().is_none() {
        record(io::stdout().write_all(bytes));
    }
}

/// Flushes stdout after a write with this result, and records a failure of either.
pub(crate) fn record(written: io::Result<()>) {
    let Err(error) = written.and_then(|()| io::stdout().flush()) else { return };
    FAILURE.get_or_init(|| error);
    if IS_STREAM.load(Ordering::Relaxed) {
        std::process::exit(if report_failure() { 1 } else { 0 });
    }
}

/// Makes the process exit at the first failed write. A command that follows a stream would
/// otherwise never end.
pub(crate) fn exit_on_failure() {
    IS_STREAM.store(true, Ordering::Relaxed);
}

/// Fails if any output was lost, even to a closed pipe. A command calls it before it discards the
/// only other copy of what it has printed.
pub(crate) fn ensure_written() -> anyhow::Result<()> {
    match FAILURE.get() {
        Some(error) => bail!("the output was not written: {error}"),
        None => Ok(()),
    }
}

/// Prints the error of a failed write. Returns true if the command must fail because of it.
pub(crate) fn report_failure() -> bool {
    let Some(error) = FAILURE.get().filter(|error| error.kind() != ErrorKind::BrokenPipe) else {
        return false;
    };
    let _ = writeln!(io::stderr(), "error: cannot write to stdout: {error}");
    true
}
