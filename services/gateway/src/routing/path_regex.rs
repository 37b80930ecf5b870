//! The condition `match.path_regex`. Matching takes linear time and bounded memory.

use regex::bytes::{Regex, RegexBuilder};

const MAX_PATTERN_BYTES: usize = 1024;
/// Size limit of a compiled expression, and of its cache.
const MAX_COMPILED_BYTES: usize = 256 * 1024;

#[derive(Debug)]
pub(super) struct PathRegex {
    exact: Regex,
    ignoring_case: Regex,
}

impl PathRegex {
    pub(super) fn new(pattern: &str) -> Result<Self, String> {
        if !(1..=MAX_PATTERN_BYTES).contains(&pattern.len()) {
            return Err(format!("the expression must have 1 to {MAX_PATTERN_BYTES} bytes"));
        }
        let pattern = pattern.trim();
        if pattern.is_empty() || !pattern.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("percent-encode spaces and non-ASCII characters, as clients do".to_owned());
        }
        let mut builder = RegexBuilder::new(pattern);
        builder.unicode(false).size_limit(MAX_COMPILED_BYTES).dfa_size_limit(MAX_COMPILED_BYTES);
        // The lines before the last one repeat the pattern.
        let cause = |error: regex::Error| {
            let message = error.to_string();
            message.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
        };
        let exact = builder.build().map_err(cause)?;
        let ignoring_case = builder.case_insensitive(true).build().map_err(cause)?;
        Ok(Self { exact, ignoring_case })
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        self.exact.is_match(path.as_bytes())
    }

    /// Matches a folded path, which has lost its case and its trailing slash.
    pub(super) fn matches_folded(&self, path: &str) -> bool {
        self.ignoring_case.is_match(path.as_bytes())
            || self.ignoring_case.is_match(format!("{path}/").as_bytes())
    }
}
