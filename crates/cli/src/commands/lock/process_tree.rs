//! Finds and signals all processes of a command, through `/proc`.
//!
//! A process group is not enough: a command on a terminal shares the group of `quartet`, and any child
//! can leave its group. A process belongs to the command if it is in the command's own group, has the
//! command's marker in its environment, or descends from such a process.

use std::collections::HashSet;
use std::fs;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// The processes of one command.
pub(super) struct ProcessTree {
    /// The name of an environment variable that only this command has.
    marker: String,
    /// The process of the command, which may also lead a process group.
    root: Option<Pid>,
    /// The processes that were found so far. They stay members when their parent exits.
    members: HashSet<ProcessId>,
}

/// Identifies a process, even after the kernel has reused its PID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ProcessId {
    pid: i32,
    start_ticks: u64,
}

/// The fields of `/proc/PID/stat` that relate a process to others.
#[derive(Debug, PartialEq, Eq)]
struct ProcessStat {
    id: ProcessId,
    parent: i32,
    group: i32,
}

impl ProcessTree {
    pub(super) fn new(marker: String, root: Option<Pid>) -> Self {
        let process = root.and_then(|root| ProcessStat::read(root.as_raw_nonzero().get()));
        Self { marker, root, members: process.iter().map(|process| process.id).collect() }
    }

    /// Returns true if a process of the command is running.
    pub(super) fn is_running(&mut self) -> bool {
        !self.scan().is_empty()
    }

    /// Records the current processes, so that they are still found after their parent has exited.
    pub(super) fn record_members(&mut self) {
        self.scan();
    }

    /// Sends `signal` once to each process.
    pub(super) fn signal(&mut self, signal: Signal) {
        // The scan comes first, because a process that exits no longer leads to its children.
        let processes = self.scan();
        let signalled_group = self.root.filter(|root| kill_process_group(*root, signal).is_ok());
        for process in processes {
            let is_signalled =
                signalled_group.is_some_and(|group| group.as_raw_nonzero().get() == process.group);
            if !is_signalled && let Some(pid) = Pid::from_raw(process.id.pid) {
                // The process may have exited already.
                let _gone = kill_process(pid, signal);
            }
        }
    }

    /// Kills all processes. It pauses them first, so that none can fork a child that escapes.
    pub(super) fn kill(&mut self) {
        /// Ends the search if a process that this user may not signal keeps forking.
        const MAX_SCANS: usize = 100;
        for _ in 0..MAX_SCANS {
            let known = self.members.len();
            self.signal(Signal::STOP);
            if self.members.len() == known {
                break;
            }
        }
        self.signal(Signal::KILL);
    }

    /// Updates the members, and returns those that are running.
    fn scan(&mut self) -> Vec<ProcessStat> {
        let group = self.root.map(|root| root.as_raw_nonzero().get());
        let (mut found, mut others): (Vec<_>, Vec<_>) =
            ProcessStat::all().into_iter().partition(|process| {
                self.members.contains(&process.id)
                    || Some(process.group) == group
                    || has_variable(process.id.pid, &self.marker)
            });
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|process| process.id.pid) {
            found.extend(others.extract_if(.., |process| process.parent == parent));
            next += 1;
        }
        self.members.extend(found.iter().map(|process| process.id));
        found
    }
}

impl ProcessStat {
    fn all() -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    /// Returns `None` if the process has exited.
    fn read(pid: i32) -> Option<Self> {
        Self::parse(pid, &String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat")).ok()?))
    }

    /// See proc_pid_stat(5). The name of the process may itself contain `)`.
    fn parse(pid: i32, stat: &str) -> Option<Self> {
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let [state, parent, group, ..] = fields[..] else { return None };
        let threads = *fields.get(17)?;
        // The main thread is a zombie as soon as it exits, even if other threads continue.
        if matches!(state, "Z" | "X") && threads == "1" {
            return None;
        }
        let id = ProcessId { pid, start_ticks: fields.get(19)?.parse().ok()? };
        Some(Self { id, parent: parent.parse().ok()?, group: group.parse().ok()? })
    }
}

fn has_variable(pid: i32, name: &str) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let mut entries = environment.split(|byte| *byte == 0);
    entries.any(|entry| entry.split(|byte| *byte == b'=').next() == Some(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_with_parenthesis_in_name_is_parsed_and_zombie_is_omitted() {
        let stat = "7 (a) b) S 5 6 6 0 -1 4194304 90 0 0 0 0 0 0 0 20 0 1 0 1234 5 6";
        let id = ProcessId { pid: 7, start_ticks: 1234 };
        assert_eq!(ProcessStat::parse(7, stat), Some(ProcessStat { id, parent: 5, group: 6 }));
        assert_eq!(ProcessStat::parse(7, &stat.replace(" S ", " Z ")), None);
    }
}
