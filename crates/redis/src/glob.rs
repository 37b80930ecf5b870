//! The patterns of `KEYS` and `MATCH`.

/// Maximum size of a pattern. With that of a key, it bounds the time of a match.
pub(crate) const MAX_PATTERN_BYTES: usize = 2048;

/// Returns the bytes that every match starts with.
pub(crate) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    &pattern[..pattern.iter().take_while(|byte| !b"*?[\\".contains(byte)).count()]
}

pub(crate) fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Only the last `*` needs to be retried, which keeps the time quadratic.
    let mut retry = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            (pattern, retry) = (rest, Some((rest, text)));
        } else if let [byte, others @ ..] = text
            && let Some(rest) = match_one(pattern, *byte)
        {
            (pattern, text) = (rest, others);
        } else if pattern.is_empty() && text.is_empty() {
            return true;
        } else if let Some((rest, [_, shorter @ ..])) = retry {
            (pattern, text, retry) = (rest, shorter, Some((rest, shorter)));
        } else {
            return false;
        }
    }
}

/// Returns the rest of the pattern if its first element matches `byte`.
fn match_one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (mut class, is_negated) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => return Some(rest),
        [b'[', b'^', rest @ ..] => (rest, true),
        [b'[', rest @ ..] => (rest, false),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => {
            return (*literal == byte).then_some(rest);
        }
    };
    let mut is_member = false;
    loop {
        let (one, other, rest) = match class {
            [b']', rest @ ..] | rest @ [] => return (is_member != is_negated).then_some(rest),
            [b'\\', one, rest @ ..] => (one, one, rest),
            [one, b'-', other, rest @ ..] => (one, other, rest),
            [one, rest @ ..] => (one, one, rest),
        };
        is_member |= (one.min(other)..=one.max(other)).contains(&&byte);
        class = rest;
    }
}
