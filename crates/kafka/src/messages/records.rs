//! The messages that write and read the records of partitions.

use bytes::Bytes;

use super::{Request, Topics};
use crate::Error;
use crate::wire::{Decoded, Reader, Writer};

/// A request for records. The server opens no fetch sessions, so it names every partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct Fetch {
    /// The longest wait for `min_bytes`.
    pub max_wait_ms: u32,
    pub min_bytes: usize,
    pub max_bytes: usize,
    /// The offset and the maximum bytes of each partition.
    pub partitions: Topics<(i64, usize)>,
}

/// The records of one partition.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Fetched {
    /// The first offset of the partition.
    pub start: i64,
    /// The offset of its next record.
    pub end: i64,
    /// Each element has whole batches.
    pub batches: Vec<Bytes>,
}

pub(super) fn read_produce(reader: &mut Reader<'_>) -> Decoded<Request> {
    let _transactional_id = reader.since(3, Reader::nullable_string)?;
    let (acks, _timeout_ms) = (reader.i16()?, reader.i32()?);
    Ok(Request::Produce { acks, batches: reader.topics(Reader::shared_bytes)? })
}

pub(super) fn write_produce<'a>(
    out: &'a mut Writer,
    results: &Topics<Result<i64, Error>>,
) -> &'a mut Writer {
    out.topics(results, |out, result| {
        // The append time and the first offset of the log are not reported.
        out.code(result).i64(*result.as_ref().unwrap_or(&-1));
        out.since(2, |it| it.i64(-1)).since(5, |it| it.i64(-1));
        out.since(8, |it| it.len(0).message(result))
    })
    .throttle(1)
}

/// Reads a size. A negative one counts as 0.
fn size(reader: &mut Reader<'_>) -> Decoded<usize> {
    Ok(usize::try_from(reader.i32()?).unwrap_or(0))
}

pub(super) fn read_fetch(reader: &mut Reader<'_>) -> Decoded<Request> {
    let (_replica, max_wait_ms) = (reader.i32()?, u32::try_from(reader.i32()?).unwrap_or(0));
    let (min_bytes, max_bytes, _isolation) = (size(reader)?, size(reader)?, reader.i8()?);
    let _session = reader.since(7, Reader::i64)?;
    let partitions = reader.topics(|it| {
        let (_epoch, offset, _start) =
            (it.since(9, Reader::i32)?, it.i64()?, it.since(5, Reader::i64)?);
        Ok((offset, size(it)?))
    })?;
    Ok(Request::Fetch(Fetch { max_wait_ms, min_bytes, max_bytes, partitions }))
}

pub(super) fn write_fetch<'a>(
    out: &'a mut Writer,
    results: &Topics<Result<Fetched, Error>>,
) -> &'a mut Writer {
    let len = |batches: &[Bytes]| batches.iter().map(Bytes::len).sum::<usize>();
    out.throttle(0).since(7, |it| it.i16(0).i32(0));
    out.topics(results, |out, result| {
        let failed = Fetched { start: -1, end: -1, batches: Vec::new() };
        let Fetched { start, end, batches } = result.as_ref().unwrap_or(&failed);
        // Without transactions, the last stable offset is the end, and none is aborted.
        out.code(result).i64(*end).i64(*end).since(5, |it| it.i64(*start)).len(0);
        out.since(11, |it| it.i32(-1)).len(len(batches));
        batches.iter().fold(out, |out, batch| out.shared(batch))
    })
}

pub(super) fn read_list_offsets(reader: &mut Reader<'_>) -> Decoded<Request> {
    let (_replica, _isolation) = (reader.i32()?, reader.since(2, Reader::i8)?);
    let times = reader.topics(|it| it.since(4, Reader::i32).and_then(|_epoch| it.i64()))?;
    Ok(Request::ListOffsets(times))
}

pub(super) fn write_list_offsets<'a>(
    out: &'a mut Writer,
    results: &Topics<Result<(i64, i64), Error>>,
) -> &'a mut Writer {
    out.throttle(2).topics(results, |out, result| {
        let (timestamp, offset) = *result.as_ref().unwrap_or(&(-1, -1));
        out.code(result).i64(timestamp).i64(offset).since(4, |it| it.i32(-1))
    })
}
