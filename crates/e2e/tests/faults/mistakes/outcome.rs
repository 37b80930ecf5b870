//! The acceptable reactions of a node to a mistake, and their detection from outside.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::advice;
use crate::member::{Member, WAIT_TIMEOUT};

/// Time for which a node must fail `/readyz` for the same reason to count as staying unready.
const STEADY: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Exit code of a Rust program that has panicked.
const PANIC: i32 = 101;
/// Number of log lines in a failure message.
const LOG_TAIL: usize = 25;

/// A `/readyz` message is a diagnosis if it names one of these settings or conflicts. Any other
/// message is a symptom, such as a missing leader, which a healthy node also shows while it starts.
const CAUSES: &[&str] = &[
    "cluster.initial_peers",
    "cluster.token",
    "replication.group",
    "replication.members",
    "replication.role",
    "different histor",
    "diverge",
    "duplicate node name",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    CaughtUp,
    /// The process exited with this error message.
    Stopped(String),
    /// The process keeps failing `/readyz` with this message.
    Unready(String),
}

impl Outcome {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::CaughtUp => "caught up",
            Self::Stopped(_) => "stopped",
            Self::Unready(_) => "unready",
        }
    }
}

/// The result of one poll of a process.
pub(super) enum Observation {
    /// `/readyz` succeeds, which does not prove that the node has caught up.
    Ready,
    Pending,
    Rejected(Outcome),
}

/// Polls one process from its start until it has an outcome.
pub(super) struct Observer {
    /// Length of the member's log before this process started.
    log_offset: usize,
    deadline: Instant,
    /// The last result of `/readyz`, and since when it has been the same.
    readiness: String,
    since: Instant,
}

impl Observer {
    /// Must be called before the process is started.
    pub(super) fn new(member: &Member) -> Self {
        let now = Instant::now();
        let log_offset = member.log().len();
        Self { log_offset, deadline: now + WAIT_TIMEOUT, readiness: String::new(), since: now }
    }

    /// Panics if the process crashes, advises deleting data, or has no outcome in time.
    pub(super) async fn poll(&mut self, member: &mut Member) -> Observation {
        sleep(POLL_INTERVAL).await;
        if let Some(status) = member.exit_status() {
            let log = self.log(member);
            let reason = log.lines().rfind(|line| line.starts_with("quartet-"));
            let is_error = status.code().is_some_and(|code| code != 0 && code != PANIC);
            let Some(reason) = reason.filter(|line| is_error && line.contains(": ")) else {
                self.fail(member, &format!("exited without an error message ({status})"));
            };
            // A service reports the panic of its startup or of an essential task as an error.
            if reason.contains(" panicked: ") {
                self.fail(member, "panicked");
            }
            advice::assert_safe(member.name(), &log);
            return Observation::Rejected(Outcome::Stopped(reason.to_owned()));
        }
        if Instant::now() > self.deadline {
            let readiness = &self.readiness;
            self.fail(
                member,
                &format!("neither caught up nor gave a reason; /readyz: {readiness}"),
            );
        }
        let failures = failed_checks(member).await;
        let readiness = match &failures {
            None => "no response".to_owned(),
            Some(failures) if failures.is_empty() => "ok".to_owned(),
            Some(failures) => failures.join(" "),
        };
        advice::assert_safe(member.name(), &readiness);
        // Messages may contain a lag or a position, which keeps changing.
        let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        if words(&readiness) != words(&self.readiness) {
            self.since = Instant::now();
        }
        self.readiness = readiness;
        let Some(failures) = failures else { return Observation::Pending };
        let is_diagnosis = |failure: &String| CAUSES.iter().any(|cause| failure.contains(cause));
        if failures.is_empty() {
            Observation::Ready
        } else if failures.iter().any(is_diagnosis) && self.since.elapsed() >= STEADY {
            Observation::Rejected(Outcome::Unready(self.readiness.clone()))
        } else {
            Observation::Pending
        }
    }

    fn log(&self, member: &Member) -> String {
        member.log().split_off(self.log_offset)
    }

    fn fail(&self, member: &Member, problem: &str) -> ! {
        panic!("{} {problem}\n{}", member.name(), tail(&self.log(member)));
    }
}

/// The last lines of a log.
pub(super) fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL)..].join("\n")
}

/// The failing checks of `/readyz`, or `None` if the node does not respond.
pub(super) async fn failed_checks(member: &Member) -> Option<Vec<String>> {
    let request = member.client().get(member.url("/readyz?verbose"));
    let response = request.timeout(Duration::from_secs(2)).send().await.ok()?;
    if response.status().is_success() {
        return Some(Vec::new());
    }
    let text = response.text().await.ok()?;
    let failures: Vec<String> =
        text.lines().filter(|line| line.starts_with("[-]")).map(str::to_owned).collect();
    (!failures.is_empty()).then_some(failures)
}
