//! Decodes the large payloads in a peer's reply into [shared](chassis::payload) memory.

use bytes::Bytes;
use chassis::payload::share;
use messaging::frame::Record;
use serde::{Deserialize as _, Deserializer};

pub(crate) fn record<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
    let Record { envelope, body } = Record::deserialize(deserializer)?;
    Ok(Record { envelope, body: share(body) })
}

pub(crate) fn payloads<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Bytes>, D::Error> {
    Ok(Vec::deserialize(deserializer)?.into_iter().map(share).collect())
}
