//! The ziplist, which Redis used for small collections before version 7, and the set of integers.

use bytes::Bytes;

use super::malformed;
use super::reader::{NUMBER_OF_32_BITS, Reader};
use crate::error::Result;
use crate::number::decimal;

/// The size of the ziplist, the offset of its last item, and its count.
const HEADER_BYTES: usize = 10;
/// An item starts with the size of its predecessor, which takes 4 more bytes after this one.
const LONG_PREDECESSOR: u8 = 0xfe;
const END: u8 = 0xff;

/// Reads a string that holds a ziplist, and returns its items. Integers become text.
pub(super) fn read(payload: &mut Reader) -> Result<Vec<Bytes>> {
    let mut reader = Reader::new(payload.string()?);
    reader.bytes(HEADER_BYTES)?;
    let mut items = Vec::new();
    loop {
        match reader.byte()? {
            END if reader.is_at_end() => return Ok(items),
            END => return Err(malformed()),
            LONG_PREDECESSOR => drop(reader.bytes(4)?),
            _ => (),
        }
        let item = read_item(&mut reader)?;
        payload.count(&item)?;
        items.push(item);
    }
}

fn read_item(reader: &mut Reader) -> Result<Bytes> {
    match reader.byte()? {
        first @ 0..=NUMBER_OF_32_BITS => {
            let len = reader.rest_of_number(first)?;
            reader.bytes(len as usize)
        }
        0xfe => reader.integer_text(1),
        0xc0 => reader.integer_text(2),
        0xf0 => reader.integer_text(3),
        0xd0 => reader.integer_text(4),
        0xe0 => reader.integer_text(8),
        first @ 0xf1..=0xfd => Ok(decimal((first - 0xf1).into())),
        _ => Err(malformed()),
    }
}

/// Reads a string that holds the size of each integer, their count, and the integers.
pub(super) fn read_integer_set(payload: &mut Reader) -> Result<Vec<Bytes>> {
    let mut reader = Reader::new(payload.string()?);
    let size = u32::from_le_bytes(reader.array()?) as usize;
    let count = u32::from_le_bytes(reader.array()?) as usize;
    if !matches!(size, 2 | 4 | 8) || reader.remaining() != size * count {
        return Err(malformed());
    }
    let mut members = Vec::new();
    while !reader.is_at_end() {
        let member = reader.integer_text(size)?;
        payload.count(&member)?;
        members.push(member);
    }
    Ok(members)
}
