//! The administration of a broker cluster: the routes under `/v1/cluster`, the download of a backup,
//! and the subcommands `restore`, `verify-data` and `salvage`.
//!
//! No request for a message passes through this crate. It is not a protocol: its subcommands write
//! data directories while no broker runs, so it also uses `raft-node` and `storage`.
//!
//! This crate is internal to Quartet, so any release may change its items.

mod cluster_time;
mod handlers;
mod restore;
mod salvage;

use std::process::ExitCode;

use broker_core::partial_restore::extract::Extraction;

pub use handlers::{LIMIT_OVERRIDES, RULES, openapi, router};

/// Returns the definitions of the subcommands, for the help, the man page and the completions.
pub fn subcommands() -> Vec<clap::Command> {
    let mut commands = vec![restore::command()];
    commands.extend(chassis::offline::commands());
    commands
}

/// Runs the subcommand that `arguments` names, if there is one. They start with the program's name.
/// `extract` continues a `restore --extract`.
pub fn run_subcommand(
    arguments: &[String],
    extract: fn(Extraction) -> ExitCode,
) -> Option<ExitCode> {
    if arguments.get(1).is_some_and(|subcommand| subcommand == "restore") {
        return Some(restore::run(arguments, extract));
    }
    chassis::offline::run::<salvage::BrokerData>(arguments)
}
