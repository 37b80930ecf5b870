//! A simpler view of [`protocol`] for a server, without the fields that most servers
//! ignore. It is fixed at the versions in [`APIS`]; later versions exist only in `protocol`.

mod admin;
mod cluster;
mod records;
#[cfg(test)]
mod released_tests;
mod requests;
mod responses;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use crate::group::{Committed, Description, GroupRequest, Outcome};
use crate::protocol::{self, ApiKey, RequestHeader, ServedApis};
use crate::wire::Reader;
use crate::{DecodeError, Error};
pub use admin::{ConfigChange, ConfigEntry, NewTopic, Resource};
pub use cluster::{Broker, Metadata, PartitionMetadata, plain_password};
pub use records::{Fetch, Fetched};

/// The name, key, lowest version and highest version of each supported API.
///
/// `Produce` starts at 0 because librdkafka otherwise stops compressing. The batch formats of its
/// versions 0 to 2 are rejected. `ConsumerGroupHeartbeat` always fails; if it is not listed,
/// librdkafka waits without an error.
pub const APIS: &[(&str, i16, i16, i16)] = &{
    let mut apis = [("", 0, 0, 0); VERSIONS.len()];
    let mut index = 0;
    while index < apis.len() {
        let (api, versions) = &VERSIONS[index];
        apis[index] = (api.name(), api.number(), *versions.start(), *versions.end());
        index += 1;
    }
    apis
};

const VERSIONS: &[(ApiKey, RangeInclusive<i16>)] = &[
    (ApiKey::Produce, 0..=8),
    (ApiKey::Fetch, 4..=11),
    (ApiKey::ListOffsets, 1..=5),
    (ApiKey::Metadata, 0..=8),
    (ApiKey::OffsetCommit, 2..=7),
    (ApiKey::OffsetFetch, 1..=5),
    (ApiKey::FindCoordinator, 0..=2),
    (ApiKey::JoinGroup, 0..=5),
    (ApiKey::Heartbeat, 0..=3),
    (ApiKey::LeaveGroup, 0..=3),
    (ApiKey::SyncGroup, 0..=3),
    (ApiKey::DescribeGroups, 0..=4),
    (ApiKey::ListGroups, 0..=2),
    (ApiKey::SaslHandshake, 0..=1),
    (ApiKey::ApiVersions, 0..=3),
    (ApiKey::CreateTopics, 2..=4),
    (ApiKey::DeleteTopics, 1..=3),
    (ApiKey::DeleteRecords, 0..=1),
    (ApiKey::InitProducerId, 0..=1),
    (ApiKey::DescribeConfigs, 1..=3),
    (ApiKey::AlterConfigs, 0..=1),
    (ApiKey::SaslAuthenticate, 0..=1),
    (ApiKey::CreatePartitions, 0..=1),
    (ApiKey::DeleteGroups, 0..=1),
    (ApiKey::IncrementalAlterConfigs, 0..=0),
    (ApiKey::ConsumerGroupHeartbeat, 0..=1),
];
const SERVED: ServedApis = ServedApis::new(VERSIONS);

/// One value for each of some partitions, by topic name and partition number.
pub type Topics<T> = Vec<(String, Vec<(i32, T)>)>;

/// The result for each of some topics or groups, by name.
pub type Results<T> = Vec<(String, Result<T, Error>)>;

/// The header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Header {
    /// The name of the API.
    pub api: &'static str,
    pub version: i16,
    pub client_id: String,
    key: ApiKey,
    correlation_id: i32,
}

