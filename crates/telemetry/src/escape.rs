//! Escapes the characters with which text could control a terminal or forge a log line.
//!
//! These are the C0 and C1 controls, DEL, the Unicode line and paragraph separators, and the bidirectional
//! formatting characters. The escapes are those of JSON, so an escaped JSON document keeps its value.

use std::fmt::Write as _;

/// Escapes text that must stay on one line, such as a table cell or a log field.
#[must_use]
pub fn line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    text.chars().for_each(|character| push(&mut escaped, character));
    escaped
}

/// Escapes text but keeps its tabs and line breaks. Bytes that are not UTF-8 become `\xNN`.
#[must_use]
pub fn text(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        while let Some(character) = characters.next() {
            match character {
                '\n' | '\t' => escaped.push(character),
                // Without a line feed, a carriage return would overwrite the line.
                '\r' if characters.peek() == Some(&'\n') => escaped.push(character),
                _ => push(&mut escaped, character),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(escaped, "\\x{byte:02x}");
        }
    }
    escaped
}

fn push(escaped: &mut String, character: char) {
    match character {
        '\n' => escaped.push_str("\\n"),
        '\r' => escaped.push_str("\\r"),
        '\t' => escaped.push_str("\\t"),
        '\0'..='\u{1f}'
        | '\u{7f}'..='\u{9f}'
        | '\u{61c}'
        | '\u{200e}'..='\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2066}'..='\u{2069}' => {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        }
        _ => escaped.push(character),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_escapes_controls_and_keeps_other_unicode() {
        let escaped = line("a\u{1b}[2J\0\u{7f}\u{9b}\u{202e}\u{2066}\r\n\té日\\");
        assert_eq!(escaped, r"a\u001b[2J\u0000\u007f\u009b\u202e\u2066\r\n\té日\");
    }

    #[test]
    fn text_keeps_line_breaks_and_escapes_invalid_bytes() {
        assert_eq!(text(b"a\tb\r\nc\rd\n\x9b\x07"), "a\tb\r\nc\\rd\n\\x9b\\u0007");
    }

    #[test]
    fn escaped_json_keeps_its_value() {
        let value = serde_json::json!({ "key": "\u{1b}\u{7f}\u{9b}\\\u{202e}\n" });
        let escaped = text(&serde_json::to_vec_pretty(&value).unwrap());
        assert!(escaped.is_ascii(), "{escaped}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }
}
