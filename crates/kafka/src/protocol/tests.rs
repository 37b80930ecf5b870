//! Tests the declarations against captured messages, and against random ones.

use std::collections::BTreeSet;
use std::fs;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::TestRng;

use super::{ApiKey, Request, Response, ResponseHeader};
use crate::batch::Batch;
use crate::codec::inspect::Generator;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/messages");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Request,
    Response,
}

/// A captured message. The README of the fixtures describes their format.
pub(crate) struct Fixture {
    pub(crate) title: String,
    pub(crate) direction: Direction,
    pub(crate) version: i16,
    /// Without its length prefix.
    pub(crate) frame: Bytes,
    fields: serde_json::Value,
}

impl Fixture {
    fn parse(paragraph: &str) -> Self {
        let (title, rest) = paragraph.split_once('\n').unwrap();
        let (hex, fields) = rest.split_at(rest.find('{').unwrap());
        let mut words = title.split(' ');
        let direction = match words.next().unwrap() {
            "request" => Direction::Request,
            "response" => Direction::Response,
            other => panic!("unknown direction {other}"),
        };
        let version = words.next().unwrap().trim_start_matches('v').parse().unwrap();
        let digits: String = hex.split_whitespace().collect();
        let byte_at = |index: usize| u8::from_str_radix(&digits[index..index + 2], 16).unwrap();
        let frame = (0..digits.len()).step_by(2).map(byte_at).collect();
        let fields = serde_json::from_str(fields).unwrap();
        Self { title: title.to_owned(), direction, version, frame, fields }
    }
}

pub(crate) fn fixtures(api: ApiKey) -> Vec<Fixture> {
    let text = fs::read_to_string(format!("{FIXTURES}/{}.txt", api.name())).unwrap();
    text.split("\n\n").map(Fixture::parse).collect()
}

/// Joins the parts of a frame, and checks and removes its length prefix.
pub(crate) fn without_length(parts: &[Bytes]) -> Bytes {
    let mut frame = Bytes::from(parts.concat());
    let prefix = frame.split_to(size_of::<u32>());
    assert_eq!(prefix[..], u32::try_from(frame.len()).unwrap().to_be_bytes());
    frame
}

#[test]
fn captured_message_has_expected_fields_and_encodes_to_same_bytes() {
    for &api in ApiKey::ALL {
        for Fixture { title, direction, version, frame, fields } in fixtures(api) {
            let title = format!("{api:?} {title}");
            let (decoded_fields, encoded) = match direction {
                Direction::Request => {
                    let (header, request) = Request::decode(&frame).expect(&title);
                    assert_eq!(request.api(), api, "{title}");
                    assert_eq!(header.request_api_version, version, "{title}");
                    (request.body().to_json(version), request.encode(&header))
                }
                Direction::Response => {
                    let (header, response) = Response::decode(&frame, api, version).expect(&title);
                    (response.body().to_json(version), response.encode(&header, version))
                }
            };
            assert_eq!(decoded_fields, fields, "{title}");
            assert_eq!(without_length(&encoded), frame, "{title}");
        }
    }
}

#[test]
fn every_declared_version_has_captured_request_and_response() {
    let mut missing = Vec::new();
    for &api in ApiKey::ALL {
        let captured: BTreeSet<_> =
            fixtures(api).iter().map(|fixture| (fixture.direction, fixture.version)).collect();
        for version in api.versions() {
            for direction in [Direction::Request, Direction::Response] {
                if !captured.contains(&(direction, version)) {
                    missing.push(format!("{api:?} {direction:?} {version}"));
                }
            }
        }
    }
    assert_eq!(missing, [""; 0]);
}

#[test]
fn batch_of_every_client_has_its_record() {
    let mut batches = 0;
    for fixture in fixtures(ApiKey::Produce) {
        // Earlier versions have earlier batch formats.
        if fixture.direction == Direction::Response || fixture.version < 3 {
            continue;
        }
        let Ok((_, Request::Produce(request))) = Request::decode(&fixture.frame) else { panic!() };
        let records = request.topic_data[0].partition_data[0].records.clone().unwrap();
        let batch = Batch::decode(&records.into_bytes(), 1024).expect(&fixture.title);
        let visited = batch.for_each(|record| {
            assert_eq!(record.key, Some(&b"key"[..]), "{}", fixture.title);
            assert_eq!(record.value, Some(&b"value"[..]), "{}", fixture.title);
            Ok(())
        });
        assert_eq!(visited, Ok(()));
        batches += 1;
    }
    assert!(batches > 10);
}

fn check_round_trip(api: ApiKey, version: i16, random: TestRng) {
    let mut generator = Generator::new(random, api.format(version));

    let mut request = Request::default_of(api);
    request.body_mut().randomize(&mut generator);
    let header = request.header(version).correlation_id(7).client_id(Some("client".to_owned()));
    let frame = without_length(&request.encode(&header));
    assert_eq!(Request::decode(&frame), Ok((header, request)), "version {version}");

    let mut response = Response::default_of(api);
    response.body_mut().randomize(&mut generator);
    let header = ResponseHeader::default().correlation_id(7);
    let frame = without_length(&response.encode(&header, version));
    assert_eq!(Response::decode(&frame, api, version), Ok((header, response)), "version {version}");
    let truncated = frame.slice(..frame.len() - 1);
    assert!(Response::decode(&truncated, api, version).is_err(), "{api:?} {version}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn random_message_of_every_version_survives_encoding(seed in any::<[u8; 32]>()) {
        for &api in ApiKey::ALL {
            for version in api.versions() {
                let random = TestRng::from_seed(prop::test_runner::RngAlgorithm::ChaCha, &seed);
                check_round_trip(api, version, random);
            }
        }
    }
}
