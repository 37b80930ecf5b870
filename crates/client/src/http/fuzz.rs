//! What streams are cut into, given anything: the same, wherever their pieces end.

use sim::given_anything;

use super::ndjson::LineBuffer;
use super::sse::EventParser;
use crate::Error;
use crate::etcd::Documents;

const EVENTS: &[&str] =
    &["data", "id", "event", "retry", ":", " ", "\n", "\r", "\r\n", "\n\n", "7", "\u{feff}", "\0"];
const LINES: &[&str] = &["a", "\n", "\r", "\r\n", "\n\n", " "];
const DOCUMENTS: &[&str] = &["{", "}", "{}", "\"", "\\", "\\\"", "a", ":", ",", " ", "\n", "["];

given_anything! {
    events_do_not_depend_on_pieces: events, EVENTS;
    lines_do_not_depend_on_pieces: lines, LINES;
    documents_do_not_depend_on_pieces: documents, DOCUMENTS;
}

/// All that a parser takes from these pieces, until it refuses.
fn taken<'a, P: Default, T>(
    pieces: impl Iterator<Item = &'a [u8]>,
    push: fn(&mut P, &[u8]),
    take: fn(&mut P) -> Result<Option<T>, Error>,
) -> (Vec<T>, bool) {
    let (mut parser, mut all) = (P::default(), Vec::new());
    for piece in pieces {
        push(&mut parser, piece);
        loop {
            match take(&mut parser) {
                Ok(Some(one)) => all.push(one),
                Ok(None) => break,
                Err(_) => return (all, true),
            }
        }
    }
    (all, false)
}

fn events(bytes: &[u8]) {
    let taken = |len| taken(bytes.chunks(len), EventParser::push, EventParser::take);
    assert_eq!(taken(1), taken(usize::MAX));
}

fn lines(bytes: &[u8]) {
    let taken = |len| taken(bytes.chunks(len), LineBuffer::push, LineBuffer::take_line);
    let (whole, _) = taken(usize::MAX);
    assert_eq!(taken(1).0, whole);
    assert!(whole.iter().all(|line| !line.is_empty() && !line.contains(&b'\n')), "{whole:?}");
}

fn documents(bytes: &[u8]) {
    let taken = |len| taken(bytes.chunks(len), Documents::push, Documents::take);
    assert_eq!(taken(1), taken(usize::MAX));
}
