//! The command line of `quartet-coordinator`: the server, and the `restore` and `migrate`
//! subcommands.
//!
//! The server also accepts etcd's flags and `ETCD_*` variables (see [`etcd`]), so it can replace
//! etcd in a script or a unit file.

mod cluster_options;
mod etcd;
mod etcd_auth_token;
mod etcd_config_file;
mod etcd_flag_names;
mod etcd_tls;
mod etcd_urls;
mod etcd_values;
mod etcd_warnings;
mod etcdctl_options;
pub(crate) mod migrate;
pub(crate) mod restore;

use std::error::Error;
use std::process::ExitCode;

use chassis::ProcessArgs;

use crate::backup::salvage::CoordinatorData;

/// The exit code for an invalid command line.
const USAGE: u8 = 2;

/// Runs a subcommand, or calls `serve` with the arguments after translating etcd's flags.
pub(crate) fn run(serve: impl FnOnce(ProcessArgs) -> ExitCode) -> ExitCode {
    let args = ProcessArgs::current();
    match args.arguments.get(1).map(String::as_str) {
        Some("restore") => return run_subcommand(args, restore::run),
        Some("migrate") => return run_subcommand(args, migrate::run),
        _ => {}
    }
    if let Some(status) = chassis::offline::run::<CoordinatorData>(&args.arguments) {
        return status;
    }
    match etcd::translate(args) {
        Ok(translated) => {
            warn(translated.warnings);
            serve(translated.args)
        }
        Err(error) => {
            telemetry::note!("quartet-coordinator: {error}");
            ExitCode::from(USAGE)
        }
    }
}

fn run_subcommand<O: clap::Parser>(
    args: ProcessArgs,
    run: fn(&O) -> Result<(), Box<dyn Error>>,
) -> ExitCode {
    match O::try_parse_from(args.arguments.into_iter().skip(1)).map(|options| run(&options)) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            telemetry::note!("quartet-coordinator: {}", chassis::problem::chain(&*error));
            ExitCode::FAILURE
        }
        Err(error) => chassis::print_usage(&error),
    }
}

fn warn(warnings: impl IntoIterator<Item = String>) {
    for warning in warnings {
        telemetry::note!("quartet-coordinator: warning: {warning}");
    }
}
