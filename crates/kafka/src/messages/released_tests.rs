//! Checks that responses have the bytes that they had in release 0.2.0.

use std::fmt::Write as _;

use super::*;
use crate::ErrorCode;
use crate::group::{GroupReply, Joined, MemberDescription, MemberRef, State};

const RELEASED_RESPONSES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/released-responses.txt");

/// Returns the header of a request whose fields are all zero or empty.
fn header(key: i16, version: i16) -> Header {
    let frame = [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0; 64]].concat();
    let (header, _) = decode(&frame.into()).unwrap();
    header
}

fn error() -> Error {
    ErrorCode::InvalidRequest.with("no")
}

fn by_name<T>(success: T) -> Results<T> {
    vec![("a".to_owned(), Ok(success)), ("b".to_owned(), Err(error()))]
}

fn by_partition<T>(success: T) -> Topics<Result<T, Error>> {
    vec![("t".to_owned(), vec![(1, Ok(success)), (2, Err(error()))])]
}

fn by_resource<T>(success: impl Fn() -> T) -> Vec<(Resource, Result<T, Error>)> {
    let resource = |kind| Resource { kind, name: "r".to_owned() };
    vec![
        (resource(Resource::TOPIC), Ok(success())),
        (resource(Resource::BROKER), Ok(success())),
        (resource(Resource::TOPIC), Err(error())),
    ]
}

fn either<T>(response: fn(Result<T, Error>) -> Response, success: T) -> Vec<Response> {
    vec![response(Ok(success)), response(Err(error()))]
}

fn group_samples(api: &str) -> Vec<Response> {
    let member = MemberDescription {
        id: "m".to_owned(),
        instance_id: Some("i".to_owned()),
        client_id: "c".to_owned(),
        client_host: "h".to_owned(),
        metadata: "s".into(),
        assignment: "a".into(),
    };
    let replies = match api {
        "JoinGroup" => vec![
            GroupReply::MemberIdRequired("m".to_owned()),
            GroupReply::Joined(Joined {
                generation: 3,
                protocol: "p".to_owned(),
                leader: "l".to_owned(),
                member_id: "m".to_owned(),
                members: vec![member],
            }),
        ],
        "SyncGroup" => vec![GroupReply::Assigned("a".into())],
        "Heartbeat" => vec![GroupReply::Done],
        "LeaveGroup" => [None, Some(ErrorCode::UnknownMemberId)]
            .map(|error| GroupReply::Left(vec![(MemberRef::default(), error)]))
            .into(),
        "DescribeGroups" => {
            return vec![Response::DescribeGroups(by_name(Description {
                state: State::Stable,
                protocol_type: "t".to_owned(),
                protocol: "p".to_owned(),
                members: vec![member],
            }))];
        }
        _ => panic!("{api} has no samples"),
    };
    let outcomes = replies.into_iter().map(Ok).chain([Err(ErrorCode::NotCoordinator)]);
    outcomes.map(Response::Membership).collect()
}

fn samples(api: &str) -> Vec<Response> {
    let broker = Broker { id: 1, host: "h".to_owned(), port: 2, rack: Some("r".to_owned()) };
    let committed = Committed { offset: 5, metadata: "m".to_owned(), ..Committed::default() };
    match api {
        "Produce" => vec![Response::Produce(by_partition(5))],
        "Fetch" => {
            let fetched = Fetched { start: 3, end: 5, batches: vec!["ab".into(), "c".into()] };
            vec![Response::Fetch(by_partition(fetched))]
        }
        "ListOffsets" => vec![Response::ListOffsets(by_partition((9, 5)))],
        "Metadata" => vec![Response::Metadata(Metadata {
            brokers: vec![broker],
            cluster_id: "c".to_owned(),
            controller: 1,
            topics: by_name(vec![
                PartitionMetadata { leader: Some(1), replicas: vec![1, 2], offline: vec![2] },
                PartitionMetadata::default(),
            ]),
        })],
        "OffsetCommit" => vec![Response::OffsetCommit(by_partition(()))],
        "OffsetFetch" => vec![
            Response::OffsetFetch(Ok(()), by_partition(Some(committed))),
            Response::OffsetFetch(Err(error()), by_partition(None)),
        ],
        "FindCoordinator" => either(Response::FindCoordinator, broker),
        "ListGroups" => either(Response::ListGroups, vec![("g".to_owned(), "t".to_owned())]),
        "SaslHandshake" => either(Response::SaslHandshake, ()),
        "SaslAuthenticate" => either(Response::SaslAuthenticate, ()),
        "InitProducerId" => either(Response::InitProducerId, 5),
        "ApiVersions" => vec![Response::ApiVersions],
        "CreateTopics" | "CreatePartitions" => vec![Response::Created(by_name(()))],
        "DeleteTopics" | "DeleteGroups" => vec![Response::Deleted(by_name(()))],
        "DeleteRecords" => vec![Response::DeleteRecords(by_partition(5))],
        "DescribeConfigs" => {
            let entry = |is_default| ConfigEntry::new("n", "v".to_owned(), is_default);
            vec![Response::DescribeConfigs(by_resource(|| vec![entry(true), entry(false)]))]
        }
        "AlterConfigs" | "IncrementalAlterConfigs" => {
            vec![Response::AlterConfigs(by_resource(|| ()))]
        }
        "ConsumerGroupHeartbeat" => vec![Response::ConsumerGroupHeartbeat],
        _ => group_samples(api),
    }
}

#[test]
fn every_response_has_its_released_bytes() {
    let mut lines = Vec::new();
    for &(api, key, min_version, max_version) in APIS {
        for version in min_version..=max_version {
            for response in samples(api) {
                let throttle_time = Duration::from_micros(6_500);
                let frame = header(key, version).encode_throttled(&response, throttle_time);
                let mut line = format!("{api} v{version} ");
                for byte in frame.concat() {
                    write!(line, "{byte:02x}").unwrap();
                }
                lines.push(line);
            }
        }
    }
    let released = std::fs::read_to_string(RELEASED_RESPONSES).unwrap();
    let released: Vec<_> = released.lines().collect();
    assert_eq!(lines.len(), released.len());
    for (line, released_line) in lines.iter().zip(released) {
        assert_eq!(line, released_line);
    }
}
