//! Reads the base of an archive stream, and writes its groups into the new data directory.

use std::io::Read;
use std::ops::RangeInclusive;

use archive::{BaseItem, Replay, ReplayError};
use broker_core::backup::continuous::{FORMAT_VERSION, Record};
use broker_core::backup::format::skip_through;
use bytes::Bytes;
use consensus::{GroupId, Index};
use messaging::catalog::{CATALOG, Catalog};

use super::RestoreError;
use super::destination::Destination;

/// The records of a base.
pub(super) struct BaseReader<'a, R> {
    replay: &'a mut Replay<R>,
    /// A record that was read ahead.
    pending: Option<Record>,
}

pub(super) fn decode(data: &[u8]) -> Result<Record, RestoreError> {
    Record::decode(data).ok_or(RestoreError::ArchiveFormat)
}

impl<'a, R: Read> BaseReader<'a, R> {
    /// Also returns the approximate time of the base.
    pub(super) fn open(replay: &'a mut Replay<R>) -> Result<(Self, u64), RestoreError> {
        let mut reader = Self { replay, pending: None };
        match reader.next_record()? {
            Some(Record::Base { version: FORMAT_VERSION, time_ms }) => Ok((reader, time_ms)),
            Some(Record::Base { .. }) => Err(RestoreError::ArchiveFormat),
            _ => Err(ReplayError::Order("the header of the base backup").into()),
        }
    }

    /// Returns `None` at the end of the base.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>, RestoreError> {
        if let Some(record) = self.pending.take() {
            return Ok(Some(record));
        }
        loop {
            match self.replay.next_base()? {
                Some(BaseItem::Data(data)) => return decode(&data).map(Some),
                Some(BaseItem::Part(_)) => {}
                None => return Ok(None),
            }
        }
    }

    /// Returns the catalog and the index of its last entry.
    pub(super) fn read_catalog(&mut self) -> Result<(Catalog, Index), RestoreError> {
        let Some(Record::Group { id: CATALOG, index }) = self.next_record()? else {
            return Err(ReplayError::Order("the catalog").into());
        };
        let mut snapshot = Vec::new();
        while let Some(piece) = self.next_state()? {
            snapshot.extend_from_slice(&piece);
        }
        let mut catalog = Catalog::default();
        catalog.restore(&snapshot).map_err(|_| RestoreError::ArchiveFormat)?;
        Ok((catalog, index))
    }

    /// Imports the rest of the current group, which is `id`. `title` names it in errors.
    pub(super) async fn import_group(
        &mut self,
        destination: &mut Destination<'_>,
        id: GroupId,
        index: Index,
        title: &str,
    ) -> Result<(), RestoreError> {
        destination.begin(id, index, &mut || self.next_state()).await?;
        let mut retained = self.read_retained()?;
        if !destination.keeps(id) {
            // The input may lack the messages of this group.
            retained.clear();
        }
        let mut missing = retained.as_mut_slice();
        loop {
            match self.next_record()? {
                Some(Record::Messages(mut entries)) => {
                    entries.retain(|(index, _)| take_if_next(&mut missing, *index));
                    if !entries.is_empty() {
                        destination.add_entries(id, entries).await?;
                    }
                }
                other => {
                    self.pending = other;
                    break;
                }
            }
        }
        if let Some(range) = missing.first() {
            let gap = format!("the base backup lacks log entry {} of {title}", range.start());
            return Err(ReplayError::Gap(gap).into());
        }
        Ok(destination.end(id).await?)
    }

    fn next_state(&mut self) -> Result<Option<Bytes>, RestoreError> {
        match self.next_record()? {
            Some(Record::State(piece)) => return Ok(Some(piece)),
            other => self.pending = other,
        }
        Ok(None)
    }

    fn read_retained(&mut self) -> Result<Vec<RangeInclusive<Index>>, RestoreError> {
        let mut retained = Vec::new();
        loop {
            match self.next_record()? {
                Some(Record::Retained(ranges)) => retained.extend(ranges),
                other => {
                    self.pending = other;
                    return Ok(retained);
                }
            }
        }
    }
}

/// Removes `index` if it is the first of `missing`.
fn take_if_next(missing: &mut &mut [RangeInclusive<Index>], index: Index) -> bool {
    let is_next = missing.first().is_some_and(|range| *range.start() == index);
    if is_next {
        skip_through(missing, index);
    }
    is_next
}
