//! `quartet-backup`: the program behind `quartet backup`.

use std::process::ExitCode;

fn main() -> ExitCode {
    backup::run()
}
