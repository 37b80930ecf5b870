//! Starts, finds and stops one process of a local cluster.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::{Cluster, Node};

/// Time for a graceful shutdown before SIGKILL. It exceeds the services' own drain timeout.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time for which a live process may have an empty command line. An `exec` takes microseconds, or
/// longer on a busy machine; kernel threads never have a command line.
const EXEC_TIMEOUT: Duration = Duration::from_millis(500);
/// Large enough for the paths of a shell, a service and its configuration file.
const MAX_COMMAND_LINE_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopOutcome {
    Drained,
    /// It did not exit within [`STOP_TIMEOUT`] and was sent SIGKILL.
    Killed,
}

/// Starts the node through its script, so that a manual start behaves identically.
pub(crate) fn start(cluster: &Cluster, node: Node) -> anyhow::Result<Child> {
    let log_file = cluster.log_file(node);
    let log = fs::File::options()
        .create(true)
        .append(true)
        .open(&log_file)
        .with_context(|| format!("cannot open {}", log_file.display()))?;
    let mut command = Command::new("/bin/sh");
    command
        .arg(cluster.script(node))
        .stdin(Stdio::null())
        .stdout(log.try_clone().context("cannot duplicate the log file handle")?)
        .stderr(log)
        // In its own process group, the child does not receive Ctrl-C. Only `quartet up` does, and
        // it stops the processes in order.
        .process_group(0);
    let child = command.spawn().with_context(|| format!("cannot start {}", node.name()))?;
    let pid = child.id().context("the new process has no PID")?;
    write_pid(cluster, node, pid)?;
    Ok(child)
}

/// Writes the node's PID file. The start script writes the same PID concurrently, so both rename a
/// temporary file: a reader that found an empty file would consider the node dead.
fn write_pid(cluster: &Cluster, node: Node, pid: u32) -> anyhow::Result<()> {
    let path = cluster.pid_file(node);
    let new = path.with_extension("new");
    write(&new, &format!("{pid}\n"))?;
    fs::rename(&new, &path).with_context(|| format!("cannot write {}", path.display()))
}

/// Writes the script that starts the node. `exec` preserves the PID.
pub(crate) fn write_script(cluster: &Cluster, node: Node) -> anyhow::Result<()> {
    let text = format!(
        "#!/bin/sh\n# Starts {name} of this cluster, as `quartet up` does.\necho $$ > {pid}.$$ && mv -f {pid}.$$ {pid}\nexec {binary} --config {config} \"$@\"\n",
        name = node.name(),
        pid = quoted(&cluster.pid_file(node)),
        binary = quoted(&cluster.binary(node.service)),
        config = quoted(&cluster.config_file(node)),
    );
    let path = cluster.script(node);
    write(&path, &text)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))
        .with_context(|| format!("cannot make {} executable", path.display()))
}

/// Returns the PID of the node, if it is running.
pub(crate) fn running(cluster: &Cluster, node: Node) -> Option<Pid> {
    let text = fs::read_to_string(cluster.pid_file(node)).ok()?;
    let pid = Pid::from_raw(text.trim().parse().ok()?)?;
    let command_line = command_line(pid)?;
    // Until `exec`, the command line names the script.
    [cluster.config_file(node), cluster.script(node)]
        .iter()
        .any(|path| command_line.contains(&*path.to_string_lossy()))
        .then_some(pid)
}

/// Returns the command line of a process, or `None` if it has none, as after it has exited.
fn command_line(pid: Pid) -> Option<String> {
    let number = pid.as_raw_nonzero();
    if Path::new("/proc/self/cmdline").exists() {
        // The command line is briefly empty during `exec`, and permanently empty for a zombie.
        let deadline = Instant::now() + EXEC_TIMEOUT;
        while Instant::now() < deadline {
            // Uses a single read, because a second one could see the command line after an `exec`.
            let mut bytes = vec![0; MAX_COMMAND_LINE_BYTES];
            let length =
                fs::File::open(format!("/proc/{number}/cmdline")).ok()?.read(&mut bytes).ok()?;
            if length > 0 {
                return Some(String::from_utf8_lossy(&bytes[..length]).replace('\0', " "));
            }
            let stat = fs::read_to_string(format!("/proc/{number}/stat")).ok()?;
            if is_zombie(&stat) {
                return None;
            }
            std::thread::yield_now();
        }
        return None;
    }
    // No /proc, as on macOS.
    let output = std::process::Command::new("ps")
        .args(["-ww", "-o", "command=", "-p", &number.to_string()])
        .output()
        .ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Parses `/proc/<pid>/stat`. The state follows the process name, which may itself contain `)`.
fn is_zombie(stat: &str) -> bool {
    stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with(['Z', 'X']))
}

