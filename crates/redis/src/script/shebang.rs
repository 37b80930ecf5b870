//! The optional first line of a script, such as `#!lua flags=no-writes`.

use crate::error::{Error, Result, excerpt};

/// These flags allow what is never prohibited here, or prohibit Cluster mode.
const FLAGS_WITHOUT_EFFECT: [&[u8]; 5] =
    [b"", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

/// The statement that a script's first line makes about its writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Declaration {
    /// The script has no shebang, so it counts as a write only once it tries one.
    Absent,
    Writes,
    NoWrites,
}

/// A script, split after its shebang.
pub(super) struct Source<'a> {
    pub(super) declaration: Declaration,
    /// It keeps the line break of the shebang, so that its line numbers stay.
    pub(super) code: &'a [u8],
}

pub(super) fn parse(text: &[u8]) -> Result<Source<'_>> {
    if !text.starts_with(b"#!") {
        return Ok(Source { declaration: Declaration::Absent, code: text });
    }
    let Some(line_len) = memchr::memchr(b'\n', text) else {
        return Err(Error::generic("Invalid script shebang"));
    };
    let (shebang, code) = text.split_at(line_len);
    let mut words = shebang.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let engine = words.next().unwrap_or_default();
    if engine != b"#!lua" {
        return Err(invalid("Unexpected engine in script shebang", engine));
    }
    let mut declaration = Declaration::Writes;
    for option in words {
        let Some(flags) = option.strip_prefix(b"flags=") else {
            return Err(invalid("Unknown lua shebang option", option));
        };
        for flag in flags.split(|byte| *byte == b',') {
            if flag == b"no-writes" {
                declaration = Declaration::NoWrites;
            } else if !FLAGS_WITHOUT_EFFECT.contains(&flag) {
                return Err(invalid("Unexpected flag in script shebang", flag));
            }
        }
    }
    Ok(Source { declaration, code })
}

fn invalid(problem: &str, word: &[u8]) -> Error {
    Error::generic(format_args!("{problem}: {}", excerpt(word)))
}
