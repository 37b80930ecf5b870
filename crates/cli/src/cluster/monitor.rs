//! The monitor of a node that has an owner (`quartet up --owner PID`).
//!
//! A monitor is the parent process of one run of one node. It kills the node when the owner exits,
//! and it stores the node's exit status in a file, because only a parent can learn that status.
//!
//! **Invariant:** the monitor needs no file to kill its node. A test that fails may delete the
//! cluster's directory before it exits.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::sleep;

use super::files::NodeFiles;
use super::process::{self, Started};
use super::record::NodeRecord;
use crate::exit::ExitWith;
use crate::output::say;

const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a node: under a monitor if it has an owner, and otherwise as a child of this process.
pub(crate) async fn start_node(record: &NodeRecord) -> anyhow::Result<Started> {
    let Some(owner) = record.owner else { return process::start(&record.files) };
    check_owner(owner)?;
    let files = &record.files;
    let program =
        std::env::current_exe().context("cannot determine the path of this executable")?;
    let mut child = Command::new(program)
        .args(["node", "monitor", &files.name, "--owner", &owner.to_string(), "--data"])
        .arg(&files.cluster_dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(process::open_log(files)?)
        // A signal to the owner's process group must not reach the monitor.
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start the monitor of {}", files.name))?;

    let stdout = child.stdout.take().context("the monitor has no stdout")?;
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line).await.context("cannot read from the monitor")?;
    let pid = process::parse_pid(&line)
        .with_context(|| format!("cannot start {}:\n{}", files.name, process::log_tail(files)))?;
    Ok(Started { pid, child })
}

/// Fails unless `owner` is the ID of a running process.
pub(crate) fn check_owner(owner: i32) -> anyhow::Result<()> {
    ensure!(
        Pid::from_raw(owner).is_some_and(process::is_alive),
        "the cluster's owner, process {owner}, is not running; run `quartet up` with the ID of a \
         running process in --owner"
    );
    Ok(())
}

/// Runs the monitor. It prints the node's process ID, and later exits with the node's status.
pub(crate) async fn run(files: &NodeFiles, owner: i32) -> anyhow::Result<()> {
    let owner = Pid::from_raw(owner).context("the owner is not a process ID")?;
    let Started { pid, mut child } = process::start(files)?;
    let exit_file = files.exit_status(pid);
    // An earlier run may have had the same process ID.
    let _ = fs::remove_file(&exit_file);
    say!("{}", pid.as_raw_nonzero());

    let status = tokio::select! {
        status = child.wait() => status,
        () = wait_for_exit(owner) => {
            // The group includes the children of a wrapper. SIGKILL also ends a paused node.
            let _ = kill_process_group(pid, Signal::KILL);
            child.wait().await
        }
    };
    let code = shell_code(status.with_context(|| format!("cannot wait for {}", files.name))?);
    process::replace(&exit_file, &format!("{code}\n"))?;
    Err(ExitWith(code).into())
}

async fn wait_for_exit(owner: Pid) {
    while process::is_alive(owner) {
        sleep(OWNER_POLL_INTERVAL).await;
    }
}

/// Returns the exit status as a shell reports it: the exit code, or 128 plus the signal.
fn shell_code(status: ExitStatus) -> u8 {
    let code = match status.signal() {
        Some(signal) => 128 + signal,
        None => status.code().unwrap_or(1),
    };
    u8::try_from(code).unwrap_or(u8::MAX)
}
