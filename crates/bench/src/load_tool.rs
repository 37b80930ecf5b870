//! Programs that make the load in place of our generator, and end by themselves.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::cpu::Clocks;
use super::report::CpuSpent;
use super::systems::Cluster;

/// One that takes longer hangs.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(180);
/// How often to look at it: what it used last is known to so much.
const LOOK: Duration = Duration::from_millis(10);

/// Starts it, so that it ends with us.
pub(crate) fn spawn(mut command: Command) -> anyhow::Result<(Child, u32)> {
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // Ctrl-C reaches us alone; we end it.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", command.as_std().get_program().display()))?;
    let pid = child.id().context("the child process has no process ID")?;
    Ok((child, pid))
}

/// What a client said that has ended by itself.
pub(crate) struct Ended {
    pub(crate) output: String,
    pub(crate) spent: CpuSpent,
}

/// Runs it to its end. The first server is the leader.
pub(crate) async fn run(command: Command, cluster: &Cluster) -> anyhow::Result<Ended> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let (child, pid) = spawn(command)?;
    let (began, before) = (Instant::now(), Clocks::read(cluster, 0, pid));
    // Once it has ended, nobody knows any more what it used.
    let mut after = before.clone();
    let ended = child.wait_with_output();
    tokio::pin!(ended);
    let ended = loop {
        tokio::select! {
            ended = &mut ended => {
                break ended.with_context(|| format!("cannot wait for {program}"))?;
            }
            () = sleep(LOOK) => after = Clocks::read(cluster, 0, pid),
        }
        if began.elapsed() > CLIENT_TIMEOUT {
            bail!("{program} did not exit within {CLIENT_TIMEOUT:?}");
        }
    };
    let output = String::from_utf8_lossy(&ended.stdout).into_owned();
    let errors = String::from_utf8_lossy(&ended.stderr);
    ensure!(
        ended.status.success(),
        "{program} failed ({}): {}",
        ended.status,
        errors.lines().chain(output.lines()).last().unwrap_or_default()
    );
    Ok(Ended { output: output + &errors, spent: after.since(&before) })
}
