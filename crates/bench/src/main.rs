//! `quartet-bench`: the benchmarks behind `quartet bench`.

use std::process::ExitCode;

fn main() -> ExitCode {
    bench::run()
}
