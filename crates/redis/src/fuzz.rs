//! Fuzz tests of the parsers for requests, replies, numbers, patterns and scripts, and of the
//! arguments of commands.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use sim::given_anything;

use crate::number::{add_floats, decimal, parse_float, parse_integer, score_text};
use crate::request::Parser;
use crate::session::AnyCommand;
use crate::test_server::Server;
use crate::{Error, ITEM_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES, Protocol, Reply, glob};

/// The limit on a request. It is small, so that inputs reach it.
const MAX_REQUEST_BYTES: usize = 256;
/// The time per reading of the clock, which ends a script that loops.
const CLOCK_STEP: Duration = Duration::from_millis(10);

const FRAMES: &[&str] = &[
    "*1\r\n",
    "*2\r\n",
    "*0\r\n",
    "*-1\r\n",
    "*9223372036854775807\r\n",
    "$3\r\nget\r\n",
    "$0\r\n\r\n",
    "$-1\r\n",
    "$2\r\n",
    "$9223372036854775807\r\n",
    "+OK\r\n",
    "-ERR a\r\n",
    ":-7\r\n",
    "\r\n",
    "\n",
    "\r",
    " ",
    "a",
    "\"",
    "'",
    "\\",
    "\\x41",
    "\x0c",
];

const NUMBERS: &[&str] = &[
    "0",
    "1",
    "-",
    "+",
    ".",
    "e",
    "e308",
    "e-324",
    "inf",
    "nan",
    " ",
    "00000000000000001",
    "9223372036854775807",
];

const GLOBS: &[&str] = &["a", "b", "*", "?", "[", "]", "^", "-", "\\", "[a-b]", " "];

/// Arguments of a command. The keys have one value of each type.
const ARGUMENTS: &[&str] = &[
    "string ",
    "hash ",
    "list ",
    "set ",
    "zset ",
    "a ",
    "0 ",
    "1 ",
    "-1 ",
    "4194304 ",
    "9223372036854775807 ",
    "-9223372036854775808 ",
    "inf ",
    "-inf ",
    "(1 ",
    "[a ",
    "* ",
    "ex ",
    "pxat ",
    "nx ",
    "count ",
    "limit ",
    "rank ",
    "left ",
    "byscore ",
    "withscores ",
    "bylex ",
    "rev ",
    "incr ",
    "gt ",
    "get ",
    "keepttl ",
    "match ",
    "before ",
    "3 ",
    "auth ",
    "setname ",
    "info ",
    "load ",
    "master ",
    "+event ",
];
const KEYS: &[u8] =
    b"set string 1\nhset hash a 1\nrpush list a 1 a\nsadd set a 1\nzadd zset 1 a inf b\n";

const LUA: &[&str] = &[
    "return ",
    "1",
    "'a'",
    "..",
    "...",
    "{",
    "}",
    "(",
    ")",
    ",",
    "\"",
    "\\",
    "[[",
    "]]",
    "[=[",
    "--",
    "\n",
    "#!lua flags=",
    "while true do end ",
    "redis.call('set','k',",
    "string.find('a(b)','%b()')",
    "string.gsub('ab',",
    "cjson.decode(",
    "cjson.encode(",
];

given_anything! {
    requests_do_not_depend_on_chunks_and_survive_encoding: requests, FRAMES;
    decoded_reply_survives_encoding: reply, FRAMES;
    parsed_numbers_survive_formatting: numbers, NUMBERS;
    glob_matches_start_with_literal_prefix: pattern, GLOBS;
    every_command_replies_and_respects_limits: arguments, ARGUMENTS;
    script_replies_and_leaves_connection_usable: script, LUA;
}

/// The requests in an input, and the error that ends them, if any.
#[derive(Debug, PartialEq)]
struct Parsed {
    requests: Vec<Vec<Bytes>>,
    error: Option<Error>,
}

fn parse(input: &[u8], chunk_len: usize, max: usize) -> Parsed {
    let mut parser = Parser::default();
    let mut buffer = BytesMut::new();
    let mut requests = Vec::new();
    for chunk in input.chunks(chunk_len) {
        buffer.extend_from_slice(chunk);
        loop {
            match parser.next(&mut buffer, max) {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                Err(error) => return Parsed { requests, error: Some(error.reply) },
            }
        }
        assert!(buffer.len() <= max + ITEM_BYTES, "an incomplete request exceeds the limit");
    }
    Parsed { requests, error: None }
}

