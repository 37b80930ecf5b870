//! The payload of `DUMP` and `RESTORE`: one value in the format of Redis's RDB files, followed by the
//! format version and a checksum.
//!
//! The encoder uses the plain forms, which Redis 7.2 and later restore. The decoder also reads the
//! compact forms that Redis has written since 2.6. The codec is ours because the crates for this format
//! read whole files, and allocate the lengths that their input announces.
//!
//! **Invariant:** decoding trusts no length, and a value takes at most the memory of a reply.

mod listpack;
mod lzf;
mod reader;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
mod ziplist;

use bytes::{BufMut as _, Bytes};
use crc::{CRC_64_REDIS, Crc};

use self::reader::Reader;
use self::stream::StreamValue;
use crate::collections::compact::paired;
use crate::collections::{CollectedBytes, Entry, Pair};
use crate::error::{Error, Result};
use crate::number::parse_float;

/// The format version of Redis 7.2.
const VERSION: u16 = 11;
/// The newest version whose types below are known to have the same form.
const MAX_VERSION: u16 = 14;
static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const SORTED_SET_WITH_TEXT: u8 = 3;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const LIST_ZIPLIST: u8 = 10;
const SET_OF_INTEGERS: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const STREAM_1: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_OF_LISTPACKS: u8 = 18;
const STREAM_2: u8 = 19;
const SET_LISTPACK: u8 = 20;
const STREAM_3: u8 = 21;

/// The kinds of nodes in [`LIST_OF_LISTPACKS`].
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// The value of a key. A collection other than a stream is never empty, and repeats no member.
pub(crate) enum Value {
    String(Bytes),
    List(Vec<Bytes>),
    Set(Vec<Bytes>),
    Hash(Vec<Pair>),
    SortedSet(Vec<Entry>),
    Stream(StreamValue),
}

fn malformed() -> Error {
    Error::generic("Bad data format")
}

impl Value {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::String(text) => {
                out.push(STRING);
                write_string(text, &mut out);
            }
            Self::List(elements) => write_strings(LIST, elements, &mut out),
            Self::Set(members) => write_strings(SET, members, &mut out),
            Self::Hash(pairs) => {
                out.push(HASH);
                write_number(pairs.len() as u64, &mut out);
                for pair in pairs {
                    write_string(&pair.field, &mut out);
                    write_string(&pair.value, &mut out);
                }
            }
            Self::SortedSet(entries) => {
                out.push(SORTED_SET);
                write_number(entries.len() as u64, &mut out);
                for entry in entries {
                    write_string(&entry.member, &mut out);
                    out.put_f64_le(entry.score);
                }
            }
            Self::Stream(stream) => {
                out.push(STREAM_3);
                stream.encode(&mut out);
            }
        }
        seal(out)
    }

    pub(crate) fn decode(payload: &Bytes, collected: CollectedBytes) -> Result<Self> {
        let body = verified_body(payload)
            .ok_or_else(|| Error::generic("DUMP payload version or checksum are wrong"))?;
        let mut reader = Reader::with_limit(body, collected);
        let value = Self::read(&mut reader)?;
        if reader.is_at_end() && value.is_valid() { Ok(value) } else { Err(malformed()) }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(match reader.byte()? {
            STRING => Self::String(reader.element()?),
            LIST => Self::List(reader.repeat(Reader::element)?),
            LIST_ZIPLIST => Self::List(ziplist::read(reader)?),
            LIST_OF_ZIPLISTS => Self::List(reader.repeat(ziplist::read)?.concat()),
            LIST_OF_LISTPACKS => Self::List(reader.repeat(read_list_node)?.concat()),
            SET => Self::Set(reader.repeat(Reader::element)?),
            SET_OF_INTEGERS => Self::Set(ziplist::read_integer_set(reader)?),
            SET_LISTPACK => Self::Set(listpack::read(reader)?),
            HASH => Self::Hash(reader.repeat(read_pair)?),
            HASH_ZIPLIST => Self::hash(ziplist::read(reader)?)?,
            HASH_LISTPACK => Self::hash(listpack::read(reader)?)?,
            SORTED_SET => Self::SortedSet(reader.repeat(read_entry)?),
            SORTED_SET_WITH_TEXT => Self::SortedSet(reader.repeat(read_entry_with_text)?),
            SORTED_SET_ZIPLIST => Self::sorted_set(ziplist::read(reader)?)?,
            SORTED_SET_LISTPACK => Self::sorted_set(listpack::read(reader)?)?,
            STREAM_1 => Self::Stream(StreamValue::read(reader, stream::Format::First)?),
            STREAM_2 => Self::Stream(StreamValue::read(reader, stream::Format::WithCounters)?),
            STREAM_3 => Self::Stream(StreamValue::read(reader, stream::Format::WithActiveTimes)?),
            other => {
                return Err(Error::generic(format_args!(
                    "Bad data format: values of the RDB type {other} are not supported; use the \
                     command `quartet replica import-redis`"
                )));
            }
        })
    }

    fn hash(items: Vec<Bytes>) -> Result<Self> {
        let pairs = paired(items).ok_or_else(malformed)?;
        Ok(Self::Hash(pairs.map(|(field, value)| Pair { field, value }).collect()))
    }

    fn sorted_set(items: Vec<Bytes>) -> Result<Self> {
        let mut entries = Vec::new();
        for (member, score) in paired(items).ok_or_else(malformed)? {
            entries.push(Entry { member, score: parse_float(&score).ok_or_else(malformed)? });
        }
        Ok(Self::SortedSet(entries))
    }

    fn is_valid(&self) -> bool {
        match self {
            Self::String(_) => true,
            Self::List(elements) => !elements.is_empty(),
            Self::Set(members) => !members.is_empty() && are_distinct(members),
            Self::Hash(pairs) => {
                !pairs.is_empty() && are_distinct(pairs.iter().map(|pair| &pair.field))
            }
            Self::SortedSet(entries) => {
                let has_nan = entries.iter().any(|entry| entry.score.is_nan());
                let members = entries.iter().map(|entry| &entry.member);
                !entries.is_empty() && !has_nan && are_distinct(members)
            }
            Self::Stream(stream) => stream.is_valid(),
        }
    }
}

