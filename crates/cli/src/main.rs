//! Entry point of `quartet`.

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::run()
}
