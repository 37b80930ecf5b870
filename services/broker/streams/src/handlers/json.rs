//! JSON mode: flattens appended arrays for storage, and joins messages into an array for reads.

use chassis::extract::decode_json;
use serde_json::value::RawValue;

/// A body that is not valid JSON, with the parser's description.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct InvalidJson(String);

/// Returns the comma-separated messages of a body, verbatim: the elements of an array, or else the
/// value itself.
pub(crate) fn messages(body: &[u8]) -> Result<Vec<u8>, InvalidJson> {
    let value: Box<RawValue> =
        decode_json(body).map_err(|problem| InvalidJson(problem.details().detail.clone()))?;
    let text = value.get();
    let Some(inside) = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) else {
        return Ok(text.as_bytes().to_vec());
    };
    // The inside of an array already has this form.
    Ok(inside.trim().as_bytes().to_vec())
}

/// Joins the messages of several appends into one array.
pub(crate) fn array(appends: &[bytes::Bytes]) -> Vec<u8> {
    let mut text = Vec::with_capacity(appends.iter().map(|part| part.len() + 1).sum::<usize>() + 2);
    text.push(b'[');
    for (number, part) in appends.iter().enumerate() {
        if number > 0 {
            text.push(b',');
        }
        text.extend_from_slice(part);
    }
    text.push(b']');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(body: &str) -> String {
        String::from_utf8(messages(body.as_bytes()).unwrap()).unwrap()
    }

    #[test]
    fn only_outer_array_is_flattened() {
        assert_eq!(stored("{\"a\": 1.0e5}"), "{\"a\": 1.0e5}");
        assert_eq!(stored(" [ 1 , \"]\" ] "), "1 , \"]\"");
        assert_eq!(stored("[[1,2],[3]]"), "[1,2],[3]");
        assert_eq!(stored("[[[1]]]"), "[[1]]");
        assert_eq!(stored("[]"), "");
        assert_eq!(stored("\u{feff}[1]\r\n"), "1");
        assert_eq!(stored("[ \n]"), "");
        assert_eq!(stored("\"[]\""), "\"[]\"");
        for bad in ["", "{", "[1,]", "1 2", "nul", "[1]]"] {
            assert!(messages(bad.as_bytes()).is_err(), "{bad}");
        }
        assert!(messages(b"\"\xff\"").is_err());
    }

    #[test]
    fn appends_are_read_as_one_array() {
        let appends: Vec<bytes::Bytes> = ["[1,2]", "{\"a\":[]}", "[[3]]"]
            .map(|body| messages(body.as_bytes()).unwrap().into())
            .into();
        assert_eq!(array(&appends), b"[1,2,{\"a\":[]},[3]]");
        assert_eq!(array(&[]), b"[]");
    }

    #[test]
    fn deeply_nested_value_does_not_overflow_stack() {
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        let _ = messages(deep.as_bytes());
    }
}
