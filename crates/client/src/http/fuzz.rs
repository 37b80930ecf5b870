//! Fuzz tests of the stream parsers: their output must not depend on chunk boundaries.

use sim::given_anything;

use super::ndjson::LineBuffer;
use super::sse::EventParser;
use crate::Error;
use crate::etcd::JsonStream;

const EVENTS: &[&str] =
    &["data", "id", "event", "retry", ":", " ", "\n", "\r", "\r\n", "\n\n", "7", "\u{feff}", "\0"];
const LINES: &[&str] = &["a", "\n", "\r", "\r\n", "\n\n", " "];
const JSON: &[&str] = &["{", "}", "{}", "\"", "\\", "\\\"", "a", ":", ",", " ", "\n", "["];

given_anything! {
    sse_events_do_not_depend_on_chunking: events, EVENTS;
    lines_do_not_depend_on_chunking: lines, LINES;
    json_objects_do_not_depend_on_chunking: json_objects, JSON;
}

/// Returns all items that a parser produces from `chunks`, and true if it ended with an error.
fn parse<'a, P: Default, T>(
    chunks: impl Iterator<Item = &'a [u8]>,
    push: fn(&mut P, &[u8]),
    take: fn(&mut P) -> Result<Option<T>, Error>,
) -> (Vec<T>, bool) {
    let mut parser = P::default();
    let mut items = Vec::new();
    for chunk in chunks {
        push(&mut parser, chunk);
        loop {
            match take(&mut parser) {
                Ok(Some(item)) => items.push(item),
                Ok(None) => break,
                Err(_) => return (items, true),
            }
        }
    }
    (items, false)
}

fn events(bytes: &[u8]) {
    let parse = |len| parse(bytes.chunks(len), EventParser::push, EventParser::take);
    assert_eq!(parse(1), parse(usize::MAX));
}

fn lines(bytes: &[u8]) {
    let parse = |len| parse(bytes.chunks(len), LineBuffer::push, LineBuffer::take_line);
    let (unsplit, _) = parse(usize::MAX);
    assert_eq!(parse(1).0, unsplit);
    assert!(unsplit.iter().all(|line| !line.is_empty() && !line.contains(&b'\n')), "{unsplit:?}");
}

fn json_objects(bytes: &[u8]) {
    let parse = |len| parse(bytes.chunks(len), JsonStream::push, JsonStream::take);
    assert_eq!(parse(1), parse(usize::MAX));
}
