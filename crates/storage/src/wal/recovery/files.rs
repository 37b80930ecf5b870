//! Lists, cleans up and opens the files of a log directory.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::error::OpenError;
use crate::file_system::{File, FileSystem};
use crate::wal::format::{
    BadHeader, HEADERS_LEN, SegmentHeader, SegmentName, VERSION, cold_file_name, hot_file_name,
    parse_name,
};
use crate::wal::index_file::index_name;
use crate::wal::newest_marker::parse_marker;
use crate::wal::run_table::file::parse_table_name;
use crate::wal::segments::Spare;

/// The log's files in a directory. Files with other names are ignored.
#[derive(Debug, Default)]
pub(crate) struct Files {
    pub(crate) hot: Vec<u64>,
    pub(crate) cold: Vec<u64>,
    /// The segment that the marker file names as the newest.
    pub(crate) marked: Option<u64>,
    /// The run tables of which at least one copy exists.
    pub(crate) run_tables: BTreeSet<u64>,
    indexes: Vec<u64>,
    spares: Vec<String>,
    unfinished: Vec<String>,
    /// A number above that of every file.
    pub(crate) next_number: u64,
}

impl Files {
    pub(crate) fn list(file_system: &dyn FileSystem, dir: &Path) -> Result<Self, OpenError> {
        let mut files = Self { next_number: 1, ..Self::default() };
        for name in file_system.list(dir).map_err(io_error("list", dir))? {
            let number = name.get(..16).and_then(|digits| u64::from_str_radix(digits, 16).ok());
            match (parse_name(&name), number) {
                (Some(segment), _) if segment.cold => files.cold.push(segment.number),
                (Some(segment), _) => files.hot.push(segment.number),
                (None, Some(number)) if name == index_name(number) => files.indexes.push(number),
                (None, Some(_)) if name.ends_with(".spare") => files.spares.push(name),
                (None, Some(_)) if name.ends_with(".new") => files.unfinished.push(name),
                _ if parse_table_name(&name).is_some() => {
                    if let Some(number) = number {
                        files.run_tables.insert(number);
                    }
                }
                _ if parse_marker(&name).is_some() => files.marked = files.marked.max(number),
                _ => continue,
            }
            files.next_number = files.next_number.max(number.unwrap_or(0).saturating_add(1));
        }
        files.hot.sort_unstable();
        files.cold.sort_unstable();
        files.spares.sort_unstable();
        Ok(files)
    }

    /// Removes unfinished and unreferenced files, and opens the spares that are large enough.
    pub(crate) fn clean_up(
        &self,
        file_system: &dyn FileSystem,
        dir: &Path,
        spare_size: u64,
        is_referenced: impl Fn(SegmentName) -> bool,
        is_indexed: impl Fn(u64) -> bool,
    ) -> Result<Vec<Spare>, OpenError> {
        let mut remove = self.unfinished.clone();
        for &number in &self.indexes {
            if !is_indexed(number) {
                remove.push(index_name(number));
            }
        }
        for &number in &self.hot {
            if !is_referenced(SegmentName { number, cold: false }) {
                remove.push(hot_file_name(number));
            }
        }
        for &number in &self.cold {
            if !is_referenced(SegmentName { number, cold: true }) {
                remove.push(cold_file_name(number));
            }
        }
        let mut spares = Vec::new();
        for name in &self.spares {
            let path = dir.join(name);
            let file = match file_system.open(&path) {
                Ok(file) => file,
                // The spare became a segment after it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(io_error("open", &path)(error)),
            };
            let size = file.size().map_err(io_error("read", &path))?;
            if size >= spare_size && spares.len() < 2 {
                spares.push(Spare { name: name.clone(), file, size, zeroed: false });
            } else {
                remove.push(name.clone());
            }
        }
        for name in &remove {
            let path = dir.join(name);
            file_system.remove(&path).map_err(io_error("remove", &path))?;
        }
        if !remove.is_empty() {
            file_system.sync_dir(dir).map_err(io_error("sync", dir))?;
        }
        Ok(spares)
    }
}

/// A segment file with an intact header.
pub(crate) struct OpenedSegment {
    pub(crate) file: Arc<dyn File>,
    pub(crate) header: SegmentHeader,
    /// The offset of corruption in the header sectors, of which one copy is still intact.
    pub(crate) bad_copy: Option<u64>,
}

impl OpenedSegment {
    /// Opens a segment. Returns `None` if it is missing, or its header is corrupt or has another
    /// number.
    pub(crate) fn new(
        file_system: &dyn FileSystem,
        path: &Path,
        number: u64,
    ) -> Result<Option<Self>, OpenError> {
        let file = match file_system.open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error("open", path)(error)),
        };
        let mut bytes = [0; HEADERS_LEN as usize];
        let read = file.read_at(&mut bytes, 0).map_err(io_error("read", path))?;
        match SegmentHeader::decode(&bytes[..read]) {
            Ok(header) if header.number == number => {
                let mut pairs = header.encode().into_iter().zip(bytes);
                let bad_copy = pairs.position(|(written, read)| written != read);
                Ok(Some(Self { file, header, bad_copy: bad_copy.map(|at| at as u64) }))
            }
            Ok(_) | Err(BadHeader::Corrupt) => Ok(None),
            Err(BadHeader::Version(found)) => {
                Err(OpenError::Version { file: path.to_owned(), found, supported: VERSION })
            }
        }
    }
}

pub(crate) fn io_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Io { action, path: path.clone(), source }
}
