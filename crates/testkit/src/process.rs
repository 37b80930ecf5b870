//! Process launcher: a child process that logs to a file and is killed on drop.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::poll::{Outcome, eventually};

/// Short, so that a benchmark can restart a killed process without a noticeable delay.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Longest wait on drop. A killed process cannot exit while it is blocked on a frozen disk.
const REAP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one readiness request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of log lines that a failed test prints for each process.
const FAILURE_LOG_LINES: usize = 40;

/// One run of a program. To restart the program, spawn another `Process` with the same log file.
///
/// Dropping it kills the process, and prints the end of its log if the thread is panicking. In a
/// struct, declare it before the directory that contains the log, so that it is dropped first.
#[derive(Debug)]
pub struct Process {
    name: String,
    log_file: PathBuf,
    child: Child,
    /// Set once the process has been reaped. Its ID may then belong to another process.
    exit_status: Option<ExitStatus>,
}

impl Process {
    /// Starts `command` without stdin, and appends its stdout and stderr to `log_file`. `name`
    /// identifies the process in messages.
    ///
    /// # Errors
    ///
    /// If the log file cannot be opened or the program cannot be started.
    pub fn spawn(
        name: impl Into<String>,
        command: &mut Command,
        log_file: impl Into<PathBuf>,
    ) -> io::Result<Self> {
        let log_file = log_file.into();
        let log = File::options().create(true).append(true).open(&log_file)?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(Self { name: name.into(), log_file, child, exit_status: None })
    }

    /// Returns the process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal and returns immediately. Does nothing if the process has exited.
    ///
    /// # Errors
    ///
    /// If the kernel rejects the signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        if self.exit_status.is_none() {
            kill_process(Pid::from_child(&self.child), signal)?;
        }
        Ok(())
    }

    /// Returns the exit status, or `None` while the process is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.exit_status = self.child.try_wait().ok().flatten();
        self.exit_status
    }

    /// Waits for the process to exit. Returns `None` if it is still running after `limit`.
    pub async fn wait(&mut self, limit: Duration) -> Option<ExitStatus> {
        timeout(limit, self.exited()).await.ok()
    }

    async fn exited(&mut self) -> ExitStatus {
        loop {
            match self.exit_status() {
                Some(status) => return status,
                None => sleep(EXIT_POLL_INTERVAL).await,
            }
        }
    }

    /// Simulates a crash: sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    ///
    /// If the kernel rejects the signal.
    pub async fn kill(&mut self) -> io::Result<()> {
        self.signal(Signal::KILL)?;
        self.exited().await;
        Ok(())
    }

    /// Returns the contents of the log file, including the output of earlier runs.
    #[must_use]
    pub fn log(&self) -> String {
        // A test may redirect the log to `/dev/full`, and reading that never ends.
        if !self.log_file.is_file() {
            return String::new();
        }
        String::from_utf8_lossy(&fs::read(&self.log_file).unwrap_or_default()).into_owned()
    }

    /// Returns the last `count` lines of the log.
    #[must_use]
    pub fn log_tail(&self, count: usize) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Like [`eventually`], but panics as soon as the process exits.
    pub async fn wait_until<O: Outcome>(
        &mut self,
        condition: &str,
        mut check: impl AsyncFnMut(&Self) -> O,
    ) -> O::Value {
        let condition = format!("{} {condition}", self.name);
        eventually(&condition, async || {
            let outcome = check(self).await.into_result();
            if outcome.is_err()
                && let Some(status) = self.exit_status()
            {
                panic!("{} exited ({status}); expected: {condition}", self.name);
            }
            outcome
        })
        .await
    }

    /// Waits until `GET path` at `address` returns 200. Panics on timeout or if the process exits.
    pub async fn wait_ready(&mut self, address: SocketAddr, path: &str) {
        let probe = async |_: &Self| {
            let result = timeout(PROBE_TIMEOUT, expect_200(address, path)).await;
            result.unwrap_or_else(|elapsed| Err(elapsed.into()))
        };
        self.wait_until("is ready", probe).await;
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the test harness shows it below the panic message")]
    #[expect(clippy::disallowed_methods, reason = "`drop` cannot await")]
    fn drop(&mut self) {
        // Wait for the exit, because the owner deletes the data directory next.
        let _ = self.signal(Signal::KILL);
        let start = Instant::now().into_std();
        while self.exit_status().is_none() && start.elapsed() < REAP_TIMEOUT {
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
        if std::thread::panicking() {
            eprintln!("--- end of the log of {}:\n{}", self.name, self.log_tail(FAILURE_LOG_LINES));
        }
    }
}

/// Sends one `GET` request on a new connection. Any response other than 200 becomes the error.
async fn expect_200(address: SocketAddr, path: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(io::Error::other(response)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, dir: &tempfile::TempDir) -> Process {
        let log = dir.path().join("log");
        Process::spawn("shell", Command::new("sh").args(["-c", script]), log).unwrap()
    }

    #[tokio::test]
    async fn log_keeps_output_of_earlier_runs() {
        let dir = tempfile::tempdir().unwrap();
        let status = shell("echo one; exit 3", &dir).wait(crate::TIMEOUT).await;
        assert_eq!(status.unwrap().code(), Some(3));
        let mut second = shell("echo two >&2; exec sleep 600", &dir);
        second.wait_until("logs", async |process| process.log() == "one\ntwo\n").await;
        assert_eq!(second.log_tail(1), "two");
    }

    #[test]
    fn drop_kills_and_reaps_process() {
        let dir = tempfile::tempdir().unwrap();
        let pid = shell("exec sleep 600", &dir).pid();
        assert!(!fs::exists(format!("/proc/{pid}")).unwrap());
    }

    #[tokio::test]
    #[should_panic(expected = "shell exited (exit status: 1); expected: shell is ready")]
    async fn wait_fails_when_process_exits() {
        let dir = tempfile::tempdir().unwrap();
        shell("exit 1", &dir).wait_until("is ready", async |_| false).await;
    }
}
