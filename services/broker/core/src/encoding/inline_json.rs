//! Decides whether a JSON payload can be embedded verbatim in a response.
//!
//! A response holds many payloads. If common parsers rejected one of them, the client would lose
//! all the others too.

use serde_json::value::RawValue;

/// Maximum nesting depth. With the enclosing response, it stays within the limit of 100 that some
/// parsers have.
const MAX_DEPTH: usize = 96;

/// Returns `text` as raw JSON if it is valid and common parsers accept it.
pub(crate) fn embed(text: &str) -> Option<Box<RawValue>> {
    let json = RawValue::from_string(text.to_owned()).ok()?;
    // Fast path: most payloads have no escapes and few brackets.
    let opens = || text.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count();
    let is_plain = !text.contains('\\') && opens() <= MAX_DEPTH;
    (is_plain || is_portable(text.as_bytes())).then_some(json)
}

/// Returns true if the JSON is within the depth limit and has no unpaired surrogates.
fn is_portable(mut text: &[u8]) -> bool {
    let mut depth = 0;
    let mut is_quoted = false;
    while let [byte, rest @ ..] = text {
        text = rest;
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' => match skip_escape(rest) {
                Some(rest) => text = rest,
                None => return false,
            },
            b'[' | b'{' if !is_quoted => depth += 1,
            b']' | b'}' if !is_quoted => depth -= 1,
            _ => (),
        }
        if depth > MAX_DEPTH {
            return false;
        }
    }
    true
}

/// Skips the escape sequence after a backslash. Returns `None` for an unpaired surrogate.
fn skip_escape(text: &[u8]) -> Option<&[u8]> {
    let Some(unit) = unit(text) else { return text.get(1..) };
    match unit {
        0xD800..=0xDBFF => {
            let low = text.get(5..)?.strip_prefix(b"\\")?;
            matches!(self::unit(low)?, 0xDC00..=0xDFFF).then(|| &low[5..])
        }
        0xDC00..=0xDFFF => None,
        _ => text.get(5..),
    }
}

/// Parses the UTF-16 code unit of `uXXXX`.
fn unit(text: &[u8]) -> Option<u16> {
    let digits = text.strip_prefix(b"u")?.get(..4)?;
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// Returns true if the content type declares JSON.
pub fn is_json(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    let is = |name: &str| essence.eq_ignore_ascii_case(name);
    is("application/json") || is("text/json") || essence.to_ascii_lowercase().ends_with("+json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_that_some_parsers_reject_is_not_embedded() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        for json in [
            r#"{"a":"\n\"\\\u00e9\ud83d\ude00","b":["\\ud800"]}"#,
            &nested(MAX_DEPTH),
            &format!("[{}1]", "[],".repeat(1_000)),
            &format!("\"{}\"", "[".repeat(1_000)),
        ] {
            assert_eq!(
                embed(json).map(|embedded| embedded.get().to_owned()).as_deref(),
                Some(json)
            );
        }
        for odd in [
            r#""\ud800""#,
            r#""\udc00""#,
            r#""\ud800\n""#,
            r#""\ud800\u0041""#,
            r#"["\ud83d\ude00\ude00"]"#,
            &nested(MAX_DEPTH + 1),
            &nested(100_000),
            "{",
        ] {
            assert!(embed(odd).is_none(), "{odd:.20}");
        }
    }
}
