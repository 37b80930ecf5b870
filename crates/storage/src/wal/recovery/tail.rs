//! Writes the end of the newest segment again, so that recovery builds only on data that is on disk.
//!
//! After a failed fsync, Linux marks the unwritten pages clean and keeps them in the page cache. The
//! next process reads the batch from there, and its own fsync succeeds without writing it ("Can
//! Applications Recover from fsync Failures?", USENIX ATC 2020). Only a write makes the pages dirty.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::scan::{BatchRead, read_batch};
use crate::file_system::write_again;
use crate::wal::format::{TRAILER_LEN, Trailer};
use crate::wal::segments::ActiveSegment;
use crate::wal::source::FileSource;

/// Writes the batches from `durable_lsn` on again, and returns their range. The caller must sync them.
pub(super) fn rewrite(active: &ActiveSegment, durable_lsn: u64) -> io::Result<Range<u64>> {
    let batches = first_unconfirmed(active, durable_lsn)?..active.position.at;
    write_again(&*active.open.file, batches.clone(), |file, bytes, at| file.write_at(bytes, at))?;
    Ok(batches)
}

/// Follows the trailers backwards to the offset of the first batch that `durable_lsn` does not cover.
fn first_unconfirmed(active: &ActiveSegment, durable_lsn: u64) -> io::Result<u64> {
    let mut at = active.position.at;
    while at > active.start {
        let bytes = active.open.file.read_vec(TRAILER_LEN, at - TRAILER_LEN as u64)?;
        match Trailer::decode(&bytes, active.open.salt) {
            Some(trailer) if trailer.lsn < durable_lsn => return Ok(at),
            Some(trailer) if trailer.bytes > 0 => at = at.saturating_sub(trailer.bytes.into()),
            _ => break,
        }
    }
    Ok(active.start)
}

/// Fails unless the rewritten `batches` are intact. The kernel may have dropped an unwritten page
/// between the scan and the rewrite, which then has copied the disk's old content.
pub(super) fn verify(active: &ActiveSegment, batches: Range<u64>) -> io::Result<()> {
    let mut source = FileSource::new(Arc::clone(&active.open.file))?;
    let mut at = batches.start;
    while at < batches.end {
        let BatchRead::Intact(batch) = read_batch(&mut source, active.open.salt, at)? else {
            let reason = format!("the batch at offset {at} never reached the disk; start again");
            return Err(io::Error::other(reason));
        };
        at = batch.next().at;
    }
    Ok(())
}
