//! Messages on standard error that are not log lines.

use std::fmt;
use std::io::Write as _;

/// Like `eprintln!`, but ignores write errors.
///
/// `eprintln!` panics if standard error is a file on a full disk or a closed pipe.
#[macro_export]
macro_rules! note {
    ($($text:tt)*) => { $crate::stderr::line(format_args!($($text)*)) };
}

/// Writes one escaped line. It implements [`note!`](crate::note).
pub fn line(text: fmt::Arguments<'_>) {
    let line = crate::escape::text(format!("{text}\n").as_bytes());
    let _ = std::io::stderr().write_all(line.as_bytes());
}
