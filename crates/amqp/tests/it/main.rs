//! Decodes and encodes the frames that real clients and RabbitMQ have sent.

use amqp::{Frame, Method, Payload, Value, frame};
use bytes::Bytes;

const PIKA: &str = include_str!("../fixtures/pika.txt");
const PY_AMQP: &str = include_str!("../fixtures/py-amqp.txt");
const AIO_PIKA: &str = include_str!("../fixtures/aio-pika.txt");
const AMQPLIB: &str = include_str!("../fixtures/amqplib.txt");

/// One paragraph of a fixture.
struct Capture {
    name: &'static str,
    bytes: Bytes,
    /// `NAME: VALUE` for each simple field, as pika decodes it.
    fields: Vec<&'static str>,
    frame: Frame,
}

fn captures(fixture: &'static str) -> impl Iterator<Item = Capture> {
    fixture.split("\n\n").map(|paragraph| {
        let mut lines = paragraph.lines();
        let (_sender, name) = lines.next().and_then(|line| line.split_once(' ')).expect("a title");
        let bytes = Bytes::from(const_hex::decode(lines.next().expect("a frame")).expect("hex"));
        let frame = Frame::decode(bytes.clone()).unwrap_or_else(|error| panic!("{name}: {error}"));
        Capture { name, bytes, fields: lines.collect(), frame }
    })
}

fn all_captures() -> impl Iterator<Item = Capture> {
    [PIKA, PY_AMQP, AIO_PIKA, AMQPLIB].into_iter().flat_map(captures)
}

#[test]
fn captured_frames_have_their_fields() {
    for Capture { name, fields, frame, .. } in all_captures() {
        if let Payload::Method(method) = &frame.payload {
            assert_eq!(method.name(), name);
        }
        let decoded = format!("{:#?}", frame.payload).replace(['\n', ' '], "").replace(",)", ")");
        for field in fields {
            let expected = format!("{},", field.replace(' ', ""));
            assert!(decoded.contains(&expected), "{name} lacks {field}: {decoded}");
        }
    }
}

#[test]
fn captured_frames_are_encoded_identically() {
    for Capture { name, bytes, frame: Frame { channel, payload, .. }, .. } in all_captures() {
        let mut encoded = Vec::new();
        match payload {
            // Clients set reserved fields of these methods.
            Payload::Method(Method::ConnectionOpen(_) | Method::ChannelOpen(_)) => continue,
            Payload::Method(method) => method.encode(channel, &mut encoded),
            Payload::Header(header) => {
                frame::put_content_header(
                    channel,
                    header.body_bytes,
                    &header.properties,
                    &mut encoded,
                );
            }
            Payload::Body(body) => {
                for (header, chunk) in frame::body_frames(channel, &body, 131_072) {
                    encoded.extend([&header, chunk, &[frame::END]].concat());
                }
            }
            _ => encoded.extend(frame::HEARTBEAT),
        }
        assert_eq!(encoded, bytes, "{name}");
    }
}

#[test]
fn headers_of_each_client_have_their_values() {
    let header = |fixture, name| {
        captures(fixture).find_map(|capture| match capture.frame.payload {
            Payload::Header(header) => header.properties.headers?.get(name),
            _ => None,
        })
    };
    for fixture in [PIKA, PY_AMQP] {
        assert_eq!(header(fixture, "text"), Some("größe".into()));
        assert_eq!(header(fixture, "none"), Some(Value::Void));
        assert_eq!(header(fixture, "time"), Some(Value::Timestamp(1_767_323_045)));
        assert_eq!(header(fixture, "price"), Some(Value::Decimal { scale: 2, unscaled: 314 }));
    }
    assert_eq!(header(PIKA, "large"), Some(Value::I64(-1 << 40)));
    assert_eq!(header(PY_AMQP, "large"), Some(Value::LongLong(-1 << 40)));
    for fixture in [AIO_PIKA, AMQPLIB] {
        let integers = ["a", "b", "c"].map(|name| header(fixture, name)?.as_integer());
        assert_eq!(integers, [Some(1), Some(300), Some(70_000)]);
        assert_eq!(header(fixture, "x"), Some(Value::Bytes(vec![0xff].into())));
    }
}
