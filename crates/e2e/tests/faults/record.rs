//! The history of a run: the invocation and completion of every client operation.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mutex::{Mutex, MutexGuard};
use sim::elections::Observed;
use sim::fencing::Grant;
use sim::history::{Call, History, Outcome};
use sim::leases::LeaseHistory;
use sim::linearizability::{kv, lock};
use sim::serializable::Read;
use sim::watch::{Event, Watched};
use tokio::time::Instant;

/// Records the operations of all clients of a run.
pub(crate) struct Recorder {
    pub(crate) name: String,
    started: Instant,
    record: Mutex<Record>,
}

/// The input of the checker.
#[derive(Clone, Default)]
pub(crate) struct Record {
    /// Registers and transactions.
    pub(crate) kv: History<kv::Op, kv::Ret>,
    /// The key, value and revision of each acknowledged write.
    pub(crate) acknowledged: Vec<Event>,
    pub(crate) locks: History<lock::Op, lock::Ret>,
    /// Reads that a member served from its local state.
    pub(crate) serializable: Vec<Read>,
    /// The grants of each lock and election.
    pub(crate) grants: BTreeMap<String, Vec<Grant>>,
    pub(crate) observed: Vec<Observed>,
    /// The lifetimes of leases that are no longer renewed.
    pub(crate) tenancies: Vec<LeaseHistory>,
    /// Anomalies that a client detected itself.
    pub(crate) contradictions: Vec<String>,
    pub(crate) watched: Vec<Watched>,
    /// The store has several groups, whose revisions are not comparable.
    pub(crate) is_split: bool,
    /// The store's final history, as read from each member.
    pub(crate) histories: Vec<Vec<Event>>,
    /// The members' log files.
    pub(crate) logs: Vec<PathBuf>,
}

/// The completion of a register operation.
pub(crate) struct Completion {
    pub(crate) outcome: Outcome<kv::Ret>,
    /// The store revision that the operation created or read.
    pub(crate) revision: Option<u64>,
    /// The changes of an acknowledged write.
    pub(crate) written: Vec<Event>,
}

impl Completion {
    /// A successful operation that wrote nothing.
    pub(crate) fn saw(ret: kv::Ret, revision: Option<u64>) -> Self {
        Self { outcome: Outcome::Done(ret), revision, written: Vec::new() }
    }

    /// A successful write.
    pub(crate) fn wrote(ret: kv::Ret, written: Vec<Event>) -> Self {
        let revision = written.first().map(|event| event.revision);
        Self { outcome: Outcome::Done(ret), revision, written }
    }

    /// A failed or indeterminate operation.
    pub(crate) fn without(outcome: Outcome<kv::Ret>) -> Self {
        Self { outcome, revision: None, written: Vec::new() }
    }
}

impl Recorder {
    pub(crate) fn new(name: String) -> Self {
        Self { name, started: Instant::now(), record: Mutex::default() }
    }

    /// Returns the microseconds since the start of the run, on the clock that all clients share.
    pub(crate) fn now(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }

    pub(crate) fn call(&self, process: u64, op: kv::Op) -> Call {
        let now = self.now();
        self.record().kv.call(process, now, op)
    }

    pub(crate) fn end(&self, call: Call, ended: Completion) {
        let now = self.now();
        let mut record = self.record();
        record.kv.end(call, now, ended.outcome);
        if let Some(revision) = ended.revision {
            record.kv.set_revision(call, revision);
        }
        record.acknowledged.extend(ended.written);
    }

    pub(crate) fn call_lock(&self, process: u64, op: lock::Op) -> Call {
        let now = self.now();
        self.record().locks.call(process, now, op)
    }

    pub(crate) fn end_lock(&self, call: Call, outcome: Outcome<lock::Ret>) {
        let now = self.now();
        self.record().locks.end(call, now, outcome);
    }
}
