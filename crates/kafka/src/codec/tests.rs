use bytes::Bytes;

use super::{Records, TaggedField, Value, read, structs};
use crate::wire::{DecodeError, Decoded, Format, Reader, Writer};

structs! {
    struct Example {
        name: Option<String> { versions: 0.., nullable: 1.. },
        epoch: i16 { versions: 2.., tag: 5, default: -1 },
        numbers: Vec<i8> { versions: 3.., tag: 6 },
    }

    struct WithRecords {
        records: Records,
    }
}

fn format(version: i16) -> Format {
    Format { version, is_flexible: version >= 2 }
}

fn decode(version: i16, bytes: &[u8]) -> Decoded<Example> {
    let bytes = Bytes::copy_from_slice(bytes);
    let mut reader = Reader::new(&bytes);
    reader.format = format(version);
    read(&mut reader)
}

fn encode(version: i16, example: &Example) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.format = format(version);
    example.write(&mut writer);
    writer.bytes
}

#[test]
fn none_is_empty_until_field_is_nullable_and_defaults_are_not_tagged() {
    assert_eq!(encode(0, &Example::default()), [0, 0]);
    assert_eq!(encode(1, &Example::default()), [0xff, 0xff]);
    assert_eq!(encode(2, &Example::default()), [0, 0]);
}

#[test]
fn unknown_tags_are_kept_in_order_around_known_ones() {
    let bytes = b"\x02a\x03\x01\x01x\x05\x02\x00\x07\x06\x02\x02\x09";
    let example = decode(2, bytes).unwrap();
    assert_eq!(example.epoch, 7);
    // Version 2 does not have tag 6 yet.
    let unknown = [TaggedField::new(1, "x".into()), TaggedField::new(6, "\x02\x09".into())];
    assert_eq!(example.unknown_tagged_fields, unknown);
    assert_eq!(encode(2, &example), bytes);
    assert_eq!(decode(3, bytes).unwrap().numbers, [9]);
}

#[test]
fn hostile_compact_lengths_and_tags_are_rejected() {
    for (case, bytes, expected) in [
        ("string of 32 KiB", &b"\x81\x80\x02"[..], DecodeError::Invalid),
        ("length of 35 bits", b"\xff\xff\xff\xff\x7f", DecodeError::Invalid),
        ("billions of tags", b"\x00\xff\xff\xff\xff\x0f", DecodeError::TooManyElements),
        ("repeated tag", b"\x00\x02\x01\x00\x01\x00", DecodeError::Invalid),
        ("size beyond the frame", b"\x00\x01\x01\xff\xff\xff\x7f", DecodeError::Truncated),
        ("value beyond its size", b"\x00\x01\x05\x01\x00\x07", DecodeError::Truncated),
        ("value below its size", b"\x00\x01\x05\x03\x00\x07\x00", DecodeError::Invalid),
        ("long array in a tag", b"\x00\x01\x06\x03\xff\xff\x7f", DecodeError::TooManyElements),
    ] {
        assert_eq!(decode(3, bytes), Err(expected), "{case}");
    }
}

#[test]
fn records_are_copied_in_neither_direction() {
    let frame = Bytes::from_static(b"\0\0\0\x05batch");
    let message: WithRecords = read(&mut Reader::new(&frame)).unwrap();
    let mut writer = Writer::for_frame();
    message.write(&mut writer);
    assert_eq!(writer.into_frame()[1].as_ptr(), frame[4..].as_ptr());
    assert_eq!(message.records.into_bytes().as_ptr(), frame[4..].as_ptr());
}
