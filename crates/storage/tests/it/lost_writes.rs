//! Synced writes that have disappeared are never mistaken for a torn tail, nor the reverse.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use storage::{Config, Entry, OpenError, RealFileSystem, SubmitError, Wal, Write};

const GROUP: GroupId = GroupId(1);
const SECTOR: usize = 512;
const LAST: &[u8] = b"last entry";
const MARK: &str = "durable-lsn";

fn config() -> Config {
    Config { segment_bytes: 16 << 10, queue_bytes: 4 << 10, ..Config::default() }
}

fn open(dir: &Path) -> Result<Wal, OpenError> {
    Wal::open(Arc::new(RealFileSystem), dir, config()).map(|(wal, _)| wal)
}

fn open_for_repair(dir: &Path) -> Wal {
    Wal::open_for_repair(Arc::new(RealFileSystem), dir, config()).unwrap().0
}

async fn append(wal: &Wal, payload: &[u8]) {
    let index = wal.group(GROUP).map_or(Index(1), |state| state.last.next());
    let entries = vec![Entry::command(Term(1), index, Bytes::from(payload.repeat(200)))];
    let token = loop {
        match wal.submit(vec![Write::Append { group: GROUP, entries: entries.clone() }]) {
            Err(SubmitError::QueueFull) => std::thread::yield_now(),
            submitted => break submitted.unwrap(),
        }
    };
    wal.wait_durable(token).await.unwrap();
}

/// A closed log.
struct Fixture {
    dir: tempfile::TempDir,
    newest: PathBuf,
    /// The offset of the batch that holds the last entry.
    batch: usize,
    /// The mark before that batch was synced.
    earlier_mark: Vec<u8>,
}

impl Fixture {
    async fn new(earlier_entries: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let wal = open(dir.path()).unwrap();
        for _ in 0..earlier_entries {
            append(&wal, b"some entry").await;
        }
        let earlier_mark = fs::read(dir.path().join(MARK)).unwrap();
        append(&wal, LAST).await;
        drop(wal);
        let files = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
        let newest =
            files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).max();
        let newest = newest.unwrap();
        let at = fs::read(&newest)
            .unwrap()
            .windows(LAST.len())
            .position(|window| window == LAST)
            .unwrap();
        Self { dir, newest, batch: at / SECTOR * SECTOR, earlier_mark }
    }

    fn edit(&self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(&self.newest).unwrap();
        change(&mut bytes);
        fs::write(&self.newest, bytes).unwrap();
    }
}

#[tokio::test]
async fn lost_writes_are_reported_until_cleared() {
    let faults: [fn(&Fixture); 7] = [
        |log| log.edit(|bytes| bytes.truncate(log.batch + 100)),
        |log| log.edit(|bytes| bytes.truncate(log.batch)),
        |log| log.edit(Vec::clear),
        |log| log.edit(|bytes| bytes[log.batch..].fill(0)),
        |log| log.edit(|bytes| bytes[log.batch + SECTOR..].fill(0)),
        |log| fs::remove_file(&log.newest).unwrap(),
        |log| {
            log.edit(|bytes| bytes.truncate(log.batch + 100));
            fs::remove_file(log.dir.path().join(MARK)).unwrap();
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        // The newest segment is the only one, or it is not.
        for earlier_entries in [1, 10] {
            println!("fault {number} after {earlier_entries} entries");
            let log = Fixture::new(earlier_entries).await;
            fault(&log);
            let dir = log.dir.path();
            let before = fs::read(&log.newest).ok();
            let error = open(dir).err().expect("the loss is detected");
            assert!(matches!(&error, OpenError::Corrupt { file, .. } if *file == log.newest));
            assert!(fs::read(&log.newest).ok() == before, "a rejected log is unchanged");

            append(&open_for_repair(dir), b"new").await;
            assert!(open(dir).is_err(), "new writes do not hide the loss");
            let wal = open_for_repair(dir);
            assert!(log.newest.ends_with(wal.lost_writes().unwrap().file));
            wal.clear_lost_writes().unwrap();
            drop(wal);
            append(&open(dir).unwrap(), b"newer").await;
        }
    }
}

#[tokio::test]
async fn power_loss_during_write_is_torn_tail_whatever_remains_of_mark() {
    for kept in [0, 5, usize::MAX] {
        let mut log = Fixture::new(2).await;
        log.edit(|bytes| bytes[log.batch + SECTOR..].fill(0));
        log.earlier_mark.truncate(kept);
        fs::write(log.dir.path().join(MARK), &log.earlier_mark).unwrap();
        assert_eq!(open(log.dir.path()).unwrap().group(GROUP).unwrap().last, Index(2));
    }
}

#[tokio::test]
async fn segment_without_its_unused_space_has_lost_nothing() {
    let log = Fixture::new(2).await;
    log.edit(|bytes| bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1));
    assert_eq!(open(log.dir.path()).unwrap().group(GROUP).unwrap().last, Index(3));
}
