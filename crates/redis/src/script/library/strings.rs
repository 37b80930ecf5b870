//! The functions of the library `string` whose originals can run for much longer than the time limit.

use mlua::{MultiValue, Value};

use super::{Failure, Invocation, Library, Outcome, c_string};
use crate::script::pattern::{self, Capture, Match};

/// `string.find` searches for plain text if the pattern has none of these.
const SPECIAL_BYTES: &[u8] = b"^$*+?.([%-";

/// `search` is for `gmatch` and `gsub`. It is `find` without the search for plain text.
pub(super) const FUNCTIONS: Library =
    &[("find", find), ("match", match_), ("rep", rep), ("search", search)];

/// Returns the offset in `text` that the third argument stands for.
fn start_offset(call: &Invocation<'_>, text: &[u8]) -> Outcome<usize> {
    let len = text.len() as i64;
    let start = call.integer_or(3, 1)?;
    let offset = if start < 0 { start + len } else { start - 1 };
    Ok(offset.clamp(0, len) as usize)
}

/// Matches the second argument against `text`. As in Lua 5.1, a pattern ends at a zero byte.
fn first_match(call: &Invocation<'_>, text: &[u8]) -> Outcome<Option<Match>> {
    let pattern = call.string(2)?;
    let pattern = pattern.as_bytes();
    let pattern = c_string(&pattern);
    let start = start_offset(call, text)?;
    if !has_special_bytes(pattern) && !pattern.contains(&b')') {
        return Ok(pattern::find_plain(text, pattern, start));
    }
    pattern::find(text, pattern, start, &|| call.limits.is_overdue()).map_err(Failure::raised)
}

fn has_special_bytes(pattern: &[u8]) -> bool {
    pattern.iter().any(|byte| SPECIAL_BYTES.contains(byte))
}

fn captures(call: &Invocation<'_>, text: &[u8], captures: Vec<Capture>) -> Outcome {
    let convert = |capture: Capture| match capture {
        Capture::Text(range) => call.new_string(&text[range]),
        Capture::Open(offset) | Capture::Position(offset) => Ok(Value::Integer(offset as i64 + 1)),
    };
    captures.into_iter().map(convert).collect()
}

/// Returns the positions of the first and the last byte of a match, followed by its captures.
fn positions(call: &Invocation<'_>, text: &[u8], found: Option<Match>) -> Outcome {
    let Some(found) = found else { return call.results(Value::Nil) };
    let captures: MultiValue = captures(call, text, found.captures)?;
    call.results((found.range.start + 1, found.range.end, captures))
}

/// `string.find(text, pattern [, start [, is_plain]])`
fn find(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    let pattern = call.string(2)?;
    let pattern = pattern.as_bytes();
    let is_plain = !matches!(call.value(4), Value::Nil | Value::Boolean(false));
    let found = if is_plain || !has_special_bytes(c_string(&pattern)) {
        pattern::find_plain(&text, &pattern, start_offset(call, &text)?)
    } else {
        first_match(call, &text)?
    };
    positions(call, &text, found)
}

fn search(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    positions(call, &text, first_match(call, &text)?)
}

/// `string.match(text, pattern [, start])`
fn match_(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    match first_match(call, &text)? {
        None => call.results(Value::Nil),
        Some(found) if found.captures.is_empty() => {
            call.results(call.new_string(&text[found.range])?)
        }
        Some(found) => captures(call, &text, found.captures),
    }
}

/// `string.rep(text, count)`
fn rep(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    let count = usize::try_from(call.integer(2)? as i32).unwrap_or(0);
    call.limits.check_buffer(text.len().saturating_mul(count))?;
    call.results(call.new_string(&text.repeat(count))?)
}
