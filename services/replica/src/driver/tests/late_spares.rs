//! A write that arrives before the WAL has prepared its spare segments.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use mutex::Mutex;
use storage::{File, FileSystem, Lock, RealFileSystem, Wal};

use super::{ACKED, Node, open_driver, outcome};
use crate::log::Log;

const SEGMENT_BYTES: usize = 64 << 10;
const VALUE_BYTES: usize = 4 << 10;

/// Completes no spare segment until the channel closes.
struct LateSpares(Mutex<Receiver<()>>);

impl FileSystem for LateSpares {
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if to.extension().is_some_and(|extension| extension == "spare") {
            _ = self.0.lock().recv();
        }
        RealFileSystem.rename(from, to)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFileSystem.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFileSystem.list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        RealFileSystem.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        RealFileSystem.open(path)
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

async fn start_with(file_system: LateSpares) -> Node {
    let dir = tempfile::tempdir().unwrap();
    let (mut driver, handle) = open_driver(&dir);
    let config = storage::Config {
        segment_bytes: SEGMENT_BYTES as u64,
        queue_bytes: SEGMENT_BYTES / 4,
        ..storage::Config::default()
    };
    let (wal, _) = Wal::open(Arc::new(file_system), &dir.path().join("small"), config).unwrap();
    driver.log = Log::new(wal, &driver.config.replication.group);
    Node::start_driver(driver, handle, dir).await
}

#[tokio::test]
async fn write_waits_for_spare_segments() {
    let (release, released) = channel();
    let mut node = start_with(LateSpares(Mutex::new(released))).await;
    // The WAL waits for its thread when it is dropped, so a failed assertion must drop this first.
    let release = release;

    let mut waiting = None;
    for number in 0..SEGMENT_BYTES / VALUE_BYTES {
        let mut write = node.put(&number.to_string(), VALUE_BYTES).await;
        node.sync().await;
        let result = outcome(&mut write);
        if result != ACKED {
            assert_eq!(result, None);
            waiting = Some((number.to_string(), write));
            break;
        }
    }
    let (name, mut write) = waiting.expect("the segment is full");
    assert!(!node.shows(&name));
    assert!(node.confirms_leadership().await);

    drop(release);
    let acknowledged = async {
        while !node.shows(&name) {
            tokio::time::sleep(crate::driver::APPLY_INTERVAL).await;
            node.sync().await;
        }
    };
    tokio::time::timeout(testkit::TIMEOUT, acknowledged).await.unwrap();
    assert_eq!(outcome(&mut write), ACKED);
}
