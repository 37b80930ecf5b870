//! Translates a script from Lua 5.1 into Lua 5.4, and keeps its line numbers.
//!
//! - `a .. b` becomes `a .. __join .. b`. The metamethods of `__join` format numbers as 5.1 does, in
//!   which `10 / 2` is `5` and not `5.0`.
//! - An escape sequence that 5.1 does not know stands for its character.
//! - `<close>` becomes a syntax error, as in 5.1. Its handlers would run after the time limit.

use crate::error::{Error, Result, excerpt};

/// The local `_ENV` hides the upvalue, which a script could change for its next run.
const START: &[u8] = b"local _ENV, __join = _ENV, __join; ";

/// The flags of a `#!lua` line. Apart from `no-writes`, they allow what is never prohibited here, or
/// prohibit Cluster mode.
const KNOWN_FLAGS: [&[u8]; 6] =
    [b"", b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

/// A script without its optional first line `#!lua flags=...`.
pub(super) struct Parts<'a> {
    pub(super) code: &'a [u8],
    /// The flags allow commands that write.
    pub(super) may_write: bool,
}

pub(super) fn split_flags(text: &[u8]) -> Result<Parts<'_>> {
    // The code keeps the line break, so that its line numbers stay.
    let line_len = memchr::memchr(b'\n', text).unwrap_or(text.len());
    let (first_line, code) = text.split_at(line_len);
    let Some(shebang) = first_line.strip_prefix(b"#!") else {
        return Ok(Parts { code: text, may_write: true });
    };
    let unexpected =
        || Error::generic(format_args!("Unexpected shebang in script: {}", excerpt(shebang)));
    let flags = flag_list(shebang).ok_or_else(unexpected)?;
    let mut may_write = true;
    for flag in flags.split(|byte| *byte == b',') {
        if !KNOWN_FLAGS.contains(&flag) {
            return Err(unexpected());
        }
        if flag == b"no-writes" {
            may_write = false;
        }
    }
    Ok(Parts { code, may_write })
}

/// Returns the comma-separated flags of `lua` or `lua flags=...`, or `None` for any other line.
fn flag_list(shebang: &[u8]) -> Option<&[u8]> {
    let shebang = shebang.trim_ascii_end();
    if shebang == b"lua" {
        return Some(b"");
    }
    let options = shebang.strip_prefix(b"lua ")?;
    options.trim_ascii_start().strip_prefix(b"flags=")
}

pub(super) fn translate(mut rest: &[u8]) -> Vec<u8> {
    let mut out = START.to_vec();
    // The last token that is neither a comment nor whitespace.
    let mut previous: &[u8] = b"";
    while !rest.is_empty() {
        let (token, after_token) = rest.split_at(token_len(rest).min(rest.len()));
        rest = after_token;
        match token {
            b".." => out.extend(b".. __join .."),
            b"close" if previous == b"<" => out.extend(b"(close)"),
            [b'"' | b'\'', ..] => push_string(token, &mut out),
            _ => out.extend(token),
        }
        if !token.starts_with(b"--") && !matches!(token, [b' ' | b'\t'..=b'\r']) {
            previous = token;
        }
    }
    out
}

/// Returns the size of the first token. An unfinished one may exceed the text.
fn token_len(text: &[u8]) -> usize {
    match text {
        [b'-', b'-', comment @ ..] => {
            let line_len = || memchr::memchr2(b'\r', b'\n', comment).unwrap_or(comment.len());
            b"--".len() + long_bracket_len(comment).unwrap_or_else(line_len)
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while let Some(byte) = text.get(at).filter(|byte| *byte != quote) {
                at += if *byte == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        [b'.', b'.', b'.', ..] => 3,
        [b'.', b'.', ..] => 2,
        _ => long_bracket_len(text).unwrap_or_else(|| name_len(text).max(1)),
    }
}

/// Returns the size of the name or the number that `text` starts with.
fn name_len(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count()
}

/// Returns the size of a string such as `[==[text]==]`.
fn long_bracket_len(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    let body = text[1 + level..].strip_prefix(b"[")?;
    let closing = [b"]", &text[1..=level], b"]"].concat();
    Some(memchr::memmem::find(body, &closing).unwrap_or(body.len()) + 2 * closing.len())
}

/// Copies a quoted string, without the backslash of each escape sequence that 5.1 does not know.
fn push_string(mut token: &[u8], out: &mut Vec<u8>) {
    while let Some(&byte) = token.split_off_first() {
        if byte == b'\\'
            && let Some(&escaped) = token.split_off_first()
        {
            let is_known = escaped.is_ascii_digit() || b"abfnrtv\\\"'\r\n".contains(&escaped);
            if is_known {
                out.push(b'\\');
            }
            out.push(escaped);
        } else {
            out.push(byte);
        }
    }
}
