//! Runs the `quartet-coordinator` binary.

use std::path::Path;
use std::process::{Command, Stdio};

use testkit::Process;

/// Returns a command that runs in `dir` and inherits no settings from the environment.
pub(crate) fn command(dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quartet-coordinator"));
    command.current_dir(dir).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if ["ETCD_", "ETCDCTL_", "QUARTET_"].iter().any(|prefix| name.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Starts a [`command`] with a new log file in its directory.
pub(crate) fn spawn(name: &str, mut command: Command) -> Process {
    let log_file = command.get_current_dir().unwrap().join("log");
    let _ = std::fs::remove_file(&log_file);
    Process::spawn(name, &mut command, log_file).unwrap()
}

/// Starts a [`command`] and waits for the log line that announces readiness, as in etcd.
pub(crate) async fn start(command: Command) -> Process {
    let mut process = spawn("coordinator", command);
    let is_ready =
        async |process: &Process| process.log().contains("ready to serve client requests");
    process.wait_until("is ready", is_ready).await;
    process
}
