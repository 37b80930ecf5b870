//! The files that a failed run leaves for its analysis.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::record::Recorder;

impl Recorder {
    /// Returns the directory for the evidence of a failed run.
    pub(crate) fn directory(&self) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR")).join("faults").join(&self.name)
    }

    fn write(&self, to: &Path) -> io::Result<()> {
        fs::create_dir_all(to)?;
        let record = self.record();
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
