//! Runs the test service as a child process (`examples/trial.rs`).

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

/// A process that takes longer is considered hung.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A running process, killed when dropped.
pub(crate) struct Trial {
    pub(crate) url: String,
    child: Child,
    stderr: BufReader<ChildStderr>,
}

/// The command for `trial` on free ports, with an empty environment.
pub(crate) fn command() -> Command {
    let mut command = Command::new(testkit::binary("examples/trial"));
    command
        .env_clear()
        .args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Like [`command`], with a hard limit on open files, and a soft limit of half that.
pub(crate) fn with_files(max: usize) -> Command {
    let trial = command();
    let trial = trial.as_std();
    let mut command = Command::new("/bin/sh");
    command
        .env_clear()
        .args(["-c", &format!("ulimit -n {max} && ulimit -Sn {} && exec \"$0\" \"$@\"", max / 2)])
        .arg(trial.get_program())
        .args(trial.get_args())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

impl Trial {
    /// Starts the process and reads its address from the banner, or from the JSON line that replaces it.
    pub(crate) async fn start(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let mut stderr = BufReader::new(child.stderr.take().unwrap());
        let mut output = String::new();
        let url = loop {
            let from = output.len();
            let read = timeout(TIMEOUT, stderr.read_line(&mut output)).await.expect("a banner");
            assert_ne!(read.unwrap(), 0, "the process exited:\n{output}");
            if let Some(url) = output[from..].trim().strip_prefix("listen") {
                break url.trim().to_owned();
            }
            let event: serde_json::Value =
                serde_json::from_str(&output[from..]).unwrap_or_default();
            if let Some(address) = event["listen"].as_str().filter(|_| event["message"] == "ready")
            {
                break format!("http://{address}");
            }
        };
        Self { url, child, stderr }
    }

    pub(crate) fn signal(&self, name: &str) {
        let pid = self.child.id().expect("the process is running").to_string();
        let sent = std::process::Command::new("kill").args([&format!("-{name}"), &pid]).status();
        assert!(sent.unwrap().success());
    }

    /// Waits for a line of standard error that contains `text`.
    pub(crate) async fn wait_for_line(&mut self, text: &str) {
        let mut output = String::new();
        while !output.contains(text) {
            output.clear();
            let read = timeout(TIMEOUT, self.stderr.read_line(&mut output)).await;
            assert_ne!(read.expect("the line appears in time").unwrap(), 0, "the process exited");
        }
    }

    /// Waits for the process to exit, and returns its status and the rest of its standard error.
    pub(crate) async fn end(mut self) -> (ExitStatus, String) {
        let mut output = String::new();
        let end = async {
            self.stderr.read_to_string(&mut output).await.unwrap();
            self.child.wait().await.unwrap()
        };
        let status = timeout(TIMEOUT, end).await.expect("the process exits in time");
        (status, output)
    }
}
