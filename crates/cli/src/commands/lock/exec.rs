//! Runs a command while holding a lock.
//!
//! The lease is valid for its TTL from the moment a successful keepalive was sent. If no keepalive
//! succeeds, the command is stopped before that time is over, so it never runs alongside the next
//! holder.

use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context as _, bail};
use api::coordinator::{Lock, LockRequest};
use api::problem::Code;
use client::coordinator::Coordinator;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::LockOptions;
use crate::commands::long_poll_timeout;
use crate::exit::ExitWith;
use crate::http::HttpError;
use crate::output::note;

const DEFAULT_TTL_SECONDS: u64 = 60;
/// The longest wait that the coordinator accepts in one request.
const MAX_WAIT_SECONDS: u64 = 60;
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The longest time between SIGTERM and SIGKILL after the lock was lost.
const MAX_KILL_DELAY: Duration = Duration::from_secs(5);

/// Acquires the lock, runs the command, releases the lock and exits as the command did.
pub(super) async fn run(
    coordinator: &Coordinator,
    name: &str,
    options: LockOptions,
) -> anyhow::Result<()> {
    let lock = acquire(coordinator, name, &options).await?;
    let ttl = Duration::from_secs(options.ttl.unwrap_or(DEFAULT_TTL_SECONDS));
    let status = supervise(coordinator, &lock, ttl, &options).await;
    let release = coordinator.requests().unlock(name, lock.lease).timeout(ttl.min(MAX_KILL_DELAY));
    if let Err(error) = release.send().await
        && error.known_code() != Some(Code::LockNotFound)
    {
        note!("warning: cannot release {name}; it expires with its lease: {error}");
    }
    let status = status?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code.and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        code => Err(ExitWith(code.unwrap_or(1)).into()),
    }
}

/// Waits for the lock for `--wait` seconds, or indefinitely.
async fn acquire(
    coordinator: &Coordinator,
    name: &str,
    options: &LockOptions,
) -> anyhow::Result<Lock> {
    let mut remaining = options.wait.unwrap_or(u64::MAX);
    loop {
        let wait = remaining.min(MAX_WAIT_SECONDS);
        remaining -= wait;
        let request = LockRequest {
            ttl_seconds: Some(options.ttl.unwrap_or(DEFAULT_TTL_SECONDS)),
            wait_seconds: Some(wait),
            owner: options.owner.clone(),
            lease: None,
        };
        let request = coordinator.requests().lock(name, &request);
        match request.timeout(long_poll_timeout(wait as f64)).send().await {
            Ok(response) => return Ok(response.parse()?),
            Err(error) if remaining > 0 && error.known_code() == Some(Code::Held) => {}
            Err(error) => return Err(HttpError::from(error).into()),
        }
    }
}

/// Runs the command until it exits or the lock is lost.
async fn supervise(
    coordinator: &Coordinator,
    lock: &Lock,
    ttl: Duration,
    options: &LockOptions,
) -> anyhow::Result<ExitStatus> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;
    let grace = (ttl / 4).min(MAX_KILL_DELAY);
    let keeper = LeaseKeeper { coordinator, lock, ttl, stop_after: ttl.saturating_sub(grace) };
    // The time of the grant is unknown after a wait, so only a keepalive gives a safe deadline.
    let renewed = keeper.renew(Instant::now() + keeper.stop_after).await;
    let renewed = renewed.with_context(|| format!("lost the lock {}", lock.name))?;
    let mut process = Process::spawn(lock, options)?;
    let mut lost = std::pin::pin!(keeper.until_lost(renewed));
    let reason = loop {
        tokio::select! {
            status = process.child.wait() => return Ok(status?),
            reason = &mut lost => break reason,
            // A terminal sends these two to the whole foreground group, including the command.
            _ = interrupt.recv() => if process.has_own_group { process.signal(Signal::INT) },
            _ = quit.recv() => if process.has_own_group { process.signal(Signal::QUIT) },
            _ = terminate.recv() => process.signal(Signal::TERM),
            _ = hangup.recv() => process.signal(Signal::HUP),
        }
    };
    process.stop(grace).await?;
    Err(reason.context(format!("lost the lock {} and stopped the command", lock.name)))
}

struct LeaseKeeper<'a> {
    coordinator: &'a Coordinator,
    lock: &'a Lock,
    ttl: Duration,
    /// Time after the last successful keepalive at which the command must start to stop.
    stop_after: Duration,
}

impl LeaseKeeper<'_> {
    /// Renews the lease periodically and returns why that failed.
    async fn until_lost(&self, mut renewed: Instant) -> anyhow::Error {
        loop {
            sleep_until(renewed + self.ttl / 4).await;
            match self.renew(renewed + self.stop_after).await {
                Ok(sent) => renewed = sent,
                Err(reason) => return reason,
            }
        }
    }

    /// Retries a keepalive until `deadline` and returns when the successful one was sent.
    async fn renew(&self, deadline: Instant) -> anyhow::Result<Instant> {
        let mut cause = "the coordinator did not respond".to_owned();
        while Instant::now() < deadline {
            let sent = Instant::now();
            let request = self.coordinator.requests().keepalive(self.lock.lease);
            match timeout_at(deadline.min(sent + self.ttl / 4), request.send()).await {
                Ok(Ok(_)) => return Ok(sent),
                Ok(Err(error)) if error.known_code() == Some(Code::LeaseNotFound) => {
                    bail!("it was released, or its lease expired")
                }
                Ok(Err(error)) => cause = error.to_string(),
                Err(_elapsed) => continue,
            }
            sleep(RETRY_DELAY.min(deadline.saturating_duration_since(Instant::now()))).await;
        }
        bail!("cannot renew its lease: {cause}")
    }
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
    fn spawn(lock: &Lock, options: &LockOptions) -> anyhow::Result<Self> {
        let (program, arguments) = options.command.split_first().context("no command is given")?;
        let mut command = Command::new(program);
        command.args(arguments).kill_on_drop(true);
        command.env("LOCK_NAME", &lock.name).env("LOCK_LEASE", lock.lease.to_string());
        command.env("LOCK_FENCING_TOKEN", lock.fencing_token.to_string());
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
        let has_exited = timeout_at(Instant::now() + grace, self.child.wait()).await.is_ok();
        if self.has_own_group || !has_exited {
            self.signal(Signal::KILL);
        }
        self.child.wait().await.map(drop)
    }
}
