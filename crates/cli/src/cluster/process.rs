//! Starts, finds and stops one process of a local cluster.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::files::NodeFiles;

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

/// The command of a node's start script.
#[derive(Default)]
pub(crate) struct Launch {
    pub(crate) program: PathBuf,
    /// A command that executes the program in its own process, such as `taskset`.
    pub(crate) wrapper: Vec<String>,
    pub(crate) flags: Vec<String>,
    pub(crate) environment: BTreeMap<String, String>,
    /// Default: the working directory of the script's caller.
    pub(crate) working_dir: Option<PathBuf>,
}

/// A node that was just started.
pub(crate) struct Started {
    pub(crate) pid: Pid,
    /// The node, or its monitor. Either exits when the node does.
    pub(crate) child: Child,
}

/// Starts the node through its script, so that a manual start behaves identically.
pub(crate) fn start(files: &NodeFiles) -> anyhow::Result<Started> {
    let mut command = Command::new("/bin/sh");
    command
        .arg(files.script())
        .stdin(Stdio::null())
        .stdout(open_log(files)?)
        .stderr(open_log(files)?)
        // In its own process group, the child does not receive Ctrl-C. Only `quartet up` does, and
        // it stops the processes in order.
        .process_group(0);
    let child = command.spawn().with_context(|| format!("cannot start {}", files.name))?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let pid = pid.context("the new process has no PID")?;
    // The start script writes the same PID, but perhaps only after the caller has looked for it.
    replace(&files.pid(), &format!("{}\n", pid.as_raw_nonzero()))?;
    Ok(Started { pid, child })
}

pub(crate) fn open_log(files: &NodeFiles) -> anyhow::Result<fs::File> {
    let path = files.log();
    let log = fs::File::options().create(true).append(true).open(&path);
    log.with_context(|| format!("cannot open {}", path.display()))
}

/// Writes the script that starts the node. `exec` preserves the PID.
pub(crate) fn write_script(files: &NodeFiles, launch: &Launch) -> anyhow::Result<()> {
    let pid_file = quoted(files.pid());
    let mut lines = vec![
        "#!/bin/sh".to_owned(),
        format!("# Starts {} of this cluster, as `quartet up` does.", files.name),
        format!("echo $$ > {pid_file}.$$ && mv -f {pid_file}.$$ {pid_file}"),
    ];
    if let Some(directory) = &launch.working_dir {
        lines.push(format!("cd {} || exit", quoted(directory)));
    }
    for (variable, value) in &launch.environment {
        lines.push(format!("export {variable}={}", quoted(value)));
    }
    let mut words: Vec<String> = launch.wrapper.iter().map(quoted).collect();
    words.extend([quoted(&launch.program), "--config".to_owned(), quoted(files.config())]);
    words.extend(launch.flags.iter().map(quoted));
    lines.push(format!("exec {} \"$@\"\n", words.join(" ")));

    let path = files.script();
    write(&path, &lines.join("\n"))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))
        .with_context(|| format!("cannot make {} executable", path.display()))
}

pub(crate) fn parse_pid(text: &str) -> Option<Pid> {
    let number: i32 = text.trim().parse().ok()?;
    if number > 0 { Pid::from_raw(number) } else { None }
}

/// Returns the PID of the node, if it is running.
pub(crate) fn running(files: &NodeFiles) -> Option<Pid> {
    let pid = parse_pid(&fs::read_to_string(files.pid()).ok()?)?;
    let command_line = command_line(pid)?;
    // Until `exec`, the command line names the script.
    [files.config(), files.script()]
        .iter()
        .any(|path| command_line.contains(&*path.to_string_lossy()))
        .then_some(pid)
}

/// Returns true unless the process has exited, even if its parent has not reaped it yet.
pub(crate) fn is_alive(pid: Pid) -> bool {
    match fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())) {
        Ok(stat) => !is_zombie(&stat) || has_other_threads(pid),
        // The process is gone, or there is no /proc.
        Err(_) => test_kill_process(pid) != Err(rustix::io::Errno::SRCH),
    }
}

/// Returns true if SIGSTOP has paused the process. Always false without `/proc`.
pub(crate) fn is_paused(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    stat.is_ok_and(|stat| state(&stat) == Some('T'))
}

