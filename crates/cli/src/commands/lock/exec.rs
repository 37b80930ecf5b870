//! Runs a command while holding a lock.
//!
//! If the lease cannot be renewed, the command is stopped before it expires, so it never runs
//! alongside the next holder.

use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Context as _;
use client::coordinator::{Coordinator, LockGuard};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::LockOptions;
use crate::exit::ExitWith;
use crate::http::HttpError;
use crate::output::note;

const DEFAULT_TTL_SECONDS: u64 = 60;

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
    let reason = loop {
        tokio::select! {
            status = process.child.wait() => return Ok(status?),
            reason = lock.lost() => break reason,
            // A terminal sends these two to the whole foreground group, including the command.
            _ = interrupt.recv() => if process.has_own_group { process.signal(Signal::INT) },
            _ = quit.recv() => if process.has_own_group { process.signal(Signal::QUIT) },
            _ = terminate.recv() => process.signal(Signal::TERM),
            _ = hangup.recv() => process.signal(Signal::HUP),
        }
    };
    process.stop(lock.grace()).await?;
    Err(reason).with_context(|| format!("lost the lock {name} and stopped the command"))
}

/// The running command.
struct Process {
    child: Child,
    pid: Pid,
    /// With its own process group, signals also reach the command's children. A command on a
    /// terminal stays in the foreground group, because it could not read its input otherwise.
    has_own_group: bool,
}

impl Process {
    fn spawn(name: &str, lock: &LockGuard, options: &LockOptions) -> anyhow::Result<Self> {
        let (program, arguments) = options.command.split_first().context("no command is given")?;
        let mut command = Command::new(program);
        command.args(arguments).kill_on_drop(true);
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
        Ok(Self { pid: pid.context("the command has no process ID")?, child, has_own_group })
    }

    fn signal(&self, signal: Signal) {
        let send = if self.has_own_group { kill_process_group } else { kill_process };
        // The command may have exited already.
        let _gone = send(self.pid, signal);
    }

    async fn stop(&mut self, grace: Duration) -> std::io::Result<()> {
        self.signal(Signal::TERM);
        let has_exited = timeout(grace, self.child.wait()).await.is_ok();
        if self.has_own_group || !has_exited {
            self.signal(Signal::KILL);
        }
        self.child.wait().await.map(drop)
    }
}
