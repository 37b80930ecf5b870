//! Splits a client's input into operations.
//!
//! The parser keeps no partial state. It reads an incomplete operation again when more bytes have
//! arrived, which costs at most one control line each time.
//!
//! As in nats-server, the name of an operation ignores case, any run of spaces and tabs separates
//! fields, and a control line may end without its carriage return.

use crate::{Message, Operation, ServerError, Subscribe, Unsubscribe};

/// Maximum size of the arguments of a control line.
pub const MAX_CONTROL_LINE_BYTES: usize = 4096;

const CRLF: &[u8] = b"\r\n";

/// The limits under which a connection's input is parsed.
#[derive(Clone, Copy, Debug)]
pub struct Parser {
    max_payload: usize,
    accepts_headers: bool,
}

/// The start of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Parsed<'a> {
    /// An operation.
    Complete {
        /// The operation.
        operation: Operation<'a>,
        /// Its size in the input.
        len: usize,
    },
    /// A part of a control line, or nothing.
    IncompleteLine,
    /// The control line of a message, without all of its content.
    IncompleteMessage {
        /// The size that the whole operation will have in the input.
        len: usize,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Pub,
    Hpub,
    Sub,
    Unsub,
    Ping,
    Pong,
    Connect,
    Ignored,
    Error,
}

const VERBS: [(&[u8], Verb); 10] = [
    (b"PUB", Verb::Pub),
    (b"HPUB", Verb::Hpub),
    (b"SUB", Verb::Sub),
    (b"UNSUB", Verb::Unsub),
    (b"PING", Verb::Ping),
    (b"PONG", Verb::Pong),
    (b"CONNECT", Verb::Connect),
    (b"+OK", Verb::Ignored),
    (b"INFO", Verb::Ignored),
    (b"-ERR", Verb::Error),
];

/// A control line.
struct Line<'a> {
    verb: Verb,
    arguments: &'a [u8],
    /// The size of the line, with its end.
    len: usize,
}

impl Parser {
    /// Creates the parser of a new connection. `max_payload` limits a message's headers and payload.
    #[must_use]
    pub const fn new(max_payload: usize) -> Self {
        Self { max_payload, accepts_headers: false }
    }

    /// Allows or rejects `HPUB`, according to the client's `CONNECT`.
    pub const fn accept_headers(&mut self, accepts_headers: bool) {
        self.accepts_headers = accepts_headers;
    }

    /// Parses the first operation of `input`.
    ///
    /// # Errors
    ///
    /// The error with which the server must close the connection.
    #[inline]
    pub fn parse<'a>(&self, input: &'a [u8]) -> Result<Parsed<'a>, ServerError> {
        let Some(line) = control_line(input)? else { return Ok(Parsed::IncompleteLine) };
        let operation = match line.verb {
            Verb::Pub | Verb::Hpub => return self.publish(&line, input),
            Verb::Sub => Operation::Subscribe(subscribe(line.arguments)?),
            Verb::Unsub => Operation::Unsubscribe(unsubscribe(line.arguments)?),
            Verb::Ping => Operation::Ping,
            Verb::Pong => Operation::Pong,
            Verb::Connect => Operation::Connect(line.arguments),
            Verb::Ignored => Operation::Ignored,
            Verb::Error => Operation::Error,
        };
        Ok(Parsed::Complete { operation, len: line.len })
    }

    #[inline]
    fn publish<'a>(&self, line: &Line<'a>, input: &'a [u8]) -> Result<Parsed<'a>, ServerError> {
        let mut fields = Fields(line.arguments);
        let size = fields.last_number()?;
        let header_size = match line.verb {
            Verb::Hpub if !self.accepts_headers => return Err(ServerError::HeadersNotSupported),
            Verb::Hpub => fields.last_number()?,
            _ => 0,
        };
        let subject = fields.next().ok_or(ServerError::Parser)?;
        let reply = fields.next().unwrap_or_default();
        if fields.next().is_some() || header_size > size {
            return Err(ServerError::Parser);
        }
        let size = usize::try_from(size).ok().filter(|size| *size <= self.max_payload);
        let size = size.ok_or(ServerError::MaxPayload)?;
        let header_size = usize::try_from(header_size).unwrap_or(size);
        let len = line.len + size + CRLF.len();
        let Some(content) = input.get(line.len..len) else {
            return Ok(Parsed::IncompleteMessage { len });
        };
        let content = content.strip_suffix(CRLF).ok_or(ServerError::UnknownOperation)?;
        let (headers, payload) = content.split_at(header_size);
        let message = Message { subject, reply, headers, payload };
        Ok(Parsed::Complete { operation: Operation::Publish(message), len })
    }
}

