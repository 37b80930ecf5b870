//! Runs the writer and the housekeeping jobs on two threads.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::mpsc::Receiver;

use super::housekeeping::Job;
use super::writer::{PanicGuard, Shared, Writer};

/// The threads of one log. Dropping this flushes the queue and closes the log.
pub(super) struct Threads {
    shared: Arc<Shared>,
    handles: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(super) fn start(
        shared: &Arc<Shared>,
        writer: Writer,
        mut jobs: Receiver<Job>,
        dir: &Path,
    ) -> io::Result<Self> {
        let guard = PanicGuard::new(shared, dir);
        let write = move || {
            let _guard = guard;
            writer.run();
        };
        let handles = vec![runtime::spawn_thread("wal_writer", write)?];
        let mut threads = Self { shared: Arc::clone(shared), handles };

        let guard = PanicGuard::new(shared, dir);
        let shared = Arc::clone(shared);
        let housekeep = move || {
            let _guard = guard;
            // The writer closes the queue when it exits.
            while let Some(job) = jobs.blocking_recv() {
                shared.run_job(job);
            }
        };
        threads.handles.push(runtime::spawn_thread("wal_housekeeper", housekeep)?);
        Ok(threads)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.shared.stop();
        for thread in self.handles.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a write-ahead log thread panicked");
            }
        }
    }
}
