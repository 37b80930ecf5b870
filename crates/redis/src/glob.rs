//! The patterns of `KEYS` and `MATCH`.

/// Maximum size of a pattern. With that of a key, it bounds the time of a match.
pub(crate) const MAX_PATTERN_BYTES: usize = 2048;

/// Returns the bytes that every match starts with.
pub(crate) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let len = pattern.iter().take_while(|byte| !b"*?[\\".contains(byte)).count();
    &pattern[..len]
}

/// The latest `*` of a match in progress.
struct Star<'a> {
    /// The pattern after the `*`.
    pattern: &'a [u8],
    /// The text after the bytes that the `*` covers so far.
    text: &'a [u8],
}

pub(crate) fn matches<'a>(mut pattern: &'a [u8], mut text: &'a [u8]) -> bool {
    // Only the last `*` needs to be retried, which keeps the time quadratic.
    let mut last_star = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            last_star = Some(Star { pattern, text });
        } else if let [byte, remaining_text @ ..] = text
            && let Some(remaining_pattern) = match_one(pattern, *byte)
        {
            pattern = remaining_pattern;
            text = remaining_text;
        } else if pattern.is_empty() && text.is_empty() {
            return true;
        } else if let Some(star) = &mut last_star
            && !star.text.is_empty()
        {
            // After a mismatch, the `*` covers one more byte.
            star.text = &star.text[1..];
            pattern = star.pattern;
            text = star.text;
        } else {
            return false;
        }
    }
}

/// Returns the rest of the pattern if its first element matches `byte`.
fn match_one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', class @ ..] => match_class(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// Like [`match_one`], for a pattern that starts after the `[` of a class. As in Redis, the end of
/// the pattern also closes the class.
fn match_class(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let is_negated = pattern.starts_with(b"^");
    let mut class = pattern.strip_prefix(b"^").unwrap_or(pattern);
    let mut is_member = false;
    loop {
        class = match class {
            [b']', rest @ ..] | rest @ [] => return (is_member != is_negated).then_some(rest),
            [b'\\', escaped, rest @ ..] => {
                is_member |= *escaped == byte;
                rest
            }
            // The ends of a range may be in either order.
            [first, b'-', last, rest @ ..] => {
                is_member |= (*first.min(last)..=*first.max(last)).contains(&byte);
                rest
            }
            [member, rest @ ..] => {
                is_member |= *member == byte;
                rest
            }
        };
    }
}