/// Returns the first line of `input`, or `None` if it may still become a valid one.
#[inline]
fn control_line(input: &[u8]) -> Result<Option<Line<'_>>, ServerError> {
    let found = if input.starts_with(b"PUB ") { Some((Verb::Pub, 4)) } else { verb(input)? };
    let Some((verb, start)) = found else { return Ok(None) };
    let longest = MAX_CONTROL_LINE_BYTES + CRLF.len();
    let rest = &input[start..];
    let Some(end) = memchr::memchr(b'\n', &rest[..rest.len().min(longest)]) else {
        return if rest.len() < longest { Ok(None) } else { Err(ServerError::MaxControlLine) };
    };
    let arguments = &rest[..end];
    let arguments = arguments.strip_suffix(b"\r").unwrap_or(arguments);
    if arguments.len() > MAX_CONTROL_LINE_BYTES {
        return Err(ServerError::MaxControlLine);
    }
    Ok(Some(Line { verb, arguments, len: start + end + 1 }))
}

/// Returns the verb and the offset of its arguments. It fails at the first byte that no verb can have,
/// so that a client of another protocol gets its error without completing a line.
fn verb(input: &[u8]) -> Result<Option<(Verb, usize)>, ServerError> {
    for (name, verb) in VERBS {
        let common = name.len().min(input.len());
        if !input[..common].eq_ignore_ascii_case(&name[..common]) {
            continue;
        }
        let Some(next) = input.get(name.len()) else { return Ok(None) };
        if is_blank(*next) {
            return Ok(Some((verb, name.len() + 1)));
        }
        if matches!(verb, Verb::Pub | Verb::Hpub | Verb::Sub | Verb::Unsub) {
            break;
        }
        return Ok(Some((verb, name.len())));
    }
    Err(ServerError::UnknownOperation)
}

fn subscribe(arguments: &[u8]) -> Result<Subscribe<'_>, ServerError> {
    let mut fields = Fields(arguments);
    let sid = fields.next_back().ok_or(ServerError::Parser)?;
    let pattern = fields.next().ok_or(ServerError::Parser)?;
    let group = fields.next();
    if fields.next().is_some() {
        return Err(ServerError::Parser);
    }
    Ok(Subscribe { pattern, group, sid })
}

fn unsubscribe(arguments: &[u8]) -> Result<Unsubscribe<'_>, ServerError> {
    let mut fields = Fields(arguments);
    let sid = fields.next().ok_or(ServerError::Parser)?;
    // nats-server treats a maximum that is not a positive number as absent.
    let max_messages = fields.next().and_then(number).filter(|max| *max > 0);
    if fields.next().is_some() {
        return Err(ServerError::Parser);
    }
    Ok(Unsubscribe { sid, max_messages })
}

/// The arguments of a control line that have not been taken from either end.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let rest = &self.0[self.0.iter().position(|byte| !is_blank(*byte))?..];
        let len = rest.iter().position(|byte| is_blank(*byte)).unwrap_or(rest.len());
        self.0 = &rest[len..];
        Some(&rest[..len])
    }

    #[inline]
    fn next_back(&mut self) -> Option<&'a [u8]> {
        let rest = &self.0[..=self.0.iter().rposition(|byte| !is_blank(*byte))?];
        let start = rest.iter().rposition(|byte| is_blank(*byte)).map_or(0, |blank| blank + 1);
        self.0 = &rest[..start];
        Some(&rest[start..])
    }

    #[inline]
    fn last_number(&mut self) -> Result<u64, ServerError> {
        self.next_back().and_then(number).ok_or(ServerError::Parser)
    }
}

/// Parses decimal digits. A number that is too large becomes `u64::MAX`, which exceeds every limit.
#[inline]
fn number(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0_u64, |number, digit| {
        digit
            .is_ascii_digit()
            .then(|| number.saturating_mul(10).saturating_add(u64::from(digit - b'0')))
    })
}