fn are_distinct<T: Ord>(items: impl IntoIterator<Item = T>) -> bool {
    let mut sorted = Vec::from_iter(items);
    sorted.sort_unstable();
    sorted.windows(2).all(|neighbors| neighbors[0] != neighbors[1])
}

/// Appends the version and the checksum.
fn seal(mut body: Vec<u8>) -> Bytes {
    body.put_u16_le(VERSION);
    body.put_u64_le(CHECKSUM.checksum(&body));
    body.into()
}

/// Returns the value of a payload whose version and checksum are right.
fn verified_body(payload: &Bytes) -> Option<Bytes> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let (body, version) = checked.split_last_chunk()?;
    let is_known = u16::from_le_bytes(*version) <= MAX_VERSION;
    let is_intact = CHECKSUM.checksum(checked) == u64::from_le_bytes(*checksum);
    (is_known && is_intact).then(|| payload.slice_ref(body))
}

fn read_list_node(reader: &mut Reader) -> Result<Vec<Bytes>> {
    match reader.number()? {
        PLAIN_NODE => Ok(vec![reader.element()?]),
        PACKED_NODE => listpack::read(reader),
        _ => Err(malformed()),
    }
}

fn read_pair(reader: &mut Reader) -> Result<Pair> {
    let field = reader.element()?;
    Ok(Pair { field, value: reader.element()? })
}

fn read_entry(reader: &mut Reader) -> Result<Entry> {
    let member = reader.element()?;
    Ok(Entry { member, score: f64::from_le_bytes(reader.array()?) })
}

fn read_entry_with_text(reader: &mut Reader) -> Result<Entry> {
    let member = reader.element()?;
    // The three highest lengths stand for the scores that have no digits.
    let score = match reader.byte()? {
        253 => f64::NAN,
        254 => f64::INFINITY,
        255 => f64::NEG_INFINITY,
        len => parse_float(&reader.bytes(len.into())?).ok_or_else(malformed)?,
    };
    Ok(Entry { member, score })
}

/// Writes a length or another number in the shortest of its four forms. See [`Reader::number`].
fn write_number(number: u64, out: &mut Vec<u8>) {
    match number {
        0..0x40 => out.put_u8(number as u8),
        0x40..0x4000 => out.put_u16(0x4000 | number as u16),
        0x4000..=0xffff_ffff => {
            out.put_u8(reader::NUMBER_OF_32_BITS);
            out.put_u32(number as u32);
        }
        _ => {
            out.put_u8(reader::NUMBER_OF_64_BITS);
            out.put_u64(number);
        }
    }
}

fn write_string(text: &[u8], out: &mut Vec<u8>) {
    write_number(text.len() as u64, out);
    out.extend_from_slice(text);
}

fn write_strings(value_type: u8, items: &[Bytes], out: &mut Vec<u8>) {
    out.push(value_type);
    write_number(items.len() as u64, out);
    for item in items {
        write_string(item, out);
    }
}
