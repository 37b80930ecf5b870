//! The regular expressions with which clients select topics and transactional IDs.

use regex_lite::{Regex, RegexBuilder};

/// Maximum length of a pattern.
const MAX_PATTERN_BYTES: usize = 4_096;
/// Maximum size of a compiled pattern, which limits the time of a match.
const MAX_COMPILED_PATTERN_BYTES: usize = 256 << 10;

/// A pattern in the syntax of RE2, which must match a whole name.
#[derive(Clone, Debug)]
pub struct NamePattern(Regex);

impl NamePattern {
    /// The error is the reason that the pattern is invalid.
    pub fn compile(pattern: &str) -> Result<Self, String> {
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(format!("it is longer than {MAX_PATTERN_BYTES} bytes"));
        }
        let compile = |pattern: &str| {
            let compiled =
                RegexBuilder::new(pattern).size_limit(MAX_COMPILED_PATTERN_BYTES).build();
            compiled.map_err(|error| error.to_string())
        };
        let pattern = escape_quoted_parts(pattern);
        // A pattern such as `a)|(b` would be valid only inside the group that anchors it.
        compile(&pattern)?;
        compile(&format!("^(?:{pattern})$")).map(Self)
    }

    #[must_use]
    pub fn is_match(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}

/// Replaces `\Q...\E`, which Java's `Pattern.quote` writes and `regex_lite` lacks.
fn escape_quoted_parts(pattern: &str) -> String {
    let mut escaped = String::new();
    let mut rest = pattern;
    while let Some((before, after_backslash)) = rest.split_once('\\') {
        escaped.push_str(before);
        if let Some(quoted) = after_backslash.strip_prefix('Q') {
            let (literal, after_quote) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            escaped.push_str(&regex_lite::escape(literal));
            rest = after_quote;
        } else {
            // The escaped character can be a backslash, which starts no further escape.
            let mut characters = after_backslash.chars();
            escaped.push('\\');
            escaped.extend(characters.next());
            rest = characters.as_str();
        }
    }
    escaped + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_whole_names() {
        let cases = [
            ("orders.*", "orders-eu", true),
            ("orders", "orders-eu", false),
            ("a|b", "ab", false),
            ("(^a.*)|(^b)", "b", true),
            (r"\Qa.b\E-\d+", "a.b-12", true),
            (r"\Qa.b", "axb", false),
            (r"a\\?Q", "aQ", true),
            ("(?i)Orders", "orders", true),
        ];
        for (pattern, name, expected) in cases {
            assert_eq!(
                NamePattern::compile(pattern).unwrap().is_match(name),
                expected,
                "{pattern}"
            );
        }
    }

    #[test]
    fn invalid_or_oversized_pattern_is_rejected() {
        let long = "a".repeat(MAX_PATTERN_BYTES + 1);
        for pattern in ["[", "a)|(b", "(?=a)", "\\", "(a{1000}){1000}", &long] {
            assert!(NamePattern::compile(pattern).is_err(), "{pattern}");
        }
    }
}
