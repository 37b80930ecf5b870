//! The `quartet` command: a local cluster, a command-line client for every API, and the demo.
//!
//! A command builds a request with one of the typed clients of `client`, sends it to one service,
//! and prints the response as a table or as the service's own JSON. Data goes to stdout, everything
//! else to stderr, and the exit code is 1 on failure. `lock -- COMMAND` exits as its command does.
//!
//! Commands connect directly to their service, so they work with any subset of the four running;
//! `--endpoint` names other nodes, or gateways.
//!
//! # Modules
//!
//! Each module imports only those listed after it.
//!
//! - `dispatch`: runs the parsed command.
//! - [`companion`]: the flags that `quartet` shares with the programs which it runs.
//! - `args`: the top level of the command line.
//! - `help`: the groups of commands in `quartet --help`.
//! - `commands`: the API commands, one module per noun, each with its flags.
//! - `demo`, `experiment`: `quartet demo` and `quartet experiment`.
//! - `init`: the files of a secure cluster.
//! - `endpoints`: identification of the user's endpoints, and failover between them.
//! - [`cluster`]: the local cluster of `quartet up`, `down`, `status` and `node`.
//! - `http`: HTTP clients and the formatting of their errors.
//! - [`output`]: tables, JSON and diagnostics.
//! - `stdout`: the treatment of output that cannot be written.
//! - `terminal`: escaping of control characters.
//! - [`atomic_file`]: atomic replacement of files.
//! - `token_text`: edits of a token file.
//! - `token_secret`: generation and hashing of bearer tokens.
//! - `url`: validation of names, keys and URLs.
//! - `program`: lookup of the other Quartet executables.
//! - `exit`: custom exit codes.
//!
//! # Invariants
//!
//! - Exit code 0 means that the command has done everything, except for the omissions that the user
//!   has accepted with a flag. It does not depend on `--output`.
//! - With one endpoint, commands report the first failure, except for the demo, the waits
//!   and lease keepalives. With several, they fail over. Only safe requests are ever retried.
//! - The demo's expected totals come from a pass over the input rows that shares no code with the
//!   services and workers.

mod args;
pub mod output;

pub mod atomic_file;
mod endpoints;
mod exit;
mod help;
mod http;
mod program;
mod stdout;
mod terminal;
mod token_secret;
mod token_text;
mod url;

pub mod cluster;
mod commands;
pub mod companion;

mod demo;
mod dispatch;
mod experiment;
mod init;

use std::process::ExitCode;

pub use args::GlobalArgs;

/// Parses the command line and executes the command.
pub fn run() -> ExitCode {
    let line = commands::bench::forward_help(std::env::args_os().collect());
    block_on(dispatch::run(args::Args::from_line(&line)))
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
    let result = runtime.block_on(command);
    let has_lost_output = stdout::report_failure();
    match result {
        Ok(()) if has_lost_output => ExitCode::FAILURE,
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
