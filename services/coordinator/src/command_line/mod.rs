//! The command line of `quartet-coordinator`: the server, and the `restore` subcommand.
//!
//! The server also accepts etcd's flags and `ETCD_*` variables (see [`etcd`]), so it can replace
//! etcd in a script or a unit file.

mod etcd;
mod etcd_values;
mod etcd_warnings;
pub(crate) mod restore;

use std::process::ExitCode;

use chassis::ProcessArgs;

/// The exit code for an invalid command line.
const USAGE: u8 = 2;

/// Runs `restore`, or calls `serve` with the arguments after translating etcd's flags.
pub(crate) fn run(serve: impl FnOnce(ProcessArgs) -> ExitCode) -> ExitCode {
    let args = ProcessArgs::current();
    if args.arguments.get(1).is_some_and(|first| first == "restore") {
        return restore::run(args.arguments);
    }
    match etcd::translate(args) {
        Ok(translated) => {
            for warning in &translated.warnings {
                telemetry::note!("quartet-coordinator: warning: {warning}");
            }
            serve(translated.args)
        }
        Err(error) => {
            telemetry::note!("quartet-coordinator: {error}");
            ExitCode::from(USAGE)
        }
    }
}
