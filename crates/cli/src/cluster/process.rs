//! One child process: start it, find it again, stop it.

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

/// How long a process may take to drain before it is killed. Above the services' own drain limit.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(20);

const POLL: Duration = Duration::from_millis(20);
/// How long a living process may be without a command line: an `exec` takes microseconds, and
/// longer where the machine is busy. Threads of the kernel never have one.
const EXEC_TIMEOUT: Duration = Duration::from_millis(500);
/// More than a shell, a service's path and that of its configuration.
const LONGEST_COMMAND_LINE: usize = 16 * 1024;

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stopped {
    Drained,
    /// It did not end within [`STOP_TIMEOUT`] and got SIGKILL.
    Killed,
}

/// Starts the node through its script, so that what a user runs by hand is what runs here.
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
        // A group of its own: Ctrl-C reaches `quartet up` alone, which then stops all in order.
        .process_group(0);
    let child = command.spawn().with_context(|| format!("cannot start {}", node.name()))?;
    let pid = child.id().context("the new process has no PID")?;
    write_pid(cluster, node, pid)?;
    Ok(child)
}

/// Names the process in the node's pid file. By renaming, as in the node's script: who looks while
/// the two write the same number must not find an empty file and take the node for dead.
fn write_pid(cluster: &Cluster, node: Node, pid: u32) -> anyhow::Result<()> {
    let path = cluster.pid_file(node);
    let new = path.with_extension("new");
    write(&new, &format!("{pid}\n"))?;
    fs::rename(&new, &path).with_context(|| format!("cannot write {}", path.display()))
}

/// Writes the script that starts the node. The pid stays the same through `exec`.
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

/// The pid of the node, if it runs.
pub(crate) fn running(cluster: &Cluster, node: Node) -> Option<Pid> {
    let text = fs::read_to_string(cluster.pid_file(node)).ok()?;
    let pid = Pid::from_raw(text.trim().parse().ok()?)?;
    let command_line = command_line(pid)?;
    // Before `exec` it is still the script.
    [cluster.config_file(node), cluster.script(node)]
        .iter()
        .any(|path| command_line.contains(&*path.to_string_lossy()))
        .then_some(pid)
}

/// The command line of a process; `None` where there is none, as after its end.
fn command_line(pid: Pid) -> Option<String> {
    let number = pid.as_raw_nonzero();
    if Path::new("/proc/self/cmdline").exists() {
        // In the middle of `exec` it is empty for a moment; that of a zombie stays so.
        let deadline = Instant::now() + EXEC_TIMEOUT;
        while Instant::now() < deadline {
            // In one piece: the rest of a second read could be that of the next program.
            let mut bytes = vec![0; LONGEST_COMMAND_LINE];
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

/// By a line of `/proc/<pid>/stat`: the state follows the name, which may hold anything, `)` too.
fn is_zombie(stat: &str) -> bool {
    stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with(['Z', 'X']))
}

/// SIGTERM, wait for the drain, then SIGKILL.
pub(crate) async fn stop(cluster: &Cluster, node: Node, pid: Pid) -> anyhow::Result<Stopped> {
    signal(node, pid, Signal::TERM)?;
    let stopped = if ended(cluster, node, STOP_TIMEOUT).await {
        Stopped::Drained
    } else {
        signal(node, pid, Signal::KILL)?;
        if !ended(cluster, node, STOP_TIMEOUT).await {
            bail!("{} (pid {}) is still running after SIGKILL", node.name(), pid.as_raw_nonzero());
        }
        Stopped::Killed
    };
    // The next start writes its own; a stale one only confuses people.
    let _ = fs::remove_file(cluster.pid_file(node));
    Ok(stopped)
}

/// SIGKILL, and back when the process is gone: what a crash looks like to everyone else.
pub(crate) async fn kill(cluster: &Cluster, node: Node) -> anyhow::Result<()> {
    let pid = running(cluster, node)
        .with_context(|| format!("cannot kill {}: it is not running", node.name()))?;
    signal(node, pid, Signal::KILL)?;
    if !ended(cluster, node, STOP_TIMEOUT).await {
        bail!("{} is still running after SIGKILL", node.name());
    }
    Ok(())
}

fn signal(node: Node, pid: Pid, signal: Signal) -> anyhow::Result<()> {
    match kill_process(pid, signal) {
        // It ended by itself meanwhile.
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| {
            format!("cannot signal {} (pid {})", node.name(), pid.as_raw_nonzero())
        }),
    }
}

async fn ended(cluster: &Cluster, node: Node, within: Duration) -> bool {
    let deadline = Instant::now() + within;
    while running(cluster, node).is_some() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL).await;
    }
    true
}

/// The end of a node's log, for error messages.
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

/// A path as one word of a shell script.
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
    fn a_path_with_a_quote_stays_one_word() {
        assert_eq!(quoted(Path::new("/it's here")), r"'/it'\''s here'");
    }

    #[test]
    fn a_pid_of_somebody_else_is_not_ours() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = cluster(dir.path());
        write(&cluster.pid_file(NODE), &std::process::id().to_string()).unwrap();
        assert_eq!(running(&cluster, NODE), None);
    }

    #[test]
    fn a_zombie_is_told_by_its_state_whatever_its_name() {
        assert!(is_zombie("42 (sh) Z 1 42"));
        assert!(is_zombie("42 (a) S b) Z 1 42"));
        assert!(!is_zombie("42 (Z) S 1 42"));
        assert!(!is_zombie("42 (a) Z b) R 1 42"));
    }

    /// Something to start in place of a service, which keeps its command line. Written by another process: a file that this one
    /// has open for writing, if only through a child that another test forks, cannot be executed.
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
    async fn a_started_process_is_found_and_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = cluster(dir.path());
        install_sleeper(&cluster);
        write_script(&cluster, NODE).unwrap();

        let mut child = start(&cluster, NODE).unwrap();
        // At every moment from the start on, through both `exec`s.
        let until = Instant::now() + Duration::from_millis(50);
        while Instant::now() < until {
            assert!(running(&cluster, NODE).is_some());
        }
        let reaper = async { child.wait().await.unwrap() };
        let pid = running(&cluster, NODE).unwrap();
        let (stopped, _) = tokio::join!(stop(&cluster, NODE, pid), reaper);
        assert_eq!(stopped.unwrap(), Stopped::Drained);
        assert_eq!(running(&cluster, NODE), None);
    }
}
