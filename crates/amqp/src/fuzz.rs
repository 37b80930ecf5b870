//! Fuzz tests of the decoders for frames, methods, properties and tables.

use bytes::{Bytes, BytesMut};
use sim::given_anything;

use crate::frame::{self, Frame, Payload};
use crate::{FieldTable, Method, Properties, Value};

const FRAME_MAX: u32 = 4096;

/// Class and method numbers, and the fields of methods.
const METHODS: &[&str] = &[
    "\0\x0a\0\x0b",
    "\0\x14\0\x0a",
    "\0\x32\0\x0a\0\0",
    "\0\x3c\0\x14\0\0",
    "\0\x3c\0\x28\0\0",
    "\0\x3c\0\x50",
    "\0",
    "\x01",
    "\x01q",
    "\0\0\0\0",
    "\0\0\0\x03\x01nV",
    "\0\0\0\0\0\0\0\x09",
];

/// Property flags, and properties.
const PROPERTIES: &[&str] = &[
    "\0\0",
    "\x20\0",
    "\x10\0",
    "\x04\x40",
    "\0",
    "\x01p",
    "\0\0\0\x03\x01nV",
    "\0\0\0\0\0\0\0\x09",
];

/// Whole fields, and their parts.
const FIELDS: &[&str] = &[
    "\x01nV",
    "\x01nt\x02",
    "\x01nI\0\0\0\x01",
    "\x01nS\0\0\0\x01s",
    "\x01nA\0\0\0\x03Vb\x01",
    "\x01nF\0\0\0\x03",
    "\0D\x01\0\0\0\x01",
    "\x7f\x7f\x7f\x7f",
];

/// Headers of frames. The test adds the end of each frame, which is not UTF-8.
const FRAMES: &[&str] = &[
    "\x08\0\0\0\0\0\0$",
    "\x03\0\x01\0\0\0\x02ab$",
    "\x01\0\x01\0\0\0\x05\0\x14\0\x0a\0$",
    "\x02\0\x01\0\0\0\x0e\0\x3c\0\0\0\0\0\0\0\0\0\x02\0\0$",
    "\x03\0\x01\x7f\0\0\0",
    "\x01\0\x01\0\0\0\x04",
    "$",
];

fn check_method(input: &[u8]) {
    let Ok(method) = Method::decode(&Bytes::copy_from_slice(input)) else { return };
    let mut encoded = Vec::new();
    method.encode(1, &mut encoded);
    assert_eq!(Frame::decode(encoded.into()).unwrap().payload, Payload::Method(method));
}

fn check_properties(input: &[u8]) {
    let Ok(properties) = Properties::decode(&Bytes::copy_from_slice(input)) else { return };
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    assert_eq!(encoded, input);
}

/// Decodes and encodes every nested value.
fn rebuild(value: Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.iter().map(rebuild).collect()),
        Value::Table(table) => {
            Value::Table(table.iter().map(|(name, value)| (name, rebuild(value))).collect())
        }
        other => other,
    }
}

/// An iterator stops at a malformed value, so an equal length proves that the validation missed none.
fn check_table(input: &[u8]) {
    let Ok(table) = FieldTable::decode(Bytes::copy_from_slice(input)) else { return };
    let Value::Table(rebuilt) = rebuild(Value::Table(table)) else { unreachable!() };
    assert_eq!(rebuilt.as_bytes().len(), input.len());
}

/// Returns the frames up to the first error, and whether there was one.
fn frames_in_reads_of(input: &[u8], read_bytes: usize) -> (Vec<Frame>, bool) {
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for read in input.chunks(read_bytes) {
        buffer.extend_from_slice(read);
        loop {
            match Frame::take(&mut buffer, FRAME_MAX) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(exception) => {
                    assert!(exception.code.closes_connection());
                    return (frames, true);
                }
            }
        }
        assert!(buffer.len() < FRAME_MAX as usize + frame::OVERHEAD_BYTES);
    }
    (frames, false)
}

fn check_frames(input: &[u8]) {
    let input: Vec<_> =
        input.iter().map(|byte| if *byte == b'$' { frame::END } else { *byte }).collect();
    assert_eq!(frames_in_reads_of(&input, 1), frames_in_reads_of(&input, usize::MAX));
}

given_anything! {
    accepted_method_survives_encoding: check_method, METHODS;
    accepted_properties_are_reproduced_exactly: check_properties, PROPERTIES;
    accepted_table_is_fully_readable: check_table, FIELDS;
    frames_do_not_depend_on_read_sizes: check_frames, FRAMES;
}
