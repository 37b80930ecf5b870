//! `quartet backup`: runs `quartet-backup`, a separate program that keeps the S3 client out of the CLI.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::Context;

use crate::args::GlobalArgs;
use crate::companion::find_program;
use crate::http::CertificateArgs;
use crate::output::Output;

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BackupArgs {
    /// Command to run (run, list, operations, restore, verify or prune) and its flags.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    arguments: Vec<OsString>,
}

/// Replaces this process, so signals and the exit code are those of `quartet-backup`.
pub(crate) fn run(
    args: &BackupArgs,
    global: &GlobalArgs,
    certificate: &CertificateArgs,
) -> anyhow::Result<()> {
    let path = find_program("quartet-backup")?;
    let error = command(&path, args, global, certificate).exec();
    Err(error).with_context(|| format!("cannot run {}", path.display()))
}

/// Forwards the global flags that were parsed here, followed by the unparsed arguments.
fn command(
    program: &Path,
    args: &BackupArgs,
    global: &GlobalArgs,
    certificate: &CertificateArgs,
) -> Command {
    let mut command = Command::new(program);
    if global.output == Output::Json {
        command.arg("--output=json");
    }
    if global.port_offset > 0 {
        command.arg(format!("--port-offset={}", global.port_offset));
    }
    if let Some(endpoint) = &global.endpoint {
        command.arg(format!("--endpoint={endpoint}"));
    }
    // Other users can read the arguments of a process, but not its environment.
    if let Some(token) = &global.token {
        command.env("QUARTET_TOKEN", token);
    }
    for (variable, file) in [
        ("QUARTET_CA_FILE", &global.ca_file),
        ("QUARTET_CERT_FILE", &certificate.cert_file),
        ("QUARTET_KEY_FILE", &certificate.key_file),
    ] {
        if let Some(file) = file {
            command.env(variable, file);
        }
    }
    command.args(&args.arguments);
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{self, Args};

    #[test]
    fn arguments_are_forwarded_and_token_moves_to_environment() {
        let line =
            "quartet --token secret -o json backup --endpoint a:1 restore --from x -- --name b";
        let line: Vec<_> = line.split(' ').map(OsString::from).collect();
        let Args { command: args::Command::Backup(args), global, certificate } =
            Args::from_line(&line)
        else {
            panic!("not backup")
        };
        let command = command(Path::new("program"), &args, &global, &certificate);
        let arguments: Vec<_> = command.get_args().collect();
        assert_eq!(
            arguments.join(" ".as_ref()),
            "--output=json --endpoint=http://a:1 restore --from x -- --name b"
        );
        let token = ("QUARTET_TOKEN".as_ref(), Some("secret".as_ref()));
        assert!(command.get_envs().any(|variable| variable == token));
    }
}
