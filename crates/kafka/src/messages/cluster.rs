//! The messages with which a client connects and finds brokers.

use super::{APIS, Request, Results};
use crate::wire::{DecodeError, Decoded, Reader, Writer};
use crate::{Error, ErrorCode};

/// The value of a field of authorized operations that the server does not report.
pub(super) const NO_OPERATIONS: i32 = i32::MIN;

/// A broker as clients reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

/// The brokers of the cluster, and the requested topics.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Metadata {
    pub brokers: Vec<Broker>,
    pub cluster_id: String,
    /// The broker to which clients send administrative requests.
    pub controller: i32,
    /// The partitions of each topic, in order.
    pub topics: Results<Vec<PartitionMetadata>>,
}

/// The brokers of a partition, by ID.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PartitionMetadata {
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    /// The replicas whose brokers are down.
    pub offline: Vec<i32>,
}

/// Returns the password in a message of the SASL mechanism PLAIN (RFC 4616).
#[must_use]
pub fn plain_password(message: &[u8]) -> Option<&str> {
    str::from_utf8(message).ok()?.splitn(3, '\0').nth(2)
}

/// Reads the name of the client's software from an `ApiVersions` request of version 3 or later.
pub(super) fn read_software(reader: &mut Reader<'_>) -> Decoded<String> {
    let (tagged_fields, len) = (reader.unsigned_varint()?, reader.unsigned_varint()?);
    let len = len.checked_sub(1).filter(|len| tagged_fields == 0 && *len <= 255);
    let name = reader.take(len.and_then(|it| it.try_into().ok()).ok_or(DecodeError::Invalid)?)?;
    Ok(String::from_utf8_lossy(name).into_owned())
}

pub(super) fn write_api_versions(out: &mut Writer) -> &mut Writer {
    fn range<'a>(out: &'a mut Writer, api: &(&str, i16, i16, i16)) -> &'a mut Writer {
        out.i16(api.1).i16(api.2).i16(api.3)
    }
    match out.version {
        0..=2 => out.i16(0).array(APIS, range).throttle(1),
        3 => {
            let compact_len = i8::try_from(APIS.len() + 1).expect("there are few APIs");
            let out = out.i16(0).i8(compact_len);
            APIS.iter().fold(out, |out, api| range(out, api).i8(0)).throttle(1).i8(0)
        }
        _ => out.i16(ErrorCode::UnsupportedVersion as i16).array(APIS, range),
    }
}

pub(super) fn read_metadata(reader: &mut Reader<'_>) -> Decoded<Request> {
    let topics = reader.nullable_array(Reader::string)?;
    let topics = topics.filter(|topics| reader.version > 0 || !topics.is_empty());
    Ok(Request::Metadata { topics, may_create: reader.since(4, Reader::bool)?.unwrap_or(true) })
}

pub(super) fn write_metadata<'a>(out: &'a mut Writer, metadata: &Metadata) -> &'a mut Writer {
    out.throttle(3).array(&metadata.brokers, |out, broker| {
        out.broker(broker).since(1, |it| it.nullable_string(broker.rack.as_deref()))
    });
    out.since(2, |it| it.string(&metadata.cluster_id)).since(1, |it| it.i32(metadata.controller));
    out.array(&metadata.topics, |out, (name, result)| {
        let partitions = result.as_deref().unwrap_or_default();
        out.code(result).string(name).since(1, |it| it.i8(0)).len(partitions.len());
        for (number, PartitionMetadata { leader, replicas, offline }) in (0..).zip(partitions) {
            let in_sync: Vec<_> = replicas.iter().filter(|it| !offline.contains(it)).collect();
            out.code(&leader.ok_or_else(|| ErrorCode::LeaderNotAvailable.into()));
            // Without a leader epoch, clients do not ask where the log was truncated.
            out.i32(number).i32(leader.unwrap_or(-1)).since(7, |it| it.i32(-1));
            out.array(replicas, |out, id| out.i32(*id)).array(&in_sync, |out, id| out.i32(**id));
            out.since(5, |it| it.array(offline, |out, id| out.i32(*id)));
        }
        out.since(8, |it| it.i32(NO_OPERATIONS))
    });
    out.since(8, |it| it.i32(NO_OPERATIONS))
}

pub(super) fn read_find_coordinator(reader: &mut Reader<'_>) -> Decoded<Request> {
    let (key, kind) = (reader.string()?, reader.since(1, Reader::i8)?.unwrap_or(0));
    Ok(Request::FindCoordinator((kind == 0).then_some(key)))
}

pub(super) fn write_coordinator<'a>(
    out: &'a mut Writer,
    result: &Result<Broker, Error>,
) -> &'a mut Writer {
    out.throttle(1).code(result).since(1, |it| it.message(result));
    match result {
        Ok(broker) => out.broker(broker),
        Err(_) => out.i32(-1).string("").i32(-1),
    }
}

impl Writer {
    fn broker(&mut self, broker: &Broker) -> &mut Self {
        self.i32(broker.id).string(&broker.host).i32(broker.port.into())
    }
}
