//! The grammar of live subjects, patterns, queue group names and inboxes. It is that of NATS.
//!
//! A subject is UTF-8 text without white space, in tokens that dots separate. In a pattern, the
//! token `*` matches one token, and a final `>` matches one or more.

/// Maximum length of a live subject, a pattern or the name of a queue group.
pub const MAX_SUBJECT_BYTES: usize = 4_096;

/// Maximum number of tokens of a pattern. It bounds the recursion of a match.
pub const MAX_PATTERN_TOKENS: usize = 256;

/// The start of every subject on which a client receives replies.
pub const INBOX_PREFIX: &str = "_INBOX.";

/// Minimum length of the second token of a private inbox. NATS clients use 22 random characters.
pub const MIN_INBOX_ID_BYTES: usize = 16;

pub(super) const ONE_TOKEN: &str = "*";
pub(super) const REMAINING_TOKENS: &str = ">";

/// The reason why a text is not a live subject, a pattern or the name of a queue group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidSubject {
    #[error("it is empty")]
    Empty,
    #[error("it is longer than {MAX_SUBJECT_BYTES} bytes")]
    TooLong,
    #[error("it has more than {MAX_PATTERN_TOKENS} tokens")]
    TooManyTokens,
    #[error("it is not valid UTF-8")]
    NotUtf8,
    #[error("it contains white space")]
    WhiteSpace,
    #[error("it starts or ends with a dot, or has two dots in a row")]
    EmptyToken,
    #[error("`>` must be its last token")]
    MisplacedWildcard,
}

/// Checks the name of a queue group.
///
/// # Errors
///
/// If the name is empty or too long, is not UTF-8, or contains white space.
pub fn check_group(name: &[u8]) -> Result<&str, InvalidSubject> {
    if name.is_empty() {
        return Err(InvalidSubject::Empty);
    }
    if name.len() > MAX_SUBJECT_BYTES {
        return Err(InvalidSubject::TooLong);
    }
    // A fold without an early exit compiles to vector instructions.
    let has_low_byte = name.iter().fold(false, |found, byte| found | (*byte <= b' '));
    if has_low_byte && name.iter().any(u8::is_ascii_whitespace) {
        return Err(InvalidSubject::WhiteSpace);
    }
    str::from_utf8(name).map_err(|_| InvalidSubject::NotUtf8)
}

/// Checks the subject of a message. The tokens `*` and `>` are ordinary text in it, as in nats-server.
///
/// # Errors
///
/// Like [`check_group`], and if a token is empty.
pub fn check_subject(subject: &[u8]) -> Result<&str, InvalidSubject> {
    let text = check_group(subject)?;
    let pairs = subject.iter().zip(&subject[1..]);
    let has_two_dots = pairs.fold(false, |found, (a, b)| found | ((*a == b'.') & (*b == b'.')));
    if has_two_dots || text.starts_with('.') || text.ends_with('.') {
        return Err(InvalidSubject::EmptyToken);
    }
    Ok(text)
}

/// Checks the pattern of a subscription.
///
/// # Errors
///
/// Like [`check_subject`], and if it has too many tokens or a token follows `>`.
pub fn check_pattern(pattern: &[u8]) -> Result<&str, InvalidSubject> {
    let text = check_subject(pattern)?;
    if text.split('.').count() > MAX_PATTERN_TOKENS {
        return Err(InvalidSubject::TooManyTokens);
    }
    if text.rsplit('.').skip(1).any(|token| token == REMAINING_TOKENS) {
        return Err(InvalidSubject::MisplacedWildcard);
    }
    Ok(text)
}

fn is_wildcard(token: &str) -> bool {
    token == ONE_TOKEN || token == REMAINING_TOKENS
}

/// Returns true if no token is a wildcard.
#[must_use]
pub fn is_literal(pattern: &str) -> bool {
    !pattern.split('.').any(is_wildcard)
}

/// Returns the text before the first wildcard, with which every matching subject starts.
#[must_use]
pub fn literal_prefix(pattern: &str) -> &str {
    let mut end = 0;
    for token in pattern.split('.') {
        if is_wildcard(token) {
            return &pattern[..end];
        }
        end += token.len() + 1;
    }
    pattern
}

/// Returns true if `pattern` matches `subject`.
#[must_use]
pub fn matches(pattern: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for expected in pattern.split('.') {
        let Some(token) = tokens.next() else { return false };
        if expected == REMAINING_TOKENS {
            return true;
        }
        if expected != ONE_TOKEN && expected != token {
            return false;
        }
    }
    tokens.next().is_none()
}

