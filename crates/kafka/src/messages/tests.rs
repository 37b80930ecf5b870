use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::fuzz::request_frame;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    /// Most bytes are small, so that lengths are often valid and nested fields are reached.
    #[test]
    fn any_body_of_supported_version_causes_no_panic(
        (_, key, min, max) in prop::sample::select(APIS),
        step in 0..12_i16,
        body in vec(prop_oneof![8 => Just(0), 3 => 1..3_u8, 1 => any::<u8>()], 0..120),
    ) {
        let decoded = decode(&request_frame(key, max.min(min + step), &body));
        let is_unsupported = matches!(decoded, Err(DecodeError::Unsupported { .. }));
        prop_assert!(!is_unsupported);
    }
}

#[test]
fn claimed_array_length_is_not_allocated() {
    for (len, expected) in [
        (i32::MAX, DecodeError::TooManyElements),
        (100_000, DecodeError::Truncated),
        (-2, DecodeError::Invalid),
    ] {
        let frame = request_frame(ApiKey::Metadata.number(), 1, &len.to_be_bytes());
        assert_eq!(decode(&frame).unwrap_err(), expected);
    }
}

#[test]
fn newer_api_versions_request_gets_error_in_layout_of_version_0() {
    let (header, _) = decode(&request_frame(ApiKey::ApiVersions.number(), 9, &[0xff])).unwrap();
    let response = header.encode(&Response::ApiVersions).concat();
    assert_eq!(response[4..14], [0, 0, 0, 7, 0, 35, 0, 0, 0, 26]);
    assert_eq!(response.len(), 14 + 6 * APIS.len());
    let unsupported = DecodeError::Unsupported { key: 1, version: 12 };
    assert_eq!(decode(&request_frame(1, 12, &[])).unwrap_err(), unsupported);
}

#[test]
fn request_may_end_before_its_unused_fields() {
    let topics_without_timeout = b"\0\0\0\x01\0\x01t";
    let frame = request_frame(ApiKey::DeleteTopics.number(), 1, topics_without_timeout);
    assert!(matches!(decode(&frame), Ok((_, Request::DeleteTopics(names))) if names == ["t"]));
}
