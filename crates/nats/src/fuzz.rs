//! Fuzz tests of the parser, the options of `CONNECT` and the encoders.

use sim::given_anything;

use crate::{
    ConnectOptions, MAX_CONTROL_LINE_BYTES, MessageEncoder, Operation, Parsed, Parser, ServerError,
};

const MAX_PAYLOAD: usize = 32;

/// Whole operations, and their parts.
const OPERATIONS: &[&str] = &[
    "PUB a 2\r\nhi\r\n",
    "pub a.b  r 0\r\n\r\n",
    "HPUB a r 12 13\r\nNATS/1.0\r\n\r\nx\r\n",
    "SUB a.> q 1\r\n",
    "UNSUB 1 2\r\n",
    "PING\r\n",
    "CONNECT {}\r\n",
    "PUB ",
    "HPUB a ",
    "SUB\t",
    " ",
    "0",
    "2",
    "99999999999999999999",
    "\r\n",
    "\n",
];

const OPTIONS: &[&str] = &[
    "{",
    "}",
    "{\"no_responders\":true",
    ",\"headers\":true",
    ",\"protocol\":",
    ",\"pass\":",
    "1",
    "null",
    "\"x\"",
    "[",
];

fn parser() -> Parser {
    let mut parser = Parser::new(MAX_PAYLOAD);
    parser.accept_headers(true);
    parser
}

/// Returns the operations up to the first error, and that error.
fn operations_in_reads_of(
    input: &[u8],
    read_bytes: usize,
) -> (Vec<Operation<'_>>, Option<ServerError>) {
    let mut operations = Vec::new();
    let mut start = 0;
    let mut end = 0;
    for read in input.chunks(read_bytes) {
        end += read.len();
        loop {
            match parser().parse(&input[start..end]) {
                Ok(Parsed::Complete { operation, len }) => {
                    operations.push(operation);
                    start += len;
                }
                Ok(_) => break,
                Err(error) => return (operations, Some(error)),
            }
        }
        assert!(end - start < "CONNECT \r\n\r\n".len() + MAX_CONTROL_LINE_BYTES + MAX_PAYLOAD);
    }
    (operations, None)
}

fn check_reads(input: &[u8]) {
    assert_eq!(operations_in_reads_of(input, 1), operations_in_reads_of(input, usize::MAX));
}

/// A delivery differs from its publish only by its name and its sid, so the parser can read it back.
fn check_deliveries(input: &[u8]) {
    let encoder = MessageEncoder::new(b"1").with_headers();
    for operation in operations_in_reads_of(input, usize::MAX).0 {
        let Operation::Publish(message) = operation else { continue };
        let mut delivery = Vec::new();
        encoder.encode(&message, &mut delivery);
        assert!(delivery.len() <= encoder.max_len(&message));
        let name: &[u8] = if message.headers.is_empty() { b"PUB " } else { b"HPUB " };
        let after_sid = &delivery[name.len() + message.subject.len() + " 1".len()..];
        let publish = [name, message.subject, after_sid].concat();
        assert_eq!(
            parser().parse(&publish),
            Ok(Parsed::Complete { operation, len: publish.len() })
        );
    }
}

fn check_options(input: &[u8]) {
    let Ok(options) = ConnectOptions::parse(input) else { return };
    assert!(options.headers || !options.no_responders);
}

fn check_error(input: &[u8]) {
    let line = ServerError::PublishDenied(input.into()).encode();
    let text = str::from_utf8(&line).unwrap().strip_suffix("\r\n").unwrap();
    assert!(!text.contains(char::is_control), "{text:?}");
}

given_anything! {
    operations_do_not_depend_on_read_sizes: check_reads, OPERATIONS;
    accepted_message_survives_delivery: check_deliveries, OPERATIONS;
    accepted_options_are_consistent: check_options, OPTIONS;
    error_with_any_subject_is_one_line: check_error, OPERATIONS;
}