#[inline]
const fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_PAYLOAD: usize = 64;

    fn parse(input: &(impl AsRef<[u8]> + ?Sized)) -> Result<Parsed<'_>, ServerError> {
        let mut parser = Parser::new(MAX_PAYLOAD);
        parser.accept_headers(true);
        parser.parse(input.as_ref())
    }

    /// Parses one operation, and checks that each of its prefixes is incomplete.
    fn operation(input: &str) -> Operation<'_> {
        for end in 0..input.len() {
            match parse(&input.as_bytes()[..end]) {
                Ok(Parsed::IncompleteLine) => (),
                Ok(Parsed::IncompleteMessage { len }) => assert_eq!(len, input.len()),
                other => panic!("{end} bytes of {input:?}: {other:?}"),
            }
        }
        let Ok(Parsed::Complete { operation, len }) = parse(input) else { panic!("{input:?}") };
        assert_eq!(len, input.len());
        operation
    }

    #[test]
    fn publish_accepts_spellings_of_all_clients() {
        let expected = Operation::Publish(Message::new(b"a.b", b"hi"));
        for input in [
            "PUB a.b 2\r\nhi\r\n",
            // nats-py and nats.go leave two spaces for the absent reply subject.
            "PUB a.b  2\r\nhi\r\n",
            "pub\t a.b\t2 \r\nhi\r\n",
            "PuB a.b 02\nhi\r\n",
            // nats.js sends this for an empty set of headers.
            "HPUB a.b 0 2\r\nhi\r\n",
        ] {
            assert_eq!(operation(input), expected, "{input:?}");
        }
    }

    #[test]
    fn content_is_delimited_only_by_its_sizes() {
        assert_eq!(operation("PUB a 0\r\n\r\n"), Operation::Publish(Message::new(b"a", b"")));
        let message = Message {
            subject: "ü.1".as_bytes(),
            reply: b"7",
            headers: b"NATS/1.0\r\nA: b\r\n\r\n",
            payload: b"PING\r\n",
        };
        let input = "HPUB ü.1 7 18 24\r\nNATS/1.0\r\nA: b\r\n\r\nPING\r\n\r\n";
        assert_eq!(operation(input), Operation::Publish(message));
    }

    #[test]
    fn other_operations_are_parsed() {
        let subscribe = |group| Subscribe { pattern: b"a.>", group, sid: b"9" };
        let unsubscribe = |max_messages| Unsubscribe { sid: b"9", max_messages };
        for (input, expected) in [
            ("SUB a.>  9\r\n", Operation::Subscribe(subscribe(None))),
            ("sub a.> workers 9\r\n", Operation::Subscribe(subscribe(Some(b"workers")))),
            ("UNSUB 9 \r\n", Operation::Unsubscribe(unsubscribe(None))),
            ("UNSUB 9 0\r\n", Operation::Unsubscribe(unsubscribe(None))),
            ("UNSUB 9 5\r\n", Operation::Unsubscribe(unsubscribe(Some(5)))),
            ("CONNECT {\"a\": 1}\r\n", Operation::Connect(b"{\"a\": 1}")),
            ("connect{}\r\n", Operation::Connect(b"{}")),
            ("PING\r\n", Operation::Ping),
            ("pong\n", Operation::Pong),
            ("+OK\r\n", Operation::Ignored),
            ("-ERR 'bye'\r\n", Operation::Error),
        ] {
            assert_eq!(operation(input), expected, "{input:?}");
        }
    }

    #[test]
    fn malformed_input_is_rejected() {
        for (input, expected) in [
            ("G", ServerError::UnknownOperation),
            ("\r\n", ServerError::UnknownOperation),
            ("PUBLISH", ServerError::UnknownOperation),
            ("SUB\r\n", ServerError::UnknownOperation),
            ("PUB a 1\r\nxy\r\n", ServerError::UnknownOperation),
            ("PUB a\r\n", ServerError::Parser),
            ("PUB 1\r\n", ServerError::Parser),
            ("PUB a -1\r\n", ServerError::Parser),
            ("PUB a +1\r\n", ServerError::Parser),
            ("PUB a b c 1\r\n", ServerError::Parser),
            ("HPUB a 1\r\n", ServerError::Parser),
            ("HPUB a 3 2\r\n", ServerError::Parser),
            ("SUB a\r\n", ServerError::Parser),
            ("SUB a b c d\r\n", ServerError::Parser),
            ("UNSUB \r\n", ServerError::Parser),
            ("UNSUB 1 2 3\r\n", ServerError::Parser),
        ] {
            assert_eq!(parse(input), Err(expected), "{input:?}");
        }
    }

    #[test]
    fn oversized_message_is_rejected_before_its_content() {
        assert_eq!(parse("PUB a 64\r\n"), Ok(Parsed::IncompleteMessage { len: 76 }));
        for input in ["PUB a 65\r\n", "HPUB a 60 65\r\n", "PUB a 99999999999999999999999\r\n"] {
            assert_eq!(parse(input), Err(ServerError::MaxPayload), "{input:?}");
        }
    }

    #[test]
    fn oversized_control_line_is_rejected_before_its_end() {
        let longest = format!("SUB {} 1", "x".repeat(MAX_CONTROL_LINE_BYTES - 2));
        assert!(matches!(operation(&format!("{longest}\r\n")), Operation::Subscribe(_)));
        for rest in ["2\r\n", "2\n", "23"] {
            assert_eq!(parse(&format!("{longest}{rest}")), Err(ServerError::MaxControlLine));
        }
    }

    #[test]
    fn headers_need_option_of_connect() {
        let parsed = Parser::new(MAX_PAYLOAD).parse(b"HPUB a 0 0\r\n\r\n");
        assert_eq!(parsed, Err(ServerError::HeadersNotSupported));
    }
}
