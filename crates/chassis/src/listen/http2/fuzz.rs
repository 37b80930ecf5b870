//! Fuzz tests of the session that records an HTTP/2 connection, and of its HPACK table.

use futures_util::FutureExt as _;
use sim::given_anything;
use tokio::io::AsyncWriteExt as _;

use super::frame::{END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, encode};
use super::header_table::HeaderTable;
use super::replay::Replay;
use super::session::Session;

/// `GET http /`, as indexes into the static table.
const GET: &[u8] = b"\x82\x86\x84";
/// The newest fields of the dynamic table, as indexed fields.
const DYNAMIC_FIELDS: std::ops::Range<u8> = 0xbe..0xc2;

/// Whole frames, and frame headers whose payload the next fragments supply.
const FRAMES: &[&str] = &[
    "\0\0\0\x04\0\0\0\0\0",
    "\0\0\0\x04\x01\0\0\0\0",
    "\0\0\x06\x04\0\0\0\0\0\0\x01\0\0\0\x40",
    "\0\0\x06\x04\0\0\0\0\0\0\x04\0\x01\0\0",
    "\0\0\x05\x01\x05\0\0\0\x01\x40\x01x\x011",
    "\0\0\x03\x01\x04\0\0\0\x03\x7e\x012",
    "\0\0\x02\x01\x01\0\0\0\x05\x40\x01",
    "\0\0\x03\x09\x04\0\0\0\x05y\x013",
    "\0\0\x0a\x01\x2d\0\0\0\x07\x01\0\0\0\0\x0f\x7e\x014\0",
    "\0\0\x02\0\x01\0\0\0\x03ab",
    "\0\0\x04\x03\0\0\0\0\x01\0\0\0\x08",
    "\0\0\x04\x08\0\0\0\0\0\0\x01\0\0",
    "\0\0\x08\x06\0\0\0\0\0abcdefgh",
    "\0\0\x04\x01\x0c\0\0\0\x09",
    "\0",
];

/// Fields with and without indexing, and updates of the table size. A `|` ends a header block.
const FIELDS: &[&str] = &[
    "\x40\x01x\x011",
    "\x40\x01y\x20aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
    "\x41\x04host",
    "\x53\x03*/*",
    "\x7e\x012",
    "\x7f\0\x013",
    "\0\x01z\x014",
    "\x1f\x2f\x015",
    "|",
    "|\x20",
    "|\x3f\x31",
];

given_anything! {
    session_does_not_depend_on_chunks_and_is_restored_by_its_replay: frames, FRAMES;
    replayed_table_has_same_fields_in_h2: header_blocks, FIELDS;
}

fn session_of(input: &[u8], chunk_len: usize) -> Session {
    let mut session = Session::new();
    for chunk in input.chunks(chunk_len) {
        session.record_input(chunk);
    }
    session
}

/// Returns all frames of the session's replay.
fn replay_of(session: &Session) -> Vec<u8> {
    let replay = Replay::of(session);
    [replay.input, replay.next_step.unwrap()].concat()
}

fn frames(frames: &[u8]) {
    let input = [PREFACE, frames].concat();
    let whole = session_of(&input, input.len());
    let replay = replay_of(&whole);
    for chunk_len in [1, 7] {
        let chunked = session_of(&input, chunk_len);
        assert_eq!(chunked.is_idle(), whole.is_idle());
        assert_eq!(chunked.client.window, whole.client.window);
        assert_eq!(replay_of(&chunked), replay);
    }
    // A connection can be parked any number of times.
    let restored = session_of(&replay, replay.len()).client_state;
    let original = &whole.client_state;
    assert_eq!(restored.last_stream, original.last_stream);
    assert_eq!(restored.settings, original.settings);
    assert_eq!(restored.min_table_bytes, original.min_table_bytes);
    if original.last_stream > 0 {
        assert_eq!(restored.header_table.header_block(), original.header_table.header_block());
    }
}

/// Sends `blocks` to h2, and then a request with the indexed `field`. Returns that request as h2
/// has decoded it, or `None` if h2 rejects it or closes the connection.
fn decode_with_h2(blocks: &[&[u8]], field: u8) -> Option<String> {
    let mut input = [PREFACE, &encode(SETTINGS, 0, 0, &[])].concat();
    let request = [GET, &[field]].concat();
    let mut last_stream = 0;
    for (stream, block) in (1..).step_by(2).zip(blocks.iter().chain([&&request[..]])) {
        input.extend(encode(HEADERS, END_HEADERS | END_STREAM, stream, block));
        last_stream = stream;
    }
    // The pipe holds all input and output, so h2 never has to wait.
    let (mut client, server) = tokio::io::duplex(4 * input.len() + 1024);
    client.write_all(&input).now_or_never().unwrap().unwrap();
    let mut connection = h2::server::handshake(server).now_or_never().unwrap().unwrap();
    loop {
        let (request, response) = connection.accept().now_or_never()??.ok()?;
        if response.stream_id().as_u32() == last_stream {
            return Some(format!("{} {:?}", request.uri(), request.headers()));
        }
    }
}

/// h2 is the reference: an index must mean the same field after a replay as before it.
fn header_blocks(input: &[u8]) {
    let blocks: Vec<&[u8]> = input.split(|byte| *byte == b'|').collect();
    let mut table = HeaderTable::default();
    if blocks.iter().any(|block| table.record(block).is_none()) {
        // The connection is then never parked.
        return;
    }
    let replayed = table.header_block();
    for field in DYNAMIC_FIELDS {
        if let Some(expected) = decode_with_h2(&blocks, field) {
            assert_eq!(decode_with_h2(&[&replayed], field), Some(expected));
        }
    }
}

/// If h2 rejected every request, [`header_blocks`] would compare nothing.
#[test]
fn reference_decodes_fields_of_earlier_blocks() {
    let blocks: [&[u8]; 2] = [b"\x40\x01x\x011", b"\x7e\x012"];
    let decoded: Vec<_> = DYNAMIC_FIELDS.map(|field| decode_with_h2(&blocks, field)).collect();
    let request = |value| Some(format!(r#"/ {{"x": "{value}"}}"#));
    assert_eq!(decoded, [request(2), request(1), None, None]);
}
