//! Limits the number of open file descriptors of sealed segments.
//!
//! A log of 1 TiB has more than 16,000 segments. Only the most recently opened ones keep their
//! descriptor, and a read opens any other again.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use mutex::Mutex;

use crate::file_system::{File, FileSystem};

/// Maximum number of sealed segments that are open, apart from the hot ones and reads in progress.
const MAX_OPEN_SEGMENTS: usize = 256;

/// The open sealed segments of one log.
pub(crate) struct HandleCache {
    file_system: Arc<dyn FileSystem>,
    /// In the order in which they were opened.
    open: Mutex<VecDeque<Weak<Descriptor>>>,
}

/// The handle of a segment, or `None` while the segment is closed.
type Descriptor = Mutex<Option<Arc<dyn File>>>;

/// A read-only file that is opened on demand.
struct SealedFile {
    cache: Arc<HandleCache>,
    path: PathBuf,
    descriptor: Arc<Descriptor>,
}

impl HandleCache {
    pub(crate) fn new(file_system: Arc<dyn FileSystem>) -> Arc<Self> {
        Arc::new(Self { file_system, open: Mutex::default() })
    }

    /// Takes over the open `file` at `path`, and returns a read-only handle of it.
    pub(crate) fn adopt(self: &Arc<Self>, path: PathBuf, file: Arc<dyn File>) -> Arc<dyn File> {
        let descriptor = Arc::new(Mutex::new(Some(file)));
        self.note_opened(&descriptor);
        Arc::new(SealedFile { cache: Arc::clone(self), path, descriptor })
    }

    /// Counts a descriptor, and closes the oldest one if there are too many.
    fn note_opened(&self, descriptor: &Arc<Descriptor>) {
        let mut open = self.open.lock();
        open.retain(|other| other.strong_count() > 0);
        open.push_back(Arc::downgrade(descriptor));
        if open.len() > MAX_OPEN_SEGMENTS
            && let Some(oldest) = open.pop_front().and_then(|oldest| oldest.upgrade())
        {
            *oldest.lock() = None;
        }
    }
}

impl SealedFile {
    /// Returns the open file, or `None` if it was deleted. A deleted file reads as an empty one, so
    /// that its entries count as corrupt and are repaired.
    fn open(&self) -> io::Result<Option<Arc<dyn File>>> {
        if let Some(file) = &*self.descriptor.lock() {
            return Ok(Some(Arc::clone(file)));
        }
        let file = match self.cache.file_system.open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let was_closed = self.descriptor.lock().replace(Arc::clone(&file)).is_none();
        if was_closed {
            self.cache.note_opened(&self.descriptor);
        }
        Ok(Some(file))
    }
}

impl File for SealedFile {
    fn size(&self) -> io::Result<u64> {
        self.open()?.map_or(Ok(0), |file| file.size())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.open()?.map_or(Ok(0), |file| file.read_at(buffer, position))
    }

    fn read_vec(&self, len: usize, position: u64) -> io::Result<Vec<u8>> {
        self.open()?.map_or(Ok(Vec::new()), |file| file.read_vec(len, position))
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