fn encode(reply: &Reply) -> Vec<u8> {
    let mut encoded = Vec::new();
    reply.encode(Protocol::Resp2, &mut encoded);
    encoded
}

fn requests(input: &[u8]) {
    let whole = parse(input, usize::MAX, MAX_REQUEST_BYTES);
    assert_eq!(parse(input, 1, MAX_REQUEST_BYTES), whole);
    for request in whole.requests {
        assert!(!request.is_empty(), "a request has a command");
        let encoded = encode(&Reply::Array(Reply::bulks(request.clone())));
        assert_eq!(
            parse(&encoded, usize::MAX, 1 << 20),
            Parsed { requests: vec![request], error: None }
        );
    }
}

fn reply(input: &[u8]) {
    let mut buffer = BytesMut::from(input);
    let Ok(decoded) = Reply::decode(&mut buffer) else { return };
    let Some(reply) = decoded else {
        assert_eq!(buffer, input, "an incomplete reply stays in the buffer");
        return;
    };
    let encoded = encode(&reply);
    let mut buffer = BytesMut::from(&encoded[..]);
    assert_eq!(encode(&Reply::decode(&mut buffer).unwrap().unwrap()), encoded);
    assert!(buffer.is_empty());
}

/// Splits the input at its first space.
fn two_words(input: &[u8]) -> (&[u8], &[u8]) {
    match input.iter().position(|byte| *byte == b' ') {
        Some(space) => (&input[..space], &input[space + 1..]),
        None => (input, input),
    }
}

fn numbers(input: &[u8]) {
    let (left, right) = two_words(input);
    if let Some(integer) = parse_integer(left) {
        assert_eq!(decimal(integer), left, "an integer has one spelling");
    }
    if let Some(score) = parse_float(left) {
        assert_eq!(parse_float(score_text(score).as_bytes()), Some(score));
    }
    let Ok(sum) = add_floats(left, right) else { return };
    let [left, right, sum] = [left, right, &sum].map(|text| parse_float(text).unwrap());
    let tolerance = (left.abs() + right.abs()) * 1e-15 + 1e-17;
    assert!((left + right - sum).abs() <= tolerance, "{left} + {right} is not {sum}");
}

fn pattern(input: &[u8]) {
    let (pattern, text) = two_words(input);
    let escaped: Vec<u8> = text.iter().flat_map(|byte| [b'\\', *byte]).collect();
    assert!(glob::matches(&escaped, text));
    if glob::matches(pattern, text) {
        // A scan reads only the keys with this prefix.
        assert!(text.starts_with(glob::literal_prefix(pattern)));
        assert!(glob::matches(&[b"*", pattern].concat(), &[b"x", text].concat()));
    }
}

#[track_caller]
fn assert_is_reply(text: &str) {
    // `HELLO 3` replies with a map.
    assert!(text.starts_with(['+', '-', ':', '$', '*', '%']), "{text:?}");
}

/// Runs every command with the words of `input` as its arguments.
fn arguments(input: &[u8]) {
    let words = input.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let words: Vec<Bytes> = words.map(Bytes::copy_from_slice).collect();
    for command in AnyCommand::all() {
        let mut server = Server::with_clock(CLOCK_STEP);
        server.feed(KEYS);
        let request = [Bytes::from(command.name())].into_iter().chain(words.iter().cloned());
        assert_is_reply(&server.feed(&encode(&Reply::Array(Reply::bulks(request)))));
        for (key, record) in server.records() {
            assert!(key.len() <= MAX_KEY_BYTES, "{}", command.name());
            assert!(record.value.len() <= MAX_VALUE_BYTES, "{}", command.name());
        }
    }
}

fn script(source: &str) {
    let mut server = Server::with_clock(CLOCK_STEP);
    assert_is_reply(&server.eval(source));
    assert_eq!(server.eval("return 1 .. 2"), "$2 12");
}
