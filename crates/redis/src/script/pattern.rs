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
    /// A capture that starts at this offset, and whose `)` has not been reached.
    Open(usize),
    Text(Range<usize>),
    /// The empty capture `()`, which yields its offset.
    Position(usize),
}

pub(super) struct Match {
    pub(super) range: Range<usize>,
    pub(super) captures: Vec<Capture>,
}

/// The suffix that repeats a class of single bytes.
#[derive(Clone, Copy)]
enum Quantifier {
    /// `*`
    ZeroOrMore,
    /// `+`
    OneOrMore,
    /// `?`
    Optional,
    /// `-`
    Shortest,
}

impl Quantifier {
    const fn parse(suffix: u8) -> Option<Self> {
        match suffix {
            b'*' => Some(Self::ZeroOrMore),
            b'+' => Some(Self::OneOrMore),
            b'?' => Some(Self::Optional),
            b'-' => Some(Self::Shortest),
            _ => None,
        }
    }
}

/// Returns the first occurrence of `needle` at or after `start`.
pub(super) fn find_plain(text: &[u8], needle: &[u8], start: usize) -> Option<Match> {
    let offset = start + memchr::memmem::find(&text[start..], needle)?;
    Some(Match { range: offset..offset + needle.len(), captures: Vec::new() })
}

/// Returns the first match at or after `start`.
pub(super) fn find(
    text: &[u8],
    pattern: &[u8],
    start: usize,
    is_overdue: &dyn Fn() -> bool,
) -> Result<Option<Match>> {
    let is_anchored = pattern.starts_with(b"^");
    let pattern = pattern.strip_prefix(b"^").unwrap_or(pattern);
    let last_start = if is_anchored { start.min(text.len()) } else { text.len() };
    let mut matcher = Matcher { text, captures: Vec::new(), steps: 0, is_overdue };
    for start in start..=last_start {
        let Some(end) = matcher.run(start, pattern, 0)? else { continue };
        if matcher.captures.iter().any(|capture| matches!(capture, Capture::Open(_))) {
            return Err("unfinished capture");
        }
        return Ok(Some(Match { range: start..end, captures: matcher.captures }));
    }
    Ok(None)
}

/// A backtracking matcher. Its methods take an offset `at` in the text, and return the offset after
/// their match, or `None` for a mismatch.
struct Matcher<'a> {
    text: &'a [u8],
    captures: Vec<Capture>,
    steps: usize,
    is_overdue: &'a dyn Fn() -> bool,
}

impl Matcher<'_> {
    /// Counts work, and checks the time limit at intervals.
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
            // An element that can match in only one way moves `pattern` on and yields the next offset.
            // The others recurse, so that they can backtrack.
            let next = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => {
                    pattern = rest;
                    self.balanced(at, *open, *close)?
                }
                [b'%', b'b', ..] => return Err("unbalanced pattern"),
                [b'%', b'f', rest @ ..] => {
                    if !rest.starts_with(b"[") {
                        return Err("missing '[' after '%f' in pattern");
                    }
                    pattern = rest;
                    let set = take_class(&mut pattern)?;
                    self.frontier(at, set)?
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    pattern = rest;
                    self.back_reference(at, *digit)?
                }
                _ => {
                    let class = take_class(&mut pattern)?;
                    if let [suffix, rest @ ..] = pattern
                        && let Some(quantifier) = Quantifier::parse(*suffix)
                    {
                        return self.quantified(at, class, quantifier, rest, depth + 1);
                    }
                    self.is_in(class, at)?.then_some(at + 1)
                }
            };
            let Some(next) = next else { return Ok(None) };
            at = next;
        }
    }

    /// Matches a repeated `class`, followed by `rest`.
    fn quantified(
        &mut self,
        at: usize,
        class: &[u8],
        quantifier: Quantifier,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let counts = match quantifier {
            Quantifier::ZeroOrMore => 0..=usize::MAX,
            Quantifier::OneOrMore => 1..=usize::MAX,
            Quantifier::Optional => 0..=1,
            Quantifier::Shortest => return self.shortest(at, class, rest, depth),
        };
        let mut longest = 0;
        while longest < *counts.end() && self.is_in(class, at + longest)? {
            longest += 1;
        }
        for count in (*counts.start()..=longest).rev() {
            if let Some(end) = self.run(at + count, rest, depth)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Matches as few bytes of `class` as `rest` allows.
    fn shortest(
        &mut self,
        mut at: usize,
        class: &[u8],
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        loop {
            if let Some(end) = self.run(at, rest, depth)? {
                return Ok(Some(end));
            }
            if !self.is_in(class, at)? {
                return Ok(None);
            }
            at += 1;
        }
    }

    /// Matches `%f`: the empty string between a byte outside `set` and a byte in it. Both ends of the
    /// text count as the byte 0.
    fn frontier(&mut self, at: usize, set: &[u8]) -> Result<Option<usize>> {
        self.spend(set.len())?;
        let previous = if at == 0 { 0 } else { self.text[at - 1] };
        let current = self.text.get(at).copied().unwrap_or(0);
        let is_frontier = !contains(set, previous) && contains(set, current);
        Ok(is_frontier.then_some(at))
    }

    /// Starts a capture, and removes it again if `rest` does not match.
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
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    /// Ends the innermost open capture, and opens it again if `rest` does not match.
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

    /// Matches `%bxy`: the text from `open` to the `close` that balances it.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        let Some(inner) = self.text[at..].strip_prefix(&[open]) else { return Ok(None) };
        let mut level = 1;
        let len = inner.iter().position(|byte| {
            if *byte == close {
                level -= 1;
            } else if *byte == open {
                level += 1;
            }
            level == 0
        });
        self.spend(len.unwrap_or(inner.len()))?;
        Ok(len.map(|len| at + len + 2))
    }

    /// Matches `%1` to `%9`: the text of an earlier capture.
    fn back_reference(&mut self, at: usize, digit: u8) -> Result<Option<usize>> {
        let index = usize::from(digit.wrapping_sub(b'1'));
        let Some(Capture::Text(range)) = self.captures.get(index).cloned() else {
            return Err("invalid capture index");
        };
        self.spend(range.len())?;
        Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(at + range.len()))
    }
}

/// Removes the class of single bytes that `pattern` starts with, such as `a`, `%d` or `[^a-z]`.
fn take_class<'a>(pattern: &mut &'a [u8]) -> Result<&'a [u8]> {
    let len = match *pattern {
        [b'%', ..] => 2,
        [b'[', b'^', members @ ..] => 2 + set_len(members),
        [b'[', members @ ..] => 1 + set_len(members),
        _ => 1,
    };
    let problem = match *pattern {
        [b'%', ..] => "malformed pattern (ends with '%')",
        _ => "malformed pattern (missing ']')",
    };
    pattern.split_off(..len).ok_or(problem)
}

/// Returns the size of the members of a set with its `]`. An unfinished set exceeds `members`.
fn set_len(members: &[u8]) -> usize {
    let mut len = 0;
    while let Some(&byte) = members.get(len) {
        // The first member of a set may be `]`.
        if byte == b']' && len > 0 {
            break;
        }
        len += if byte == b'%' { 2 } else { 1 };
    }
    len + 1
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

/// Matches `%name`. A capital letter negates its class, and any other byte stands for itself.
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
                prop_assert_eq!(found.unwrap().map(|found| found.range), expected);
            } else {
                prop_assert!(!is_valid || pattern.contains([')', '%']));
            }
        }
    }
}
