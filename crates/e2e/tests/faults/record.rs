//! The history of a run: the invocation and completion of every client operation.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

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
    name: String,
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
        self.record.lock().expect("mutex is not poisoned")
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

    /// Returns the directory for the evidence of a failed run.
    pub(crate) fn directory(&self) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR")).join("faults").join(&self.name)
    }

    fn write(&self, to: &Path) -> io::Result<()> {
        fs::create_dir_all(to)?;
        let record = self.record.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        record.kv.write(File::create(to.join("kv.ndjson"))?)?;
        record.locks.write(File::create(to.join("locks.ndjson"))?)?;
        lines(&to.join("acknowledged.ndjson"), &record.acknowledged)?;
        lines(&to.join("serializable.ndjson"), &record.serializable)?;
        lines(&to.join("observed.ndjson"), &record.observed)?;
        lines(&to.join("leases.ndjson"), &record.tenancies)?;
        lines(&to.join("watched.ndjson"), &record.watched)?;
        lines(&to.join("grants.ndjson"), record.grants.iter())?;
        for (member, history) in record.histories.iter().enumerate() {
            lines(&to.join(format!("told-by-{}.ndjson", member + 1)), history)?;
        }
        for (member, log) in record.logs.iter().enumerate() {
            fs::copy(log, to.join(format!("member-{}.log", member + 1)))?;
        }
        Ok(())
    }
}

/// Saves the history and the members' logs if it is dropped during a panic.
pub(crate) struct Evidence(pub(crate) Arc<Recorder>);

impl Drop for Evidence {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let name = &self.0.name;
            let path = self.0.directory();
            match self.0.write(&path) {
                Ok(()) => println!("the history of {name} is in {}", path.display()),
                Err(error) => println!("the history of {name} is lost: {error}"),
            }
        }
    }
}

/// Writes `items` as NDJSON.
pub(crate) fn lines<T: serde::Serialize>(
    path: &Path,
    items: impl IntoIterator<Item = T>,
) -> io::Result<()> {
    let mut file = io::BufWriter::new(File::create(path)?);
    for item in items {
        serde_json::to_writer(&mut file, &item)?;
        file.write_all(b"\n")?;
    }
    file.flush()
}
