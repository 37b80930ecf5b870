//! The files of a run table. Like a checkpoint, a table is stored twice: as `NUMBER.runs` and as
//! `NUMBER.runs-copy`.
//!
//! ```text
//! 0 magic   8 version   12 table number   20 runs by group, without their points
//! ```
//!
//! The checksum of the whole file is in the checkpoint that refers to it.

use std::io;
use std::path::Path;

use consensus::GroupId;

use crate::file_system::{FileSystem, read_tolerant};
use crate::wal::codec::{Decoder, Encoder};
use crate::wal::cold::Contents;
use crate::wal::index::state::RunTable;

const MAGIC: [u8; 8] = *b"QTWALRUN";
const VERSION: u32 = 1;
const EXTENSIONS: [&str; 2] = ["runs", "runs-copy"];

/// Returns the file names of both copies.
pub(crate) fn table_names(number: u64) -> [String; 2] {
    EXTENSIONS.map(|extension| format!("{number:016x}.{extension}"))
}

/// Returns the number of the table that a file is a copy of.
pub(crate) fn parse_table_name(name: &str) -> Option<u64> {
    let (digits, extension) = name.split_once('.')?;
    if digits.len() != 16 || !EXTENSIONS.contains(&extension) {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

fn header(number: u64) -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes(), &number.to_le_bytes()].concat()
}

pub(super) fn encode(number: u64, contents: &Contents) -> Vec<u8> {
    let mut encoder = Encoder::default();
    encoder.list(contents, |encoder, (group, runs)| {
        encoder.number(group.0);
        encoder.list(runs, Encoder::run);
    });
    [header(number), encoder.into_bytes()].concat()
}

fn decode(bytes: &[u8], number: u64) -> Option<Contents> {
    let mut decoder = Decoder::new(bytes.strip_prefix(&header(number)[..])?);
    decoder.list(|decoder| Some((GroupId(decoder.number()?), decoder.list(Decoder::run)?)))
}

/// The result of reading both copies of a table.
pub(crate) struct TableCopies {
    /// The runs, if at least one copy is intact.
    pub(crate) contents: Option<Contents>,
    /// The names of the copies that are missing or corrupt.
    pub(crate) damaged: Vec<String>,
}

/// Reads and verifies both copies of a table.
pub(crate) fn read(
    file_system: &dyn FileSystem,
    dir: &Path,
    table: &RunTable,
) -> io::Result<TableCopies> {
    let mut copies = TableCopies { contents: None, damaged: Vec::new() };
    for name in table_names(table.number) {
        let bytes = read_copy(file_system, &dir.join(&name))?;
        let intact = bytes.filter(|bytes| checksum::crc32c(bytes) == table.crc);
        match intact.and_then(|bytes| decode(&bytes, table.number)) {
            Some(contents) => copies.contents = Some(contents),
            None => copies.damaged.push(name),
        }
    }
    Ok(copies)
}

/// Returns the bytes of a file, or `None` if it is missing.
fn read_copy(file_system: &dyn FileSystem, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match file_system.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
    file.evict();
    read_tolerant(&*file, &mut bytes, 0)?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_both_copies_are_parsed() {
        for name in table_names(0x1f) {
            assert_eq!(parse_table_name(&name), Some(0x1f));
        }
        assert_eq!(parse_table_name("000000000000001f.wal"), None);
        assert_eq!(parse_table_name("1f.runs"), None);
    }
}
