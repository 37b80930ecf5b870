//! Operations on data directories: copy, remove a part, back up and restore.

use std::fs;
use std::path::{Path, PathBuf};

use sim::Rng;
use testkit::Signal;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::member::{Member, POLL_INTERVAL, WAIT_TIMEOUT};

/// Copies a directory that no process is writing to. `to` must not exist.
pub(super) async fn copy(from: &Path, to: &Path) {
    // WAL segments are preallocated, and mostly consist of zeros.
    run(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to)).await;
}

/// Copies the data directory of a running node as a volume snapshot would: at one instant.
pub(super) async fn copy_running(member: &Member, to: &Path) {
    member.signal(Signal::STOP);
    copy(&member.data_dir(), to).await;
    member.signal(Signal::CONT);
}

/// Removes a top-level entry, the contents of a subdirectory, or one entry of a subdirectory.
/// Returns the relative path of what was removed.
pub(super) fn remove_part(data_dir: &Path, rng: &mut Rng) -> String {
    let top = rng.pick(&entries(data_dir)).expect("the data directory is not empty").clone();
    let inner = entries(&top);
    let relative = |path: &Path| path.strip_prefix(data_dir).unwrap_or(path).display().to_string();
    match (rng.index(3), rng.pick(&inner)) {
        (0, Some(entry)) => {
            remove(entry);
            relative(entry)
        }
        (1, Some(_)) => {
            inner.iter().for_each(|entry| remove(entry));
            relative(&top.join("*"))
        }
        _ => {
            remove(&top);
            relative(&top)
        }
    }
}

/// The sorted entries of a directory, or none if `path` is a file.
fn entries(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

pub(super) fn remove(path: &Path) {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.unwrap_or_else(|error| panic!("cannot remove {}: {error}", path.display()));
}

/// Downloads a backup from `member`, and retries while the member is unavailable.
pub(super) async fn back_up(member: &Member, to: &Path) {
    let download = async {
        loop {
            let response = member.client().get(member.url("/v1/snapshot")).send().await;
            let response = response.expect("the node responds");
            let status = response.status();
            assert!(!status.is_client_error(), "GET /v1/snapshot on {}: {status}", member.name());
            if let (true, Ok(backup)) = (status.is_success(), response.bytes().await) {
                return backup;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let backup = timeout(WAIT_TIMEOUT, download).await.expect("the node serves a backup");
    fs::write(to, backup).expect("the backup is saved");
}

/// Creates the directory `to` with the `restore` command of the member's service.
pub(super) async fn restore(member: &Member, backup: &Path, to: &Path, options: &[String]) {
    let mut command = Command::new(member.program());
    command.args(["restore", "--from"]).arg(backup).arg("--data-dir").arg(to).args(options);
    run(&mut command).await;
}

async fn run(command: &mut Command) {
    let output = command.kill_on_drop(true).output().await.expect("the command starts");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{:?} failed: {error}", command.as_std());
}
