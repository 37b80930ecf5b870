//! Verifies every checksum of the segments and run tables that a log uses.

use std::io;
use std::sync::Arc;

use super::records::Records;
use crate::error::{Fault, OpenError};
use crate::file_system::FileSystem;
use crate::scrub::is_media_error;
use crate::wal::batch::Position;
use crate::wal::cold::read_footer;
use crate::wal::format::HEADERS_LEN;
use crate::wal::index::state::{OpenFile, RunTable};
use crate::wal::recovery::files::OpenedSegment;
use crate::wal::recovery::scan::{BatchRead, read_batch};
use crate::wal::run_table;
use crate::wal::source::FileSource;
use crate::wal::view::LogView;

type Pace<'a> = &'a mut dyn FnMut(u64) -> bool;

enum Verdict {
    Intact,
    DamagedAt(u64),
    Cancelled,
}

/// Adds the damaged segments to the list of `view`.
pub(super) fn scrub(
    view: &LogView,
    file_system: &dyn FileSystem,
    pace: Pace<'_>,
) -> io::Result<()> {
    let numbers: Vec<u64> = view.state().segments.keys().copied().collect();
    for number in numbers {
        let Some(end) = view.state().segments.get(&number).map(|segment| segment.end) else {
            continue;
        };
        // Opened by name, because the log's own handle can still read a deleted file.
        let verdict = match OpenedSegment::new(file_system, &view.path(number), number) {
            Ok(Some(OpenedSegment { bad_copy: Some(at), .. })) => Verdict::DamagedAt(at),
            Ok(Some(opened)) => {
                opened.file.evict();
                let verify = if opened.header.cold { verify_cold } else { verify_hot };
                let verdict = verify(&opened, end, pace)?;
                opened.file.evict();
                verdict
            }
            Err(OpenError::Io { source, .. }) if !is_media_error(&source) => return Err(source),
            Ok(None) | Err(_) => Verdict::DamagedAt(0),
        };
        match verdict {
            Verdict::Intact => (),
            Verdict::DamagedAt(offset) => view.report_damage(number, offset),
            Verdict::Cancelled => return Ok(()),
        }
    }
    scrub_run_tables(view, file_system, pace)
}

fn scrub_run_tables(
    view: &LogView,
    file_system: &dyn FileSystem,
    pace: Pace<'_>,
) -> io::Result<()> {
    let mut tables: Vec<RunTable> = view.state().run_tables_in_use().cloned().collect();
    tables.sort_by_key(|table| table.number);
    tables.dedup_by_key(|table| table.number);
    for table in tables {
        let copies = run_table::file::read(file_system, view.dir(), &table)?;
        // The table may have been merged and deleted in the meantime.
        if let Some(file) = copies.damaged.into_iter().next()
            && view.state().uses_run_table(table.number)
        {
            view.damage.add(table.number, Fault { file, offset: 0 });
        }
        if !pace(2 * table.bytes) {
            break;
        }
    }
    Ok(())
}

fn verify_hot(opened: &OpenedSegment, end: u64, pace: Pace<'_>) -> io::Result<Verdict> {
    let header = opened.header;
    let mut source = FileSource::tolerant(Arc::clone(&opened.file))?;
    let mut position = Position { at: HEADERS_LEN, lsn: header.first_lsn, chain: header.chain };
    while position.at < end {
        let at = position.at;
        if at <= header.data_start() {
            // The checkpoints do not advance the chain.
            position.chain = header.chain;
        }
        match read_batch(&mut source, header.salt, at)? {
            BatchRead::Intact(batch) if batch.follows(position) => position = batch.next(),
            _ => return Ok(Verdict::DamagedAt(at)),
        }
        if !pace(position.at - at) {
            return Ok(Verdict::Cancelled);
        }
    }
    Ok(Verdict::Intact)
}

fn verify_cold(opened: &OpenedSegment, end: u64, pace: Pace<'_>) -> io::Result<Verdict> {
    let open = OpenFile { file: Arc::clone(&opened.file), salt: opened.header.salt };
    let mut records = Records::new(&open, HEADERS_LEN, end)?;
    while records.at < end {
        let expected = records.at;
        match records.next_header()? {
            Some((header, at)) if at == expected && records.payload(&header, at)?.is_some() => (),
            _ => return Ok(Verdict::DamagedAt(expected)),
        }
        if !pace(records.at - expected) {
            return Ok(Verdict::Cancelled);
        }
    }
    let footer = read_footer(&mut FileSource::tolerant(open.file)?, &opened.header)?;
    Ok(footer.map_or(Verdict::DamagedAt(end), |_| Verdict::Intact))
}
