//! The records in which a coordinator stores its groups, in a log that is compacted by key.
//!
//! | Key | Value |
//! | --- | --- |
//! | `g/GROUP` | The last stable generation |
//! | `o/TOPIC/PARTITION/GROUP` | A committed offset |
//!
//! A value is the version byte 1 and a postcard encoding. An empty value deletes the key.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::types::Partition;

const VERSION: u8 = 1;

/// A key and its value.
pub type StoredRecord = (String, Vec<u8>);

/// A stored record was written by a later release, or is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored record of a consumer group has an unknown format")]
#[non_exhaustive]
pub struct UnknownFormat;

pub(super) fn key(group: &str, partition: Option<&Partition>) -> String {
    match partition {
        Some((topic, number)) => format!("o/{topic}/{number}/{group}"),
        None => format!("g/{group}"),
    }
}

/// Returns the group, and the partition if the key is that of an offset.
pub(super) fn parse_key(key: &str) -> Result<(&str, Option<Partition>), UnknownFormat> {
    if let Some(group) = key.strip_prefix("g/") {
        return Ok((group, None));
    }
    // The group comes last, because only its name can contain a slash.
    let rest = key.strip_prefix("o/").ok_or(UnknownFormat)?;
    let (topic, rest) = rest.split_once('/').ok_or(UnknownFormat)?;
    let (number, group) = rest.split_once('/').ok_or(UnknownFormat)?;
    let number = number.parse().map_err(|_| UnknownFormat)?;
    Ok((group, Some((topic.to_owned(), number))))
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
