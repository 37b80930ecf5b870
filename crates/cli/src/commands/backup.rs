//! `quartet backup`: runs `quartet-backup`, a separate program that keeps the S3 client out of the CLI.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;

pub(crate) const PROGRAM: &str = "quartet-backup";

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BackupArgs {
    /// Command to run (run, list, operations, restore, verify or prune) and its flags.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    pub(crate) arguments: Vec<OsString>,
}

/// Replaces this process with `program`, so signals and the exit code are those of `quartet-backup`.
pub(crate) fn run(args: &BackupArgs, mut program: Command) -> anyhow::Result<()> {
    let error = program.args(&args.arguments).exec();
    Err(error).with_context(|| format!("cannot run {}", program.get_program().display()))
}
