//! The command `quartet`: a local cluster, every API from the command line, and the demonstration.
//!
//! A command builds a request with one of the typed clients of `client`, sends it to one service,
//! and prints the response as a table or as the service's own JSON. Data goes to stdout, everything
//! else to stderr, and the exit code is 1 on failure. `lock -- COMMAND` exits as its command does.
//!
//! Commands talk straight to the service they concern, so they work with any subset of the four
//! running; `--endpoint http://gateway:8080/broker` goes through a gateway instead.
//!
//! **Invariant:** no retries in commands: a person wants the first answer. The demo retries where
//! the contract says that it is safe, and nowhere else.
//! **Invariant:** the demo's expected totals come from a pass over the input rows that shares no
//! code with what the services and workers compute.

mod args;
pub mod output;

mod exit;
mod http;
mod program;
mod terminal;
mod url;

pub mod cluster;
mod commands;

mod demo;

use std::process::ExitCode;

use clap::Parser;

pub use args::GlobalArgs;

/// Parses the command line and executes the command.
#[must_use]
pub fn run() -> ExitCode {
    let line = commands::bench::forward_help(std::env::args_os().collect());
    block_on(commands::run(args::Args::parse_from(line)))
}

/// Runs a command on a new Tokio runtime. An error is printed with all its causes.
pub fn block_on(command: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            crate::output::note!("error: cannot start the async runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if let Some(exit::ExitWith(code)) = error.downcast_ref() {
                return ExitCode::from(*code);
            }
            crate::output::note!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
