//! Ensures that the processes of a command, such as a temporary cluster, stop however it ends.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use futures_util::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

use super::Cluster;

/// Installs handlers for the signals that would end the process, and returns a future that
/// completes when one arrives. The handlers stay installed, so a second Ctrl-C cannot interrupt
/// the shutdown.
pub(crate) fn interruption() -> anyhow::Result<impl Future<Output = ()>> {
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
        SignalKind::quit(),
    ];
    let signals: Result<Vec<_>, _> = kinds.into_iter().map(signal).collect();
    let mut signals = signals.context("cannot install signal handlers")?;
    Ok(async move {
        select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    })
}

/// A shell that cleans up if this process ends without calling [`Watchdog::dismiss`], as it does on
/// SIGKILL. It waits on a pipe, which the kernel closes when this process ends.
pub(crate) struct Watchdog(Child);

impl Watchdog {
    /// Starts a watchdog that runs `quartet down`.
    pub(crate) fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        Self::with_script(r#"read -r line || exec "$0" down --data "$1""#, cluster.data.as_os_str())
    }

    /// Starts a watchdog whose `script` reads the pipe. It gets this executable as `$0`, and
    /// `argument` as `$1`.
    pub(crate) fn with_script(script: &str, argument: &OsStr) -> anyhow::Result<Self> {
        let own =
            std::env::current_exe().context("cannot determine the path of this executable")?;
        Command::new("/bin/sh")
            .args(["-c", script])
            .args([own.as_os_str(), argument])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to the command's process group must not reach it.
            .process_group(0)
            .spawn()
            .map(Self)
            .context("cannot start the watchdog process")
    }

    /// Sends a line to the script.
    pub(crate) fn send(&mut self, line: &str) {
        if let Some(pipe) = &mut self.0.stdin {
            // This fails only if the watchdog has already exited.
            let _ = pipe.write_all(format!("{line}\n").as_bytes());
        }
    }

    pub(crate) fn dismiss(mut self) {
        self.send("");
        let _ = self.0.wait();
    }
}
