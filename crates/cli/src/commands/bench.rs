//! `quartet bench`: runs `quartet-bench`, a separate program that keeps the CLI small.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;

use crate::output::Output;
use crate::program;

const PROGRAM: &str = "quartet-bench";

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BenchArgs {
    /// Benchmark to run (coordinator, broker, replica or gateway) and its flags.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    arguments: Vec<OsString>,
}

/// Turns `quartet help bench NAME` into `quartet bench help NAME`: only `quartet-bench` knows the
/// individual benchmarks. The same applies to `quartet backup`.
pub(crate) fn forward_help(mut line: Vec<OsString>) -> Vec<OsString> {
    if matches!(&line[..], [_, help, name, _, ..] if help == "help" && (name == "bench" || name == "backup"))
    {
        line.swap(1, 2);
    }
    line
}

/// Replaces this process, so signals and the exit code are those of the benchmark.
pub(crate) fn run(args: BenchArgs, port_offset: u16, output: Output) -> anyhow::Result<()> {
    let path = program::find(&program::own_directory()?, PROGRAM).with_context(|| {
        format!(
            "cannot find {PROGRAM} next to `quartet` or on PATH; build it from the Quartet \
             sources with `cargo install --locked --path crates/bench`, or run `scripts/bench` there"
        )
    })?;
    let error = Command::new(&path).args(arguments(args, port_offset, output)).exec();
    Err(error).with_context(|| format!("cannot run {}", path.display()))
}

/// The global flags that were parsed here, followed by the unparsed arguments.
fn arguments(args: BenchArgs, port_offset: u16, output: Output) -> Vec<OsString> {
    let mut arguments = Vec::new();
    if output == Output::Json {
        arguments.push("--output=json".into());
    }
    if port_offset > 0 {
        arguments.push(format!("--port-offset={port_offset}").into());
    }
    arguments.extend(args.arguments);
    arguments
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Args, Command};

    fn forwarded(line: &str) -> String {
        let line = forward_help(line.split(' ').map(OsString::from).collect());
        let Args { global, command, .. } = Args::try_parse_from(line).unwrap();
        let Command::Bench(args) = command else { panic!("not bench") };
        let arguments = arguments(args, global.port_offset, global.output);
        arguments.join(" ".as_ref()).into_string().unwrap()
    }

    #[test]
    fn bench_arguments_and_global_flags_are_forwarded() {
        assert_eq!(forwarded("quartet bench --help"), "--help");
        assert_eq!(forwarded("quartet help bench broker"), "help broker");
        assert_eq!(forwarded("quartet bench broker -h"), "broker -h");
        assert_eq!(
            forwarded("quartet -o json bench --port-offset 7 broker --runs 1"),
            "--output=json --port-offset=7 broker --runs 1"
        );
        assert_eq!(forwarded("quartet bench gateway -o json"), "gateway -o json");
    }
}
