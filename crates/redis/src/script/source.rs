//! Translates a script from Lua 5.1 into Lua 5.4, and keeps its line numbers.
//!
//! - `a .. b` becomes `a .. __join .. b`. The metamethods of `__join` format numbers as 5.1 does, in
//!   which `10 / 2` is `5` and not `5.0`.
//! - An escape sequence that 5.1 does not know stands for its character.
//! - `<close>` becomes a syntax error, as in 5.1. Its handlers would run after the time limit.

use crate::error::{Error, Result, excerpt};

/// The local `_ENV` hides the upvalue, which a script could change for its next run.
const START: &[u8] = b"local _ENV, __join = _ENV, __join; ";

/// Returns the code after an optional `#!lua flags=...` line, and whether the flags allow writes.
pub(super) fn split_flags(text: &[u8]) -> Result<(&[u8], bool)> {
    let end = text.iter().take_while(|byte| **byte != b'\n').count();
    let Some(line) = text[..end].strip_prefix(b"#!") else { return Ok((text, true)) };
    let flags = match line.trim_ascii_end() {
        b"lua" => Some(&b""[..]),
        line => {
            line.strip_prefix(b"lua ").and_then(|it| it.trim_ascii_start().strip_prefix(b"flags="))
        }
    };
    // The other flags allow what is never prohibited here, or prohibit Cluster mode.
    let known =
        ["", "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
    let flags = flags.map(|flags| Vec::from_iter(flags.split(|byte| *byte == b',')));
    match flags
        .filter(|flags| flags.iter().all(|flag| known.iter().any(|it| it.as_bytes() == *flag)))
    {
        Some(flags) => Ok((&text[end..], !flags.contains(&&b"no-writes"[..]))),
        None => {
            Err(Error::generic(format_args!("Unexpected shebang in script: {}", excerpt(line))))
        }
    }
}

pub(super) fn translate(mut rest: &[u8]) -> Vec<u8> {
    let (mut out, mut previous) = (START.to_vec(), &b""[..]);
    while !rest.is_empty() {
        let token;
        (token, rest) = rest.split_at(token_len(rest).min(rest.len()));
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
    let while_ = |is: fn(&u8) -> bool| text.iter().take_while(|byte| is(byte)).count();
    match text {
        [b'-', b'-', comment @ ..] => long_bracket_len(comment)
            .map_or_else(|| while_(|it| !b"\r\n".contains(it)), |len| 2 + len),
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while let Some(byte) = text.get(at).filter(|byte| *byte != quote) {
                at += if *byte == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        [b'.', b'.', b'.', ..] => 3,
        [b'.', b'.', ..] => 2,
        _ => long_bracket_len(text)
            .unwrap_or_else(|| while_(|it| it.is_ascii_alphanumeric() || *it == b'_').max(1)),
    }
}

/// Returns the size of a string such as `[==[text]==]`.
fn long_bracket_len(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    let body = text[1 + level..].strip_prefix(b"[")?;
    let closing = [b"]", &text[1..=level], b"]"].concat();
    Some(memchr::memmem::find(body, &closing).unwrap_or(body.len()) + 2 * closing.len())
}

fn push_string(mut token: &[u8], out: &mut Vec<u8>) {
    while let Some(byte) = token.split_off_first() {
        let escaped = (*byte == b'\\').then(|| token.split_off_first()).flatten();
        if escaped.is_none_or(|it| it.is_ascii_digit() || b"abfnrtv\\\"'\r\n".contains(it)) {
            out.push(*byte);
        }
        out.extend(escaped);
    }
}
