//! The notation in which pages show keys and names, and in which forms and links take them.
//!
//! A name appears as it was typed. Only what a reader could not see or type is escaped:
//!
//! | Bytes | Notation |
//! | --- | --- |
//! | Line feed, carriage return, tab | `\n`, `\r`, `\t` |
//! | Other ASCII control characters, a space at either end, bytes that are not UTF-8 | `\xNN` |
//! | Other invisible characters | `\u{NNNN}` |
//! | A backslash that would start one of these escapes | `\\` |
//!
//! **Invariant:** `unescaped(escaped(bytes)) == bytes`, and the text survives a form submission.

use std::fmt::Write as _;

use http::Uri;
use maud::{Html, html};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Everything but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Writes arbitrary bytes in the notation.
pub(super) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    let mut offset = 0;
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let is_first = offset == 0;
            offset += character.len_utf8();
            let rest = &bytes[offset..];
            match character {
                '\n' | '\r' | '\t' => text.extend(character.escape_default()),
                ' ' if is_first || rest.is_empty() => text.push_str(r"\x20"),
                '\\' if needs_doubling(rest) => text.push_str(r"\\"),
                _ if character.is_ascii_control() => push_byte(&mut text, character as u8),
                _ if is_invisible(character) => text.extend(character.escape_unicode()),
                _ => text.push(character),
            }
        }
        for byte in chunk.invalid() {
            push_byte(&mut text, *byte);
        }
        offset += chunk.invalid().len();
    }
    text
}

fn push_byte(text: &mut String, byte: u8) {
    let _ = write!(text, "\\x{byte:02x}");
}

fn is_invisible(character: char) -> bool {
    let is_formatting = matches!(
        character,
        '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
    );
    is_formatting || character.is_control() || (character.is_whitespace() && character != ' ')
}

/// Returns true if a single backslash before `rest` would be read as the start of an escape.
fn needs_doubling(rest: &[u8]) -> bool {
    let next_bytes = &rest[..rest.len().min(char::MAX.len_utf8())];
    let next = next_bytes.utf8_chunks().next().map(|chunk| chunk.valid().chars().next());
    let next_is_escaped = match next {
        None => false,
        Some(None) => true,
        Some(Some(character)) => is_invisible(character) || rest == b" ",
    };
    next_is_escaped || parse_escape(rest).is_some()
}

/// One escape sequence, without its backslash.
struct Escape {
    bytes: Vec<u8>,
    len: usize,
}

fn parse_escape(text: &[u8]) -> Option<Escape> {
    const MAX_CODE_POINT_DIGITS: usize = 6;
    let single = |byte| Some(Escape { bytes: vec![byte], len: 1 });
    match text {
        [b'\\', ..] => single(b'\\'),
        [b'n', ..] => single(b'\n'),
        [b'r', ..] => single(b'\r'),
        [b't', ..] => single(b'\t'),
        [b'x', high, low, ..] => {
            let byte = u8::try_from(parse_hex(&[*high, *low])?).ok()?;
            Some(Escape { bytes: vec![byte], len: "xNN".len() })
        }
        [b'u', b'{', rest @ ..] => {
            let digits =
                rest.iter().take(MAX_CODE_POINT_DIGITS + 1).position(|byte| *byte == b'}')?;
            let character = char::from_u32(parse_hex(&rest[..digits])?)?;
            Some(Escape { bytes: character.to_string().into_bytes(), len: "u{}".len() + digits })
        }
        _ => None,
    }
}

fn parse_hex(digits: &[u8]) -> Option<u32> {
    // `from_str_radix` alone would accept a sign.
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

/// Reads the notation. A backslash that starts no escape stands for itself.
pub(super) fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        text = rest;
        if *first == b'\\'
            && let Some(escape) = parse_escape(rest)
        {
            bytes.extend(escape.bytes);
            text = &rest[escape.len..];
        } else {
            bytes.push(*first);
        }
    }
    bytes
}

/// Renders a name in the notation, with its spaces intact.
pub(super) fn name(bytes: impl AsRef<[u8]>) -> Html {
    html! { span.typed { (escaped(bytes.as_ref())) } }
}

/// Like [`name`], with a dash for a missing name.
pub(super) fn optional_name(bytes: Option<impl AsRef<[u8]>>) -> Html {
    html! { @if let Some(bytes) = bytes { (name(bytes)) } @else { "–" } }
}

/// Percent-encodes bytes for a request to a service.
pub(super) fn url_encoded(bytes: &[u8]) -> String {
    percent_encode(bytes, RESERVED).to_string()
}

/// Returns the name in a query parameter of a page, which is empty if the parameter is missing.
pub(super) fn query_name(uri: &Uri, parameter: &str) -> Vec<u8> {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    let value = pairs.find_map(|pair| pair.strip_prefix(parameter)?.strip_prefix('='));
    // A form encodes a space as `+`.
    let value = value.unwrap_or_default().replace('+', " ");
    unescaped(&percent_decode_str(&value).collect::<Vec<u8>>())
}

/// Returns the URL of a page with those query parameters that are not empty.
pub(super) fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    let mut url = path.to_owned();
    for (parameter, value) in parameters.iter().filter(|(_, value)| !value.is_empty()) {
        let separator = if url.contains('?') { '&' } else { '?' };
        let _ = write!(url, "{separator}{parameter}={}", url_encoded(value.as_bytes()));
    }
    url
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visible_text_appears_as_typed() {
        for key in
            ["session:1", "100%", "a%20b", "a/../b", "a  b", "ключ", r"App\Models\user", r"a\"]
        {
            assert_eq!(escaped(key.as_bytes()), key);
        }
    }

    #[test]
    fn binary_and_invisible_characters_are_escaped() {
        assert_eq!(escaped(b"\xc3\xa9\xff\n\\\xe2\x80\xae"), r"é\xff\n\\\u{202e}");
        assert_eq!(escaped(b" \0 C:\\new "), r"\x20\x00 C:\\new\x20");
    }

    #[test]
    fn every_short_sequence_of_special_parts_round_trips() {
        let parts: [&[u8]; 12] =
            [b"\\", b"n", b"x", b"41", b"u{", b"}", b" ", b"\n", b"\0", b"\xff", b"\xc2", b"\xa0"];
        for mut number in 0..parts.len().pow(4) {
            let mut bytes = Vec::new();
            for _ in 0..4 {
                bytes.extend(parts[number % parts.len()]);
                number /= parts.len();
            }
            let text = escaped(&bytes);
            assert_eq!(unescaped(text.as_bytes()), bytes, "{text}");
            assert!(!text.contains(char::is_control) && text.trim() == text, "{text:?}");
        }
    }
}