/// A request, without the fields that do not affect this server.
#[derive(Debug)]
#[non_exhaustive]
pub enum Request {
    /// Has the name of the client's software, or an empty one.
    ApiVersions(String),
    /// Has the mechanism.
    SaslHandshake(String),
    SaslAuthenticate(Bytes),
    /// `None` requests all topics.
    Metadata {
        topics: Option<Vec<String>>,
        may_create: bool,
    },
    /// Has the group, or `None` for the coordinator of a transaction.
    FindCoordinator(Option<String>),
    InitProducerId {
        is_transactional: bool,
    },
    Produce {
        acks: i16,
        batches: Topics<Bytes>,
    },
    Fetch(Fetch),
    /// Has a Unix time in milliseconds, -1 for the end, or -2 for the start.
    ListOffsets(Topics<i64>),
    /// Has the first offset to keep, or -1 for the end.
    DeleteRecords(Topics<i64>),
    /// A `JoinGroup`, `SyncGroup`, `Heartbeat` or `LeaveGroup` for the named group.
    Membership(String, GroupRequest),
    OffsetCommit {
        group: String,
        member: crate::group::MemberRef,
        offsets: Topics<Committed>,
    },
    /// `None` requests all partitions with an offset.
    OffsetFetch {
        group: String,
        partitions: Option<Topics<()>>,
    },
    DescribeGroups(Vec<String>),
    ListGroups,
    /// The group protocol of KIP-848.
    ConsumerGroupHeartbeat,
    DeleteGroups(Vec<String>),
    CreateTopics {
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    },
    DeleteTopics(Vec<String>),
    CreatePartitions {
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    },
    /// `None` requests all settings of the resource.
    DescribeConfigs(Vec<(Resource, Option<Vec<String>>)>),
    /// With `replaces_all`, the settings that a resource's changes omit return to their defaults.
    AlterConfigs {
        changes: Vec<(Resource, Vec<ConfigChange>)>,
        replaces_all: bool,
        is_dry_run: bool,
    },
}

/// The response to the [`Request`] of the same name.
#[derive(Debug)]
#[non_exhaustive]
pub enum Response {
    ApiVersions,
    SaslHandshake(Result<(), Error>),
    SaslAuthenticate(Result<(), Error>),
    Metadata(Metadata),
    FindCoordinator(Result<Broker, Error>),
    InitProducerId(Result<i64, Error>),
    /// Has the offset of each batch.
    Produce(Topics<Result<i64, Error>>),
    Fetch(Topics<Result<Fetched, Error>>),
    /// Has the timestamp and the offset, each of which may be -1.
    ListOffsets(Topics<Result<(i64, i64), Error>>),
    /// Has the first remaining offset.
    DeleteRecords(Topics<Result<i64, Error>>),
    Membership(Outcome),
    OffsetCommit(Topics<Result<(), Error>>),
    /// The result applies to the whole group.
    OffsetFetch(Result<(), Error>, Topics<Result<Option<Committed>, Error>>),
    DescribeGroups(Results<Description>),
    /// Has the name and the protocol type of each group.
    ListGroups(Result<Vec<(String, String)>, Error>),
    /// Rejects the group protocol of KIP-848.
    ConsumerGroupHeartbeat,
    /// Also the response to `DeleteGroups`.
    Deleted(Results<()>),
    /// The response to `CreateTopics` and `CreatePartitions`.
    Created(Results<()>),
    DescribeConfigs(Vec<(Resource, Result<Vec<ConfigEntry>, Error>)>),
    AlterConfigs(Vec<(Resource, Result<(), Error>)>),
}

/// Decodes a frame without its length prefix.
pub fn decode(frame: &Bytes) -> Result<(Header, Request), DecodeError> {
    let (wire_header, wire_request) =
        SERVED.decode(frame).or_else(|error| without_body(frame, error))?;
    let key = wire_request.api();
    let request = requests::simplify(wire_request, &wire_header)?;
    let header = Header {
        api: key.name(),
        version: wire_header.request_api_version,
        client_id: wire_header.client_id.unwrap_or_default(),
        key,
        correlation_id: wire_header.correlation_id,
    };
    Ok((header, request))
}

/// Accepts a `ConsumerGroupHeartbeat` with any body, because no field affects its response.
fn without_body(
    frame: &Bytes,
    error: DecodeError,
) -> Result<(RequestHeader, protocol::Request), DecodeError> {
    let api = ApiKey::ConsumerGroupHeartbeat;
    let header = RequestHeader::read_untagged(&mut Reader::new(frame))?;
    if header.request_api_key != api.number() || !SERVED.serves(api, header.request_api_version) {
        return Err(error);
    }
    Ok((header, protocol::Request::default_of(api)))
}

impl Header {
    /// Encodes the response to this request, with its length prefix. Fetched batches are separate parts,
    /// so that they are not copied.
    #[must_use]
    pub fn encode(&self, response: &Response) -> Vec<Bytes> {
        self.encode_throttled(response, Duration::ZERO)
    }

    /// Like [`Self::encode`], with the time for which the client must send no further request (KIP-219).
    #[must_use]
    pub fn encode_throttled(&self, response: &Response, throttle_time: Duration) -> Vec<Bytes> {
        let mut wire_response = responses::expand(response, self);
        wire_response.set_throttle_time(throttle_time);
        RequestHeader::default()
            .request_api_version(self.version)
            .correlation_id(self.correlation_id)
            .encode_response(&wire_response)
    }
}
