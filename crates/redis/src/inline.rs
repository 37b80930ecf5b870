//! Splits an inline command into words, with the quoting rules of redis-cli.
//!
//! Double quotes allow escapes such as `\n` and `\x41`, and single quotes allow only `\'`. A quote
//! may open in the middle of a word, but its closing quote must end the word.

use bytes::Bytes;

/// Returns the words of a line, or `None` if its quotes are unbalanced.
pub(crate) fn split_words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        words.push(take_word(&mut rest)?.into());
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

/// Removes the first word from `rest`, and resolves its quotes and escapes.
fn take_word(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut word = Vec::new();
    while let Some(&byte) = rest.split_off_first() {
        match byte {
            b' ' | b'\t' | b'\r' => break,
            b'"' | b'\'' => {
                take_quoted(rest, byte, &mut word)?;
                let ends_word = rest.first().is_none_or(u8::is_ascii_whitespace);
                return ends_word.then_some(word);
            }
            _ => word.push(byte),
        }
    }
    Some(word)
}

/// Removes the text up to the closing `quote` from `rest`, and appends it to `word`.
fn take_quoted(rest: &mut &[u8], quote: u8, word: &mut Vec<u8>) -> Option<()> {
    loop {
        let byte = *rest.split_off_first()?;
        match byte {
            _ if byte == quote => return Some(()),
            b'\\' if quote == b'"' => word.push(take_escape(rest)?),
            b'\\' if rest.starts_with(b"'") => word.push(*rest.split_off_first()?),
            _ => word.push(byte),
        }
    }
}

/// Removes the part of an escape sequence after its backslash, and returns the byte that it means.
fn take_escape(rest: &mut &[u8]) -> Option<u8> {
    if let [b'x', high, low, after @ ..] = *rest
        && let Some(high) = hex_digit(*high)
        && let Some(low) = hex_digit(*low)
    {
        *rest = after;
        return Some(high << 4 | low);
    }
    Some(match *rest.split_off_first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    })
}

fn hex_digit(digit: u8) -> Option<u8> {
    let value = char::from(digit).to_digit(16)?;
    u8::try_from(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_escapes_are_resolved() {
        let words = split_words(br#" set  "a b\x41\n\xzz" 'c\'\n' pre"fix" "" "#).unwrap();
        assert_eq!(words, ["set", "a bA\nxzz", r"c'\n", "prefix", ""]);
    }

    #[test]
    fn unbalanced_quotes_are_rejected() {
        for line in [r#"get "a"#, r#"get "a"b"#, r"get 'a\'", r#"get "a\"#] {
            assert_eq!(split_words(line.as_bytes()), None, "{line}");
        }
    }
}