/// The main thread can exit before the others, which still hold the ports and the file locks.
fn has_other_threads(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
    threads.is_ok_and(|threads| threads.count() > 1)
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
fn state(stat: &str) -> Option<char> {
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

fn is_zombie(stat: &str) -> bool {
    matches!(state(stat), Some('Z' | 'X'))
}

/// Sends SIGTERM, and SIGKILL if the process has not exited after [`STOP_TIMEOUT`].
pub(crate) async fn stop(files: &NodeFiles, pid: Pid) -> anyhow::Result<StopOutcome> {
    signal(files, pid, Signal::TERM)?;
    // A paused process handles SIGTERM only after it continues.
    signal(files, pid, Signal::CONT)?;
    let outcome = if wait_for_exit(files, pid).await {
        StopOutcome::Drained
    } else {
        kill_and_wait(files, pid).await?;
        StopOutcome::Killed
    };
    // A stale PID file is harmless, so a failure is ignored.
    let _ = fs::remove_file(files.pid());
    Ok(outcome)
}

/// Simulates a crash: sends SIGKILL and waits for the process to exit.
pub(crate) async fn kill(files: &NodeFiles) -> anyhow::Result<()> {
    kill_and_wait(files, pid_to_signal(files)?).await
}

async fn kill_and_wait(files: &NodeFiles, pid: Pid) -> anyhow::Result<()> {
    signal(files, pid, Signal::KILL)?;
    if !wait_for_exit(files, pid).await {
        bail!("{} (pid {}) is still running after SIGKILL", files.name, pid.as_raw_nonzero());
    }
    Ok(())
}

/// Sends a signal to a running node, such as SIGSTOP to pause it.
pub(crate) fn send(files: &NodeFiles, kind: Signal) -> anyhow::Result<()> {
    signal(files, pid_to_signal(files)?, kind)
}

fn pid_to_signal(files: &NodeFiles) -> anyhow::Result<Pid> {
    running(files).with_context(|| format!("cannot signal {}: it is not running", files.name))
}

fn signal(files: &NodeFiles, pid: Pid, signal: Signal) -> anyhow::Result<()> {
    match kill_process(pid, signal) {
        // The process may have exited in the meantime.
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| {
            format!("cannot signal {} (pid {})", files.name, pid.as_raw_nonzero())
        }),
    }
}

/// Returns false if the process is still running after [`STOP_TIMEOUT`].
async fn wait_for_exit(files: &NodeFiles, pid: Pid) -> bool {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while running(files).is_some() || has_other_threads(pid) {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// Returns the last lines of a node's log, for error messages.
pub(crate) fn log_tail(files: &NodeFiles) -> String {
    const LINES: usize = 12;
    let bytes = fs::read(files.log()).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}

pub(crate) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Writes a file through a rename, so that a concurrent reader never finds it empty or partial.
pub(crate) fn replace(path: &Path, text: &str) -> anyhow::Result<()> {
    let temporary = path.with_added_extension("new");
    write(&temporary, text)?;
    fs::rename(&temporary, path).with_context(|| format!("cannot write {}", path.display()))
}

/// Quotes a path or a string as one shell word.
pub(crate) fn quoted(word: impl AsRef<OsStr>) -> String {
    format!("'{}'", word.as_ref().to_string_lossy().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_files(dir: &Path) -> NodeFiles {
        fs::create_dir_all(dir.join("run")).unwrap();
        fs::create_dir_all(dir.join("log")).unwrap();
        NodeFiles::new(dir, "broker-1")
    }

    #[test]
    fn path_with_quote_stays_one_shell_word() {
        assert_eq!(quoted(Path::new("/it's here")), r"'/it'\''s here'");
    }

    #[test]
    fn pid_of_unrelated_process_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let files = node_files(dir.path());
        write(&files.pid(), &std::process::id().to_string()).unwrap();
        assert_eq!(running(&files), None);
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
    fn install_sleeper(program: &Path) {
        let script = format!(
            "printf '#!/bin/sh\\nfor i in 1 2 3 4 5 6 7 8 9; do sleep 1; done\\n' > {0} && chmod 755 {0}",
            quoted(program)
        );
        let status = std::process::Command::new("/bin/sh").args(["-c", &script]).status().unwrap();
        assert!(status.success());
    }

    #[tokio::test]
    async fn started_process_is_found_and_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let files = node_files(dir.path());
        let program = dir.path().join("sleeper");
        install_sleeper(&program);
        write_script(&files, &Launch { program, ..Launch::default() }).unwrap();

        let mut child = start(&files).unwrap().child;
        // The process must be found at all times, including during both `exec` calls.
        let until = Instant::now() + Duration::from_millis(50);
        while Instant::now() < until {
            assert!(running(&files).is_some());
        }
        let reaper = async { child.wait().await.unwrap() };
        let pid = running(&files).unwrap();
        let (stopped, _) = tokio::join!(stop(&files, pid), reaper);
        assert_eq!(stopped.unwrap(), StopOutcome::Drained);
        assert_eq!(running(&files), None);
    }
}
