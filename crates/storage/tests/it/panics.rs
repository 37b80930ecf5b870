//! A panic in one of the log's threads fails the log, so that no caller waits forever.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use storage::{Config, Entry, File, FileSystem, Lock, RealFileSystem, SubmitError, Wal, Write};

/// A file system that panics on every write once it is armed.
#[derive(Clone, Default)]
struct PanickingFs {
    is_armed: Arc<AtomicBool>,
}

struct PanickingFile {
    file: Arc<dyn File>,
    file_system: PanickingFs,
}

impl FileSystem for PanickingFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFileSystem.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFileSystem.list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(PanickingFile {
            file: RealFileSystem.create(path)?,
            file_system: self.clone(),
        }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(PanickingFile { file: RealFileSystem.open(path)?, file_system: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFileSystem.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFileSystem.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealFileSystem.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Lock>>> {
        RealFileSystem.lock(path)
    }

    fn nonce(&self) -> u64 {
        RealFileSystem.nonce()
    }
}

impl File for PanickingFile {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_at(buffer, position)
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        assert!(!self.file_system.is_armed.load(Ordering::Relaxed), "injected panic");
        self.file.write_at(bytes, position)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }
}

#[tokio::test]
async fn writer_panic_fails_log() {
    let dir = tempfile::tempdir().unwrap();
    let file_system = PanickingFs::default();
    let (wal, _) = Wal::open(Arc::new(file_system.clone()), dir.path(), Config::default()).unwrap();
    file_system.is_armed.store(true, Ordering::Relaxed);
    let append = || {
        let entry = Entry::command(Term(1), Index(1), Bytes::from_static(b"x"));
        vec![Write::Append { group: GroupId(1), entries: vec![entry] }]
    };
    wal.submit(append()).unwrap();
    let mut durable = wal.durable();
    let failed = durable.wait_for(|durable| durable.failed.is_some());
    let timeout = std::time::Duration::from_secs(30);
    tokio::time::timeout(timeout, failed)
        .await
        .expect("the failure is reported")
        .expect("the log is open");
    assert_eq!(wal.submit(append()), Err(SubmitError::Failed));
}
