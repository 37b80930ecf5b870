//! Fuzz tests of the gRPC framing and the protobuf decoder.

use api::etcd::protobuf::Message;
use api::etcd::{
    GrantPermissionRequest, MemberAddRequest, ProclaimRequest, TxnRequest, WatchRequest,
};
use sim::given_anything;

use super::super::convert;
use super::frame::{self, FrameSplitter};
use crate::store::Overlaps;

/// Keys of fields with and without their values, and varints of several lengths.
const FIELDS: &[&str] = &[
    "\0",
    "\x01",
    "\x02",
    "\x7f",
    "\u{80}",
    "\u{10ffff}",
    "\x08\x01",
    "\x0a",
    "\x0a\0",
    "\x0a\x01a",
    "\x12",
    "\x12\0",
    "\x12\x02\x22\0",
    "\x12\x05\x12\x03\x0a\x01a",
    "\x1a",
    "\x1a\0",
    "\x22\0",
    "\x28\x01",
    "\x2a\x01\x01",
    "\x0b",
    "\x0c",
    "\x7d1234",
];

const FRAMES: &[&str] = &["\0", "\x01", "\0\0\0\0\0", "\0\0\0\0\x02", "\x0a\0", "\x1a\0", "\x7f"];

given_anything! {
    decoded_request_encodes_to_same_request: requests, FIELDS;
    stream_has_same_messages_in_any_chunks: stream, FRAMES;
}

fn requests(input: &[u8]) {
    round_trip::<WatchRequest>(input);
    round_trip::<MemberAddRequest>(input);
    round_trip::<GrantPermissionRequest>(input);
    round_trip::<ProclaimRequest>(input);
    if let Some(txn) = round_trip::<TxnRequest>(input) {
        // Validation may accept or reject the transaction, but must not panic.
        let _outcome = convert::txn(txn, 128).map(|txn| txn.check_overlaps(Overlaps::AsInEtcd));
    }
}

fn round_trip<T: Message + std::fmt::Debug>(input: &[u8]) -> Option<T> {
    let decoded: T = frame::decode(&[&frame::prefix(input.len()), input].concat()).ok()?;
    let encoded = frame::encode(&decoded);
    assert_eq!(frame::frame_len(&encoded, usize::MAX), Ok(Some(encoded.len())));
    assert_eq!(format!("{:?}", frame::decode::<T>(&encoded).unwrap()), format!("{decoded:?}"));
    Some(decoded)
}

fn stream(input: &[u8]) {
    let read = |chunk_len: usize| {
        let mut splitter = FrameSplitter::default();
        let mut messages = Vec::new();
        for chunk in input.chunks(chunk_len) {
            splitter.push(chunk);
            while let Some(taken) = splitter.take::<WatchRequest>(64).transpose() {
                messages.push(format!("{taken:?}"));
                if taken.is_err() {
                    return messages;
                }
            }
        }
        messages
    };
    assert_eq!(read(1), read(usize::MAX));
}
