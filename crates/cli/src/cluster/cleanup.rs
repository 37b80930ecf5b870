//! Ensures that a temporary cluster stops however the command that started it ends.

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

/// A process that runs `quartet down` if this one ends without calling [`Watchdog::dismiss`], as
/// it does on SIGKILL. It waits on a pipe, which the kernel closes when this process ends.
pub(crate) struct Watchdog(Child);

impl Watchdog {
    pub(crate) fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let own =
            std::env::current_exe().context("cannot determine the path of this executable")?;
        Command::new("/bin/sh")
            .args(["-c", r#"read -r line || exec "$0" down --data "$1""#])
            .args([&own, &cluster.data])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to the command's process group must not reach it.
            .process_group(0)
            .spawn()
            .map(Self)
            .context("cannot start the watchdog process")
    }

    pub(crate) fn dismiss(mut self) {
        // These fail only if the watchdog has already exited.
        if let Some(mut pipe) = self.0.stdin.take() {
            let _ = pipe.write_all(b"\n");
        }
        let _ = self.0.wait();
    }
}
