//! JSON decoding with errors that name the field and the cause.

use api::problem::Code;
use serde::de::DeserializeOwned;
use serde_json::error::Category;

use super::error_path::{Decoder, error_path};
use crate::problem::Problem;
use crate::text_file::strip_bom;

/// Serde quotes the offending value, which can be as long as the body.
const MAX_CAUSE_CHARS: usize = 400;
const MAX_PATH_CHARS: usize = 200;

/// Rust type names and parser messages, with their equivalents for API users.
const PLAIN_TERMS: [(&str, &str); 14] = [
    ("expected u8", "expected an integer from 0 to 255"),
    ("expected u16", "expected an integer from 0 to 65535"),
    ("expected u32", "expected an integer from 0 to 4294967295"),
    ("expected u64", "expected a non-negative integer"),
    ("expected usize", "expected a non-negative integer"),
    ("expected i32", "expected an integer"),
    ("expected i64", "expected an integer"),
    ("expected f64", "expected a number"),
    ("expected a sequence", "expected an array"),
    ("expected a map", "expected an object"),
    ("invalid type: sequence", "invalid type: array"),
    ("invalid type: map", "invalid type: object"),
    ("invalid digit found in string", "expected a non-negative integer"),
    ("invalid float literal", "expected a number"),
];

/// Decodes one JSON document, skipping a UTF-8 byte order mark.
///
/// The error is a 400 `invalid-json` that names the field, or the encoding if it is not UTF-8.
pub fn decode_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, Problem> {
    decode(strip_bom(json), Position::Reported)
}

/// Like [`decode_json`], for text whose line and column numbers would mean nothing to the client.
pub(super) fn decode_fragment<T: DeserializeOwned>(json: &[u8]) -> Result<T, Problem> {
    decode(json, Position::Omitted)
}

/// Controls whether an error includes the line and column.
#[derive(Clone, Copy, PartialEq)]
enum Position {
    Reported,
    Omitted,
}

fn decode<T: DeserializeOwned>(json: &[u8], position: Position) -> Result<T, Problem> {
    erased::from_json(json).map_err(|error| {
        let decode_again: Decoder = |json| erased::from_json::<T>(json).err();
        invalid_json(json, &error, decode_again, position)
    })
}

#[cold]
fn invalid_json(
    json: &[u8],
    error: &serde_json::Error,
    decode_again: Decoder,
    position: Position,
) -> Problem {
    let path = error_path(json, error, decode_again);
    let mut cause = readable(&message_without_position(error));
    if position == Position::Reported && error.line() > 0 {
        cause.push_str(&position_suffix(error));
    }
    let detail = match (json, error.classify(), path) {
        ([], ..) => "the request body is empty; send a JSON document".to_owned(),
        // A byte order mark, or the zero byte of an ASCII character.
        ([0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [0, 1..=127, ..] | [1..=127, 0, ..], ..) => {
            "the JSON is encoded as UTF-16; encode it as UTF-8".to_owned()
        }
        (_, Category::Data, Some(path)) => {
            let path: String = path.to_string().chars().take(MAX_PATH_CHARS).collect();
            format!("invalid field `{path}`: {cause}")
        }
        (_, Category::Data, None) => format!("invalid JSON document: {cause}"),
        _ if str::from_utf8(json).is_err() => format!("the JSON is not valid UTF-8: {cause}"),
        _ => format!("malformed JSON: {cause}"),
    };
    Problem::new(Code::InvalidJson, detail)
}

/// Returns the text that serde_json appends to the message of `error`.
fn position_suffix(error: &serde_json::Error) -> String {
    format!(" at line {} column {}", error.line(), error.column())
}

pub(super) fn message_without_position(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.strip_suffix(&position_suffix(error)).unwrap_or(&message).to_owned()
}

/// Shortens a serde message and replaces the Rust type names in it.
pub(crate) fn readable(cause: &str) -> String {
    let mut cause: String = cause.chars().take(MAX_CAUSE_CHARS).collect();
    if let Some((found, _name)) = cause.rsplit_once("expected struct ") {
        cause = format!("{found}expected an object");
    }
    PLAIN_TERMS.iter().fold(cause, |cause, (rust, plain)| cause.replace(rust, plain))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize, PartialEq)]
    struct Order {
        items: Vec<Item>,
    }

    #[derive(Debug, Deserialize, PartialEq)]
    struct Item {
        count: u64,
    }

    fn detail(json: &[u8]) -> String {
        decode_json::<Order>(json).unwrap_err().details().detail.clone()
    }

    #[test]
    fn utf8_bom_is_skipped() {
        let order: Order = decode_json(b"\xEF\xBB\xBF{\"items\":[{\"count\":2}]}\r\n").unwrap();
        assert_eq!(order, Order { items: vec![Item { count: 2 }] });
    }

    #[test]
    fn utf16_is_named_with_and_without_bom() {
        for json in [&b"\xFF\xFE{\0}\0"[..], b"\xFE\xFF\0{\0}", b"{\0}\0", b"\0{\0}"] {
            assert_eq!(detail(json), "the JSON is encoded as UTF-16; encode it as UTF-8");
        }
    }

    #[test]
    fn type_error_names_field_path() {
        assert_eq!(
            detail(br#"{"items":[{"count":1},{"count":"x"}]}"#),
            "invalid field `items[1].count`: invalid type: string \"x\", expected a non-negative \
             integer at line 1 column 34"
        );
        assert!(detail(b"7").ends_with("expected an object at line 1 column 1"));
    }

    #[test]
    fn syntax_error_names_line_and_long_values_are_truncated() {
        assert!(
            detail(b"{\"items\":\n[,]}").starts_with("malformed JSON: expected value at line 2")
        );
        assert!(detail(format!("{:?}", "x".repeat(10_000)).as_bytes()).len() < 500);
    }
}