/// Returns true if some subject matches both patterns.
#[must_use]
pub fn overlaps(first: &str, second: &str) -> bool {
    let mut first = first.split('.');
    let mut second = second.split('.');
    loop {
        match (first.next(), second.next()) {
            (None, None)
            | (Some(REMAINING_TOKENS), Some(_))
            | (Some(_), Some(REMAINING_TOKENS)) => return true,
            (Some(a), Some(b)) if a == b || a == ONE_TOKEN || b == ONE_TOKEN => {}
            _ => return false,
        }
    }
}

/// Returns true if a subject or pattern starts with [`INBOX_PREFIX`].
#[must_use]
#[inline]
pub fn is_inbox(subject: &[u8]) -> bool {
    subject.starts_with(INBOX_PREFIX.as_bytes())
}

/// Returns the second token of an inbox subject or pattern, if it is too long to be guessed.
#[must_use]
pub fn inbox_id(subject: &[u8]) -> Option<&[u8]> {
    let rest = subject.strip_prefix(INBOX_PREFIX.as_bytes())?;
    let id = rest.split(|byte| *byte == b'.').next()?;
    (id.len() >= MIN_INBOX_ID_BYTES).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_accepts_any_text_without_white_space() {
        for subject in ["a", "$SRV.PING", "größe.日本", "a*.>b", "a.*", "a.>.b", "a/b:c\u{1}"] {
            assert_eq!(check_subject(subject.as_bytes()), Ok(subject));
        }
    }

    #[test]
    fn invalid_pattern_names_its_fault() {
        let long = "a".repeat(MAX_SUBJECT_BYTES + 1);
        let deep = "a.".repeat(MAX_PATTERN_TOKENS) + "a";
        let cases: [(&[u8], _); 11] = [
            (b"", InvalidSubject::Empty),
            (long.as_bytes(), InvalidSubject::TooLong),
            (deep.as_bytes(), InvalidSubject::TooManyTokens),
            (b"a.\xff", InvalidSubject::NotUtf8),
            (b"a b", InvalidSubject::WhiteSpace),
            (b"a\r\nPUB", InvalidSubject::WhiteSpace),
            (b"a\tb", InvalidSubject::WhiteSpace),
            (b".a", InvalidSubject::EmptyToken),
            (b"a.", InvalidSubject::EmptyToken),
            (b"a..b", InvalidSubject::EmptyToken),
            (b"a.>.b", InvalidSubject::MisplacedWildcard),
        ];
        for (pattern, fault) in cases {
            assert_eq!(check_pattern(pattern), Err(fault), "{}", pattern.escape_ascii());
        }
        assert!(check_pattern(&long.as_bytes()[1..]).is_ok());
        assert!(check_pattern(&deep.as_bytes()[2..]).is_ok());
    }

    #[test]
    fn literal_prefix_ends_before_first_wildcard() {
        let cases = [(">", ""), ("*.a", ""), ("a.*.b", "a."), ("a.b.>", "a.b."), ("a*.b", "a*.b")];
        for (pattern, prefix) in cases {
            assert_eq!(literal_prefix(pattern), prefix);
            assert_eq!(is_literal(pattern), pattern == prefix);
        }
    }

    #[test]
    fn wildcards_match_whole_tokens() {
        for (pattern, subject) in [("a.*", "a.b"), ("a.>", "a.b.c"), (">", "a"), ("*.*", "a.>")] {
            assert!(matches(pattern, subject), "{pattern} {subject}");
        }
        for (pattern, subject) in [("a.*", "a"), ("a.*", "a.b.c"), ("a.>", "a"), ("a*", "ab")] {
            assert!(!matches(pattern, subject), "{pattern} {subject}");
        }
    }

    #[test]
    fn inbox_id_is_long_literal_second_token() {
        assert_eq!(inbox_id(b"_INBOX.0123456789abcdef.*"), Some(&b"0123456789abcdef"[..]));
        assert_eq!(inbox_id(b"_INBOX.0123456789abcdef"), Some(&b"0123456789abcdef"[..]));
        for subject in ["_INBOX.>", "_INBOX.*.0123456789abcdef", "_INBOX.short.0123456789abcdef"] {
            assert_eq!(inbox_id(subject.as_bytes()), None);
        }
    }
}
