//! Runs a command while holding a lock.
//!
//! If the lease cannot be renewed, the command is stopped before it expires, so it never runs
//! alongside the next holder. If this process is killed, a watchdog kills the command.

use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Context as _;
use client::coordinator::{Coordinator, LockGuard};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::LockOptions;
use super::process_tree::ProcessTree;
use crate::cluster::cleanup::Watchdog;
use crate::exit::ExitWith;
use crate::http::HttpError;
use crate::output::note;

const DEFAULT_TTL_SECONDS: u64 = 60;
/// Poll interval while waiting for the children of the command to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Reads the PID of the command, and then waits for the dismissal. `kill` ends at least the command
/// and its group if the executable is gone.
const WATCHDOG_SCRIPT: &str = r#"read -r pid; read -r line || "$0" lock-cleanup "$1" $pid ||
    { [ -n "$pid" ] && kill -s KILL -- "-$pid" "$pid"; }"#;

#[derive(Debug, clap::Args)]
pub(crate) struct CleanupArgs {
    /// Random number that marks the processes of the command.
    run_id: u128,
    /// Process ID of the command.
    #[arg(value_parser = clap::value_parser!(i32).range(2..))]
    pid: Option<i32>,
}

/// Kills the processes of a command for its watchdog.
pub(crate) fn clean_up(args: CleanupArgs) -> anyhow::Result<()> {
    ProcessTree::new(marker(args.run_id), args.pid.and_then(Pid::from_raw)).kill();
    anyhow::ensure!(Path::new("/proc/self").exists(), "cannot find the processes without /proc");
    Ok(())
}

/// Returns the environment variable that marks the processes of one run. The ID is in its name, so
/// that a nested `quartet lock` does not replace it.
fn marker(run_id: u128) -> String {
    format!("LOCK_RUN_{run_id:032X}")
}

/// Acquires the lock, runs the command, releases the lock and exits as the command did.
pub(super) async fn run(
    coordinator: &Coordinator,
    name: &str,
    options: LockOptions,
) -> anyhow::Result<()> {
    let mut contender = coordinator
        .mutex(name)
        .ttl_seconds(options.ttl.unwrap_or(DEFAULT_TTL_SECONDS))
        .wait(options.wait.map_or(Duration::MAX, Duration::from_secs))
        .retry_limit(Duration::ZERO);
    if let Some(owner) = &options.owner {
        contender = contender.owner(owner);
    }
    let lock = contender.acquire().await.map_err(HttpError::from)?;
    let status = supervise(name, &lock, &options).await;
    if let Err(error) = lock.release().await {
        note!("warning: cannot release {name}; it expires with its lease: {error}");
    }
    let status = status?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code.and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        code => Err(ExitWith(code.unwrap_or(1)).into()),
    }
}

/// Runs the command until it exits or the lock is lost.
async fn supervise(
    name: &str,
    lock: &LockGuard,
    options: &LockOptions,
) -> anyhow::Result<ExitStatus> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut process = Process::spawn(name, lock, options)?;
    let mut is_ending = false;
    let outcome = loop {
        tokio::select! {
            status = process.child.wait() => break Ok(status?),
            reason = lock.lost() => break Err(reason),
            // A terminal sends these two to the whole foreground group, including the command.
            _ = interrupt.recv() => if process.has_own_group { process.forward(Signal::INT) },
            _ = quit.recv() => if process.has_own_group { process.forward(Signal::QUIT) },
            _ = terminate.recv() => process.forward(Signal::TERM),
            _ = hangup.recv() => process.forward(Signal::HUP),
        }
        is_ending = true;
    };
    // A command that a signal has ended may have left children that continue its work.
    if is_ending || !outcome.as_ref().is_ok_and(|status| status.signal().is_none()) {
        process.stop(lock.grace()).await?;
    }
    process.watchdog.dismiss();
    outcome.with_context(|| format!("lost the lock {name} and stopped the command"))
}

/// The running command.
struct Process {
    child: Child,
    pid: Pid,
    /// A command on a terminal stays in the foreground group, because it could not read its input
    /// otherwise.
    has_own_group: bool,
    tree: ProcessTree,
    watchdog: Watchdog,
}

impl Process {
    fn spawn(name: &str, lock: &LockGuard, options: &LockOptions) -> anyhow::Result<Self> {
        let (program, arguments) = options.command.split_first().context("no command is given")?;
        let run_id: u128 = rand::random();
        // The watchdog starts first, so that the command never runs without one.
        let mut watchdog = Watchdog::with_script(WATCHDOG_SCRIPT, run_id.to_string().as_ref())?;
        let mut command = Command::new(program);
        command.args(arguments).kill_on_drop(true).env(marker(run_id), "1");
        command.env("LOCK_NAME", name).env("LOCK_LEASE", lock.lease().to_string());
        command.env("LOCK_FENCING_TOKEN", lock.fencing_token().to_string());
        let has_own_group = !std::io::stdin().is_terminal();
        if has_own_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| {
            note!("error: cannot run {}: {error}", program.display());
            // The exit codes of a POSIX shell.
            ExitWith(if error.kind() == std::io::ErrorKind::NotFound { 127 } else { 126 })
        })?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.context("the command has no process ID")?;
        watchdog.send(&pid.as_raw_nonzero().to_string());
        let tree = ProcessTree::new(marker(run_id), Some(pid));
        Ok(Self { child, pid, has_own_group, tree, watchdog })
    }

    /// Passes a signal on to the command, and to its process group if it has one.
    fn forward(&mut self, signal: Signal) {
        // The signal can turn the children into orphans.
        self.tree.record_members();
        let send = if self.has_own_group { kill_process_group } else { kill_process };
        // The command may have exited already.
        let _gone = send(self.pid, signal);
    }

    /// Sends SIGTERM to all processes of the command, and SIGKILL to those that outlast `grace`.
    async fn stop(&mut self, grace: Duration) -> std::io::Result<()> {
        let exit = async {
            self.tree.signal(Signal::TERM);
            let _ = self.child.wait().await;
            while self.tree.is_running() {
                sleep(EXIT_POLL_INTERVAL).await;
            }
        };
        let _elapsed = timeout(grace, exit).await;
        self.tree.kill();
        // This fails only if the command has exited.
        let _gone = self.child.start_kill();
        self.child.wait().await.map(drop)
    }
}
