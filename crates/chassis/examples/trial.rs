//! A minimal service as a process, for the startup and shutdown tests.

#[path = "../tests/it/service.rs"]
mod service;

use std::process::ExitCode;

fn main() -> ExitCode {
    chassis::run(service::start)
}
