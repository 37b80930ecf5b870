//! The output of a subcommand, and the exit code that follows from writing it.

use std::io::{self, ErrorKind, Write as _};
use std::process::ExitCode;

/// Prints `text`, and returns `status`, or a failure if the text cannot be written.
pub(crate) fn print(text: &str, status: ExitCode) -> ExitCode {
    finish(io::stdout().write_all(text.as_bytes()), status)
}

/// Prints the help, the version or the usage error with which clap has ended, and returns the exit code.
pub fn print_usage(error: &clap::Error) -> ExitCode {
    let status = ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(u8::MAX));
    let printed = error.print();
    if error.use_stderr() { status } else { finish(printed, status) }
}

/// A closed pipe, as with `| head`, does not change the status.
fn finish(written: io::Result<()>, status: ExitCode) -> ExitCode {
    match written.and_then(|()| io::stdout().flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            telemetry::note!("error: cannot write to stdout: {error}");
            ExitCode::FAILURE
        }
        _ => status,
    }
}
