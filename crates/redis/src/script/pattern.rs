//! Lua's pattern matching, as section 5.4.1 of the manual of 5.1 defines it.
//!
//! The interpreter's own matcher cannot be interrupted, and a short pattern can keep it busy for
//! days. This one checks the script's time limit.

use std::ops::Range;

const MAX_DEPTH: usize = 200;
const MAX_CAPTURES: usize = 32;
const STEPS_PER_CHECK: usize = 1 << 14;

/// The error is a message for the script.
type Result<T> = std::result::Result<T, &'static str>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    Open(usize),
    Text(Range<usize>),
    Position(usize),
}

/// Returns the first match at or after `start`, and its captures.
pub(super) fn find(
    text: &[u8],
    pattern: &[u8],
    start: usize,
    is_overdue: &dyn Fn() -> bool,
) -> Result<Option<(Range<usize>, Vec<Capture>)>> {
    let (pattern, last) =
        pattern.strip_prefix(b"^").map_or((pattern, text.len()), |rest| (rest, start));
    let mut matcher = Matcher { text, captures: Vec::new(), steps: 0, is_overdue };
    for start in start..=last.min(text.len()) {
        if let Some(end) = matcher.run(start, pattern, 0)? {
            return match matcher.captures.iter().any(|it| matches!(it, Capture::Open(_))) {
                true => Err("unfinished capture"),
                false => Ok(Some((start..end, matcher.captures))),
            };
        }
    }
    Ok(None)
}

struct Matcher<'a> {
    text: &'a [u8],
    captures: Vec<Capture>,
    steps: usize,
    is_overdue: &'a dyn Fn() -> bool,
}

impl Matcher<'_> {
    fn spend(&mut self, steps: usize) -> Result<()> {
        self.steps += steps + 1;
        if self.steps < STEPS_PER_CHECK {
            return Ok(());
        }
        self.steps = 0;
        if (self.is_overdue)() { Err("time limit exceeded") } else { Ok(()) }
    }

    fn is_in(&mut self, class: &[u8], at: usize) -> Result<bool> {
        self.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| contains(class, *byte)))
    }

    /// Returns the end of a match of `pattern` that starts at `at`.
    fn run(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Result<Option<usize>> {
        if depth > MAX_DEPTH {
            return Err("pattern too complex");
        }
        loop {
            self.spend(1)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err("unbalanced pattern"),
                [b'%', b'f', set @ ..] => {
                    let (set, rest) = split_class(set)?;
                    self.spend(set.len())?;
                    let has = |at: usize| contains(set, self.text.get(at).copied().unwrap_or(0));
                    ((!has(at.wrapping_sub(1)) && has(at)).then_some(at), rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated(at, *digit)?, rest),
                _ => match split_class(pattern)? {
                    (class, [kind @ (b'*' | b'+' | b'-' | b'?'), rest @ ..]) => {
                        return self.quantified(at, class, *kind, rest, depth + 1);
                    }
                    (class, rest) => (self.is_in(class, at)?.then_some(at + 1), rest),
                },
            };
            let Some(next) = next else { return Ok(None) };
            (at, pattern) = (next, rest);
        }
    }

    fn quantified(
        &mut self,
        at: usize,
        class: &[u8],
        kind: u8,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut end = at;
        while kind != b'?' || end == at {
            if kind == b'-'
                && let Some(found) = self.run(end, rest, depth)?
            {
                return Ok(Some(found));
            }
            if !self.is_in(class, end)? {
                break;
            }
            end += 1;
        }
        let shorter = (at + usize::from(kind == b'+')..=end).rev().take_while(|_| kind != b'-');
        shorter.map(|end| self.run(end, rest, depth)).find_map(Result::transpose).transpose()
    }

    fn open(
        &mut self,
        capture: Capture,
        at: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == MAX_CAPTURES {
            return Err("too many captures");
        }
        self.captures.push(capture);
        let end = self.run(at, rest, depth + 1)?;
        self.captures.pop_if(|_| end.is_none());
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Result<Option<usize>> {
        let open =
            self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
                Capture::Open(start) => Some((index, *start)),
                _ => None,
            });
        let (index, start) = open.ok_or("invalid pattern capture")?;
        self.captures[index] = Capture::Text(start..at);
        let end = self.run(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        let Some(inner) = self.text[at..].strip_prefix(&[open]) else { return Ok(None) };
        let mut level = 1;
        let len = inner.iter().position(|byte| {
            level += if *byte == close { -1 } else { i32::from(*byte == open) };
            level == 0
        });
        self.spend(len.unwrap_or(inner.len()))?;
        Ok(len.map(|len| at + len + 2))
    }

    fn repeated(&mut self, at: usize, digit: u8) -> Result<Option<usize>> {
        let Some(Capture::Text(range)) =
            self.captures.get(usize::from(digit.wrapping_sub(b'1'))).cloned()
        else {
            return Err("invalid capture index");
        };
        self.spend(range.len())?;
        Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(at + range.len()))
    }
}

/// Splits off the class of single bytes that a pattern starts with.
fn split_class(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let mut len = 1 + usize::from(pattern.starts_with(b"%") || pattern.starts_with(b"[^"));
    if pattern.starts_with(b"[") {
        // The first member of a set may be `]`.
        let first = len;
        while let Some(byte) = pattern.get(len).filter(|byte| **byte != b']' || len == first) {
            len += 1 + usize::from(*byte == b'%');
        }
        len += 1;
    }
    pattern.split_at_checked(len).ok_or("malformed pattern")
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_named(*name, byte),
        [b'[', b'^', members @ .., b']'] => !is_member(members, byte),
        [b'[', members @ .., b']'] => is_member(members, byte),
        _ => class == [byte],
    }
}

fn is_member(mut members: &[u8], byte: u8) -> bool {
    loop {
        members = match members {
            [] => return false,
            [b'%', name, rest @ ..] if !is_named(*name, byte) => rest,
            [b'%', _, ..] => return true,
            [low, b'-', high, rest @ ..] if !(*low..=*high).contains(&byte) => rest,
            [_, b'-', _, ..] => return true,
            [member, rest @ ..] if *member != byte => rest,
            _ => return true,
        };
    }
}

fn is_named(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member == name.is_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        /// Lua's own matcher is the reference.
        #[test]
        fn matches_equal_those_of_lua(
            text in "[ab1 ()]{0,8}",
            pattern in r"(\^)?([ab1.*+?$()-]|%[adsW12(]|%b\(\)|%f\[%w\]|\[\^?[ab%d-]{1,3}\]){0,6}",
        ) {
            let lua = mlua::Lua::new();
            let reference = lua.load("local t, p = ...; return pcall(string.find, t, p)");
            let (is_valid, start, end): (bool, mlua::Value, Option<usize>) = reference.call((&*text, &*pattern)).unwrap();
            let found = find(text.as_bytes(), pattern.as_bytes(), 0, &|| false);
            // Lua searches for plain text if the pattern has no special character but `)`.
            if is_valid && found.is_ok() {
                let expected = start.as_usize().zip(end).map(|(start, end)| start - 1..end);
                prop_assert_eq!(found.unwrap().map(|(range, _)| range), expected);
            } else {
                prop_assert!(!is_valid || pattern.contains([')', '%']));
            }
        }
    }
}
