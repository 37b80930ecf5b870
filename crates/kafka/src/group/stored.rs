//! The records in which a coordinator stores its groups, in a log that is compacted by key.
//!
//! | Key | Value | Oldest release that reads it |
//! | --- | --- | --- |
//! | `g/GROUP` | The last stable generation of a classic group | 0.2.0 |
//! | `o/TOPIC/PARTITION/GROUP` | A committed offset, and then its leader epoch if it has one | 0.2.0 |
//! | `c/GROUP` | The epoch of a group of the consumer protocol | 0.3.0 |
//! | `m/LENGTH/MEMBER/GROUP` | A member of such a group; `LENGTH` is that of its ID | 0.3.0 |
//! | `t/PRODUCER/GROUP` | The producer's latest transaction in the group | 0.3.0 |
//! | `p/PRODUCER/TOPIC/PARTITION/GROUP` | A pending offset of that transaction | 0.3.0 |
//!
//! A value is the version byte 1 and a postcard encoding. An empty value deletes the key.

use std::str::FromStr;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::types::{Offset, Partition};

const VERSION: u8 = 1;

/// A key and its value.
pub type StoredRecord = (String, Vec<u8>);
/// A record of a group that the context names.
pub(super) type Record = (Key, Vec<u8>);

/// A stored record was written by a later release, or is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored record of a consumer group has an unknown format")]
#[non_exhaustive]
pub struct UnknownFormat;

/// The thing that a stored key describes, with the name of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeySubject<'a> {
    /// The group itself.
    Group(&'a str),
    /// A committed offset of the group.
    Offset(&'a str),
}

impl<'a> KeySubject<'a> {
    /// Returns `None` for any other key.
    #[must_use]
    pub fn of(key: &'a str) -> Option<Self> {
        match Key::parse(key).ok()? {
            (group, Key::Generation | Key::Epoch) => Some(Self::Group(group)),
            (group, Key::Offset(_)) => Some(Self::Offset(group)),
            _ => None,
        }
    }
}

/// Returns the ID of the producer whose pending offset a stored record commits or drops.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[must_use]
pub fn resolved_producer(key: &str, value: &[u8]) -> Option<i64> {
    match Key::parse(key).ok()? {
        (_, Key::PendingOffset { producer_id, .. }) if value.is_empty() => Some(producer_id),
        _ => None,
    }
}

/// The key of a record within its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Generation,
    Offset(Partition),
    Epoch,
    Member(String),
    Transaction { producer_id: i64 },
    PendingOffset { producer_id: i64, partition: Partition },
}

impl Key {
    /// The group comes last, because its name can contain a slash.
    pub(super) fn encode(&self, group: &str) -> String {
        match self {
            Self::Generation => format!("g/{group}"),
            Self::Offset((topic, number)) => format!("o/{topic}/{number}/{group}"),
            Self::Epoch => format!("c/{group}"),
            Self::Member(id) => format!("m/{}/{id}/{group}", id.len()),
            Self::Transaction { producer_id } => format!("t/{producer_id}/{group}"),
            Self::PendingOffset { producer_id, partition: (topic, number) } => {
                format!("p/{producer_id}/{topic}/{number}/{group}")
            }
        }
    }

    /// Returns the name of the group, and the key within it.
    pub(super) fn parse(text: &str) -> Result<(&str, Self), UnknownFormat> {
        let mut rest = text;
        let key = match take_field(&mut rest)? {
            'g' => Self::Generation,
            'o' => Self::Offset(take_partition(&mut rest)?),
            'c' => Self::Epoch,
            'm' => {
                let len = take_field(&mut rest)?;
                let (id, after_id) = rest.split_at_checked(len).ok_or(UnknownFormat)?;
                rest = after_id.strip_prefix('/').ok_or(UnknownFormat)?;
                Self::Member(id.to_owned())
            }
            't' => Self::Transaction { producer_id: take_field(&mut rest)? },
            'p' => Self::PendingOffset {
                producer_id: take_field(&mut rest)?,
                partition: take_partition(&mut rest)?,
            },
            _ => return Err(UnknownFormat),
        };
        Ok((rest, key))
    }

    /// Returns the record that deletes this key.
    pub(super) const fn tombstone(self) -> Record {
        (self, Vec::new())
    }
}

/// Parses and removes the text up to the next slash.
fn take_field<T: FromStr>(rest: &mut &str) -> Result<T, UnknownFormat> {
    let (field, after_field) = rest.split_once('/').ok_or(UnknownFormat)?;
    *rest = after_field;
    field.parse().map_err(|_| UnknownFormat)
}

fn take_partition(rest: &mut &str) -> Result<Partition, UnknownFormat> {
    let topic = take_field(rest)?;
    let number = take_field(rest)?;
    Ok((topic, number))
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, vec![VERSION]).expect("encoding into a Vec cannot fail")
}

/// Returns `None` for a deletion.
pub(super) fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<Option<T>, UnknownFormat> {
    match value {
        [] => Ok(None),
        [VERSION, rest @ ..] => postcard::from_bytes(rest).map(Some).map_err(|_| UnknownFormat),
        _ => Err(UnknownFormat),
    }
}

/// Release 0.2.0 ignores the bytes of the leader epoch.
pub(super) fn encode_offset(offset: &Offset) -> Vec<u8> {
    if offset.leader_epoch == Offset::NO_LEADER_EPOCH {
        encode(&offset.committed)
    } else {
        encode(offset)
    }
}

/// Returns `None` for a deletion.
pub(super) fn decode_offset(value: &[u8]) -> Result<Option<Offset>, UnknownFormat> {
    match decode(value) {
        Ok(offset) => Ok(offset),
        Err(_) => Ok(decode(value)?.map(Offset::without_leader_epoch)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_with_slashes_in_member_and_group_is_parsed_back() {
        let partition = ("orders".to_owned(), 7);
        let keys = [
            Key::Generation,
            Key::Offset(partition.clone()),
            Key::Epoch,
            Key::Member("/a/é/".to_owned()),
            Key::Transaction { producer_id: 9 },
            Key::PendingOffset { producer_id: 9, partition },
        ];
        for key in keys {
            assert_eq!(Key::parse(&key.encode("/1/g")), Ok(("/1/g", key)));
        }
        for text in ["", "g", "x/g", "m/9/a/g", "m/1/é/g", "o/t/g", "t/x/g"] {
            assert_eq!(Key::parse(text), Err(UnknownFormat), "{text}");
        }
    }
}
