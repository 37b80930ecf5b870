//! Wildcard patterns over topic names, which consist of dot-separated tokens.
//!
//! The grammar is that of NATS subjects, <https://docs.nats.io/nats-concepts/subjects>: `*` matches
//! one token, and a final `>` matches one or more. Matching takes one pass without backtracking.

use std::fmt;
use std::str::FromStr;

/// Maximum length of a pattern, in bytes. It exceeds the longest name.
pub const MAX_PATTERN_BYTES: usize = 128;

/// A validated wildcard pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    text: Box<str>,
}

/// The reason why a pattern is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPattern {
    /// Too short or too long.
    #[error("a pattern must be 1 to {MAX_PATTERN_BYTES} bytes long")]
    Length,
    /// A wildcard is only part of a token.
    #[error("`*` and `>` must be whole tokens between dots: write orders.*.created, not orders.v*")]
    Wildcard,
    /// A token follows `>`.
    #[error("`>` must be the last token of a pattern")]
    Rest,
    /// Neither a wildcard nor part of a name.
    #[error(
        "invalid character {0:?} in the pattern: topic names use A-Z, a-z, 0-9, `.`, `_` and `-`"
    )]
    Character(char),
}

impl Pattern {
    /// Returns true if the pattern matches `subject`.
    #[must_use]
    pub fn matches(&self, subject: &str) -> bool {
        let mut tokens = subject.split('.');
        for expected in self.text.split('.') {
            let Some(token) = tokens.next() else { return false };
            match expected {
                ">" => return true,
                "*" => {}
                name if name == token => {}
                _ => return false,
            }
        }
        tokens.next().is_none()
    }
}

impl FromStr for Pattern {
    type Err = InvalidPattern;

    fn from_str(text: &str) -> Result<Self, InvalidPattern> {
        if text.is_empty() || text.len() > MAX_PATTERN_BYTES {
            return Err(InvalidPattern::Length);
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-*>".contains(c);
        if let Some(other) = text.chars().find(|character| !is_allowed(*character)) {
            return Err(InvalidPattern::Character(other));
        }
        let mut tokens = text.split('.').peekable();
        while let Some(token) = tokens.next() {
            if token == ">" && tokens.peek().is_some() {
                return Err(InvalidPattern::Rest);
            }
            if token.len() > 1 && token.contains(['*', '>']) {
                return Err(InvalidPattern::Wildcard);
            }
        }
        Ok(Self { text: text.into() })
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The reference matcher.
    fn naive(pattern: &[&str], subject: &[&str]) -> bool {
        match (pattern, subject) {
            ([], []) | ([">"], [_, ..]) => true,
            (["*", pattern @ ..], [_, subject @ ..]) => naive(pattern, subject),
            ([expected, pattern @ ..], [token, subject @ ..]) => {
                expected == token && naive(pattern, subject)
            }
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn pattern_agrees_with_naive_matcher(
            pattern in proptest::collection::vec(prop_oneof!["[ab]{0,2}", Just("*".to_owned())], 1..5),
            rest in any::<bool>(),
            subject in proptest::collection::vec("[ab]{0,2}", 1..6),
        ) {
            let mut pattern: Vec<&str> = pattern.iter().map(String::as_str).collect();
            if rest {
                pattern.push(">");
            }
            let subject: Vec<&str> = subject.iter().map(String::as_str).collect();
            prop_assume!(pattern != [""]);
            let parsed: Pattern = pattern.join(".").parse().expect("the pattern is valid");
            prop_assert_eq!(parsed.matches(&subject.join(".")), naive(&pattern, &subject));
        }
    }

    #[test]
    fn invalid_pattern_is_rejected_with_reason() {
        for (text, reason) in [
            ("", InvalidPattern::Length),
            (&"a".repeat(MAX_PATTERN_BYTES + 1), InvalidPattern::Length),
            ("orders.v*", InvalidPattern::Wildcard),
            ("orders.>>", InvalidPattern::Wildcard),
            (">.created", InvalidPattern::Rest),
            ("orders/created", InvalidPattern::Character('/')),
        ] {
            assert_eq!(text.parse::<Pattern>(), Err(reason), "{text:?}");
        }
        for text in [">", "*", "*.*", "orders.*.created", "a.b.>"] {
            assert_eq!(
                text.parse::<Pattern>().map(|pattern| pattern.to_string()),
                Ok(text.to_owned())
            );
        }
    }
}
