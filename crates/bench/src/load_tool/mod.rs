//! Runs third-party load generators, such as `h2load`, and measures CPU time while they run.

pub(crate) mod calibrate;
pub(crate) mod redis;

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use crate::cpu::{CpuSnapshot, CpuSpent};
use crate::systems::Cluster;

/// A tool that runs longer than this is considered hung.
pub(crate) const TOOL_TIMEOUT: Duration = Duration::from_secs(180);
/// Interval between CPU time readings. It bounds the error of the final reading.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A third-party load generator, the cluster that it loads, and the length of a measurement.
pub(crate) struct Tool<'a> {
    pub(crate) path: PathBuf,
    pub(crate) cluster: &'a Cluster,
    pub(crate) window: Duration,
}

/// Starts a tool that is killed on drop. Returns the child and its process ID.
pub(crate) fn spawn(mut command: Command, stdin: Stdio) -> anyhow::Result<(Child, u32)> {
    let child = command
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // Ctrl-C then reaches only the benchmark, which kills its children.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", command.as_std().get_program().display()))?;
    let pid = child.id().context("the child process has no process ID")?;
    Ok((child, pid))
}

/// Returns the first line that a tool wrote to stderr. The tool must have exited.
pub(crate) async fn first_error_line(child: &mut Child) -> anyhow::Result<String> {
    let mut errors = String::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.read_to_string(&mut errors).await.context("cannot read the tool's error output")?;
    }
    Ok(errors.lines().next().unwrap_or_default().to_owned())
}

/// The output of a tool that has exited, and the CPU time spent while it ran.
pub(crate) struct ToolOutput {
    pub(crate) output: String,
    pub(crate) spent: CpuSpent,
}

/// Runs a tool to completion. The first member of `cluster` is taken to be the leader.
pub(crate) async fn run(command: Command, cluster: &Cluster) -> anyhow::Result<ToolOutput> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let (child, pid) = spawn(command, Stdio::null())?;
    let start = Instant::now();
    let before = CpuSnapshot::read(cluster, 0, pid);
    // The CPU time of an exited process cannot be read, so keep the latest reading.
    let mut after = before.clone();
    let exit = child.wait_with_output();
    tokio::pin!(exit);
    let exit = loop {
        tokio::select! {
            exit = &mut exit => {
                break exit.with_context(|| format!("cannot wait for {program}"))?;
            }
            () = sleep(POLL_INTERVAL) => after = CpuSnapshot::read(cluster, 0, pid),
        }
        if start.elapsed() > TOOL_TIMEOUT {
            bail!("{program} did not exit within {TOOL_TIMEOUT:?}");
        }
    };
    let output = String::from_utf8_lossy(&exit.stdout).into_owned();
    let errors = String::from_utf8_lossy(&exit.stderr);
    ensure!(
        exit.status.success(),
        "{program} failed ({}): {}",
        exit.status,
        errors.lines().chain(output.lines()).last().unwrap_or_default()
    );
    Ok(ToolOutput { output: output + &errors, spent: after.since(&before) })
}
