//! Percent-encodes queue names for URLs, ARNs and other identifiers that have separators.

use std::borrow::Cow;

use messaging::ids::Name;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that only an extended name can have.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

/// Returns the name as one segment of a path. A name from `A-Z a-z 0-9 . _ -` is unchanged.
pub fn escape(name: &Name) -> Cow<'_, str> {
    utf8_percent_encode(name.as_str(), ESCAPED).into()
}

/// The inverse of [`escape`]. Returns `None` unless the text is a valid name or has an escape.
pub fn unescape(segment: &str) -> Option<Name> {
    let text = percent_decode_str(segment).decode_utf8().ok()?;
    let name = Name::extended(text).ok()?;
    (segment.contains('%') || escape(&name) == segment).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_name_has_no_separator_and_round_trips() {
        for (text, escaped) in [("a.b_c-D", "a.b_c-D"), ("w@h/ü:%", "w%40h%2F%C3%BC%3A%25")] {
            let name = Name::extended(text).unwrap();
            assert_eq!(escape(&name), escaped);
            assert_eq!(unescape(escaped), Some(name));
        }
        for invalid in ["", "a b", "%FF", "%2E%2E"] {
            assert_eq!(unescape(invalid), None, "{invalid}");
        }
    }
}
