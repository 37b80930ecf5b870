//! A minimal state machine that records every command, to expose reordering, duplication and loss.

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::Index;
use mutex::{Condvar, Mutex};
use raft_node::{Encode, Entry, RestoreError, StateMachine};
use simulator::Machine;
use tokio_util::sync::CancellationToken;

/// A command that makes `apply` panic.
pub(crate) const FAULT: &str = "fault";
/// A command that makes the next snapshot panic.
pub(crate) const LATE_FAULT: &str = "late fault";

#[derive(Default)]
pub(crate) struct Journal {
    pub(crate) lines: Vec<String>,
    /// The number of lines that came from a snapshot.
    pub(crate) restored: usize,
    /// Makes `restore` fail.
    pub(crate) rejects_snapshot: bool,
    /// The index of the first command.
    pub(crate) first: Option<Index>,
    /// Blocks snapshot encoding.
    pub(crate) gate: Option<Arc<Gate>>,
    /// Replaces `gate` in the simulator, whose only thread must not block.
    pub(crate) stall: Option<SnapshotStall>,
}

/// Delays the writing of snapshots on a simulated machine until it is released.
#[derive(Clone)]
pub(crate) struct SnapshotStall {
    machine: Machine,
    started: CancellationToken,
    released: CancellationToken,
}

impl SnapshotStall {
    pub(crate) fn on(machine: &Machine) -> Self {
        let started = CancellationToken::new();
        Self { machine: machine.clone(), started, released: CancellationToken::new() }
    }

    pub(crate) fn has_started(&self) -> bool {
        self.started.is_cancelled()
    }

    pub(crate) fn release(&self) {
        self.released.cancel();
    }

    /// The apply task starts the write directly after it has taken the snapshot.
    fn start(&self) {
        self.machine.stall_next_disk_operation(self.released.clone().cancelled_owned());
        self.started.cancel();
    }
}

/// Blocks threads until it is opened.
#[derive(Default)]
pub(crate) struct Gate {
    state: Mutex<GateState>,
    opened: Condvar,
}

#[derive(Default)]
struct GateState {
    is_open: bool,
    is_waited_for: bool,
}

impl Gate {
    pub(crate) fn closed() -> Arc<Self> {
        Arc::default()
    }

    pub(crate) fn open(&self) {
        self.state.lock().is_open = true;
        self.opened.notify_all();
    }

    pub(crate) fn is_waited_for(&self) -> bool {
        self.state.lock().is_waited_for
    }

    pub(crate) fn pass(&self) {
        let mut state = self.state.lock();
        state.is_waited_for = true;
        let is_closed = |state: &mut GateState| !state.is_open;
        drop(self.opened.wait_while(state, is_closed));
    }
}

impl StateMachine for Journal {
    /// The number of lines, including this one.
    type Reply = u64;

    fn apply(&mut self, entry: &Entry) -> u64 {
        assert_ne!(entry.payload, FAULT, "injected panic");
        self.first.get_or_insert(entry.index);
        self.lines.push(String::from_utf8_lossy(&entry.payload).into_owned());
        self.lines.len() as u64
    }

    fn snapshot(&self) -> Encode {
        if let Some(stall) = &self.stall {
            stall.start();
        }
        let first = self.first.unwrap_or_default();
        let lines = self.lines.clone();
        let gate = self.gate.clone();
        Box::new(move |file| {
            if let Some(gate) = gate {
                gate.pass();
            }
            assert!(lines.iter().all(|line| line != LATE_FAULT), "injected panic");
            write!(file, "{first}\n{}", lines.join("\n"))
        })
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        if self.rejects_snapshot {
            return Err(RestoreError { reason: "injected failure".into() });
        }
        let text = String::from_utf8_lossy(snapshot);
        let (first, lines) = text.split_once('\n').expect("a snapshot of a journal");
        self.first = first.parse().ok().map(Index);
        self.lines = lines.lines().map(String::from).collect();
        self.restored = self.lines.len();
        Ok(())
    }

    /// Retains the first command, like a message that is never acknowledged.
    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.first.iter().map(|first| *first..=*first).collect()
    }
}
