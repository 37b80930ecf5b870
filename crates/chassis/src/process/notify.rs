//! The systemd notification protocol (`Type=notify`), which is one datagram per state change.

use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use erased::SortErased as _;

use crate::health::{Finding, Health};

/// A send blocks while the receiver's queue is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const EXTENSION_INTERVAL: Duration = Duration::from_secs(1);
/// systemd's default start timeout, which still applies to a process that is frozen.
const EXTENSION: Duration = Duration::from_secs(90);

/// Extends systemd's start timeout until it is dropped.
pub(super) struct StartExtension {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

/// Keeps systemd from stopping a node that waits for its peers or replays its log, and shows the
/// failing readiness checks in `systemctl status`. It uses a thread, because a replay can block
/// the runtime.
pub(super) fn extend_start_timeout(socket: &str, health: Health) -> StartExtension {
    let socket = socket.to_owned();
    let (stop, stopped) = mpsc::channel();
    let thread = runtime::spawn_thread("start_extension", move || {
        while stopped.recv_timeout(EXTENSION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let state = format!(
                "EXTEND_TIMEOUT_USEC={}\nSTATUS={}",
                EXTENSION.as_micros(),
                status(&health)
            );
            notify(Some(&socket), &state);
        }
    });
    if let Err(error) = &thread {
        tracing::warn!(%error, "cannot extend systemd's start timeout");
    }
    StartExtension { stop, thread: thread.ok() }
}

impl Drop for StartExtension {
    /// Waits for the thread, so that no outdated status follows `READY=1`.
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Returns the reasons why the node is not ready, on one line.
fn status(health: &Health) -> String {
    let failing = health.findings().into_iter().filter(Finding::blocks_readiness);
    let mut reasons: Vec<String> = failing.filter_map(|finding| finding.failure).collect();
    reasons.sort_erased();
    reasons.dedup();
    reasons.join("; ").replace('\n', " ")
}

/// Sends `state`, such as `READY=1`, to systemd's socket, if there is one.
pub(super) fn notify(socket: Option<&str>, state: &str) {
    let Some(socket) = socket else { return };
    if let Err(error) = send(socket, state) {
        tracing::warn!(%error, socket, state, "failed to notify systemd");
    }
}

fn send(socket: &str, state: &str) -> std::io::Result<()> {
    let datagram = UnixDatagram::unbound()?;
    datagram.set_write_timeout(Some(SEND_TIMEOUT))?;
    // `@name` is an abstract socket address, which exists only on Linux.
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt as _;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return datagram.send_to_addr(state.as_bytes(), &address).map(drop);
    }
    datagram.send_to(state.as_bytes(), socket).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_timeout_is_extended_repeatedly_with_reason() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let receiver = UnixDatagram::bind(&path).unwrap();
        receiver.set_read_timeout(Some(EXTENSION)).unwrap();
        let health = Health::default();
        health.check("cluster", "waiting for\nn2");
        let _extension = extend_start_timeout(path.to_str().unwrap(), health);
        for _ in 0..2 {
            let mut buffer = [0; 128];
            let len = receiver.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..len], b"EXTEND_TIMEOUT_USEC=90000000\nSTATUS=waiting for n2");
        }
    }

    #[test]
    fn state_is_sent_to_notify_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let receiver = UnixDatagram::bind(&path).unwrap();
        notify(path.to_str(), "READY=1");
        let mut buffer = [0; 32];
        let len = receiver.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..len], b"READY=1");
        notify(None, "READY=1");
    }
}