/// Sends SIGTERM, and SIGKILL if the process has not exited after [`STOP_TIMEOUT`].
pub(crate) async fn stop(cluster: &Cluster, node: Node, pid: Pid) -> anyhow::Result<StopOutcome> {
    signal(node, pid, Signal::TERM)?;
    let stopped = if wait_for_exit(cluster, node).await {
        StopOutcome::Drained
    } else {
        signal(node, pid, Signal::KILL)?;
        if !wait_for_exit(cluster, node).await {
            bail!("{} (pid {}) is still running after SIGKILL", node.name(), pid.as_raw_nonzero());
        }
        StopOutcome::Killed
    };
    // A stale PID file is harmless, so a failure is ignored.
    let _ = fs::remove_file(cluster.pid_file(node));
    Ok(stopped)
}

/// Simulates a crash: sends SIGKILL and waits for the process to exit.
pub(crate) async fn kill(cluster: &Cluster, node: Node) -> anyhow::Result<()> {
    send(cluster, node, Signal::KILL)?;
    if !wait_for_exit(cluster, node).await {
        bail!("{} is still running after SIGKILL", node.name());
    }
    Ok(())
}

/// Sends a signal to a running node, such as SIGSTOP to pause it.
pub(crate) fn send(cluster: &Cluster, node: Node, kind: Signal) -> anyhow::Result<()> {
    let pid = running(cluster, node)
        .with_context(|| format!("cannot signal {}: it is not running", node.name()))?;
    signal(node, pid, kind)
}

fn signal(node: Node, pid: Pid, signal: Signal) -> anyhow::Result<()> {
    match kill_process(pid, signal) {
        // The process may have exited in the meantime.
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| {
            format!("cannot signal {} (pid {})", node.name(), pid.as_raw_nonzero())
        }),
    }
}

/// Returns false if the process is still running after [`STOP_TIMEOUT`].
async fn wait_for_exit(cluster: &Cluster, node: Node) -> bool {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while running(cluster, node).is_some() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// Returns the last lines of a node's log, for error messages.
pub(crate) fn log_tail(cluster: &Cluster, node: Node) -> String {
    const LINES: usize = 12;
    let bytes = fs::read(cluster.log_file(node)).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}

pub(crate) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Quotes a path as one shell word.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Service;

    const NODE: Node = Node { service: Service::Broker, number: 1 };

    fn cluster(dir: &Path) -> Cluster {
        fs::create_dir_all(dir.join("run")).unwrap();
        fs::create_dir_all(dir.join("log")).unwrap();
        Cluster { data: dir.to_path_buf(), port_offset: 0, binaries: dir.to_path_buf() }
    }

    #[test]
    fn path_with_quote_stays_one_shell_word() {
        assert_eq!(quoted(Path::new("/it's here")), r"'/it'\''s here'");
    }

    #[test]
    fn pid_of_unrelated_process_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = cluster(dir.path());
        write(&cluster.pid_file(NODE), &std::process::id().to_string()).unwrap();
        assert_eq!(running(&cluster, NODE), None);
    }

    #[test]
    fn zombie_is_detected_regardless_of_process_name() {
        assert!(is_zombie("42 (sh) Z 1 42"));
        assert!(is_zombie("42 (a) S b) Z 1 42"));
        assert!(!is_zombie("42 (Z) S 1 42"));
        assert!(!is_zombie("42 (a) Z b) R 1 42"));
    }

    /// Installs a stand-in for the service that sleeps without changing its command line.
    ///
    /// A subprocess writes the file. If this process did, a child forked by another test could
    /// inherit the open descriptor, and executing the file would fail with `ETXTBSY`.
    fn install_sleeper(cluster: &Cluster) {
        let binary = cluster.binary(NODE.service);
        let script = format!(
            "printf '#!/bin/sh\\nfor i in 1 2 3 4 5 6 7 8 9; do sleep 1; done\\n' > {0} && chmod 755 {0}",
            quoted(&binary)
        );
        let status = std::process::Command::new("/bin/sh").args(["-c", &script]).status().unwrap();
        assert!(status.success());
    }

    #[tokio::test]
    async fn started_process_is_found_and_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = cluster(dir.path());
        install_sleeper(&cluster);
        write_script(&cluster, NODE).unwrap();

        let mut child = start(&cluster, NODE).unwrap();
        // The process must be found at all times, including during both `exec` calls.
        let until = Instant::now() + Duration::from_millis(50);
        while Instant::now() < until {
            assert!(running(&cluster, NODE).is_some());
        }
        let reaper = async { child.wait().await.unwrap() };
        let pid = running(&cluster, NODE).unwrap();
        let (stopped, _) = tokio::join!(stop(&cluster, NODE, pid), reaper);
        assert_eq!(stopped.unwrap(), StopOutcome::Drained);
        assert_eq!(running(&cluster, NODE), None);
    }
}
