//! The topics that a member subscribes to, by name and by pattern.

use std::collections::BTreeSet;

use regex_lite::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use crate::group::topics::{Topic, Topics};

/// Maximum length of the pattern of a subscription.
const MAX_PATTERN_BYTES: usize = 4_096;
/// Maximum size of a compiled pattern, which limits the time of a match.
const MAX_COMPILED_PATTERN_BYTES: usize = 256 << 10;
/// The memory of a string besides its text.
const STRING_BYTES: usize = 32;

/// A set of names that knows its memory, which the coordinator adds up for every request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub(super) struct Names {
    sorted: Vec<String>,
    bytes: usize,
}

impl From<Vec<String>> for Names {
    fn from(mut names: Vec<String>) -> Self {
        names.sort_unstable();
        names.dedup();
        names.shrink_to_fit();
        let bytes = names.iter().map(|name| STRING_BYTES + name.len()).sum();
        Self { sorted: names, bytes }
    }
}

impl From<Names> for Vec<String> {
    fn from(names: Names) -> Self {
        names.sorted
    }
}

/// Its encoding is part of the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Subscription {
    pub(super) names: Names,
    /// Empty if the member has none.
    pub(super) pattern: String,
    /// The prefixes of the member's token. Without any, it may read all topics.
    pub(super) prefixes: Names,
}

impl Subscription {
    pub(super) const fn size(&self) -> usize {
        self.names.bytes + self.pattern.len() + self.prefixes.bytes
    }

    /// Returns the subscribed topics that exist, and that the member may read.
    pub(super) fn resolve<'a>(&self, topics: &'a dyn Topics) -> Vec<Topic<'a>> {
        let mut resolved: Vec<_> =
            self.names.sorted.iter().filter_map(|name| topics.by_name(name)).collect();
        // A pattern is validated before it reaches the coordinator.
        if !self.pattern.is_empty()
            && let Ok(pattern) = compile_pattern(&self.pattern)
        {
            let named: BTreeSet<_> = resolved.iter().map(|topic| topic.id).collect();
            let others = topics.all().into_iter().filter(|topic| !named.contains(&topic.id));
            resolved.extend(others.filter(|topic| pattern.is_match(topic.name)));
        }
        resolved.retain(|topic| self.may_read(topic.name));
        resolved
    }

    fn may_read(&self, topic: &str) -> bool {
        let prefixes = &self.prefixes.sorted;
        prefixes.is_empty() || prefixes.iter().any(|prefix| topic.starts_with(prefix))
    }
}

/// Compiles a pattern in the syntax of RE2, which must match the whole name of a topic.
pub(super) fn compile_pattern(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!("it is longer than {MAX_PATTERN_BYTES} bytes"));
    }
    let compile = |pattern: &str| {
        let compiled = RegexBuilder::new(pattern).size_limit(MAX_COMPILED_PATTERN_BYTES).build();
        compiled.map_err(|error| error.to_string())
    };
    let pattern = escape_quoted_parts(pattern);
    // A pattern such as `a)|(b` would be valid only inside the group that anchors it.
    compile(&pattern)?;
    compile(&format!("^(?:{pattern})$"))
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
            assert_eq!(compile_pattern(pattern).unwrap().is_match(name), expected, "{pattern}");
        }
    }

    #[test]
    fn invalid_or_oversized_pattern_is_rejected() {
        let long = "a".repeat(MAX_PATTERN_BYTES + 1);
        for pattern in ["[", "a)|(b", "(?=a)", "\\", "(a{1000}){1000}", &long] {
            assert!(compile_pattern(pattern).is_err(), "{pattern}");
        }
    }
}
