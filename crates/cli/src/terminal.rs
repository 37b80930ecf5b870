//! Escapes control characters in output that goes to a terminal.
//!
//! Keys, values, messages and error details come from other clients, so they must not control the user's
//! terminal. Output to a file or a pipe is never changed.

use std::borrow::Cow;
use std::io::{IsTerminal, stdout};
use std::sync::LazyLock;

use telemetry::escape;

static STDOUT_IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| stdout().is_terminal());

/// The bytes to write to `stream`.
pub(crate) fn safe_for<'a>(stream: &impl IsTerminal, bytes: &'a [u8]) -> Cow<'a, [u8]> {
    if stream.is_terminal() { escape::text(bytes).into_bytes().into() } else { bytes.into() }
}

/// Text for stdout that must stay on its line, so that it cannot pose as another row or event.
pub(crate) fn single_line(text: String) -> String {
    if *STDOUT_IS_TERMINAL { escape::line(&text) } else { text }
}

/// Realigns the chunks of a stream for stdout, so that no character or CRLF is escaped in two halves.
#[derive(Debug, Default)]
pub(crate) struct ChunkAligner {
    pending: Vec<u8>,
}

impl ChunkAligner {
    /// Adds a chunk and returns the bytes that can be written.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        self.pending.extend_from_slice(chunk);
        let incomplete = if *STDOUT_IS_TERMINAL { incomplete_suffix(&self.pending) } else { 0 };
        let rest = self.pending.split_off(self.pending.len() - incomplete);
        std::mem::replace(&mut self.pending, rest)
    }

    /// The bytes that remain at the end of the stream.
    pub(crate) fn finish(self) -> Vec<u8> {
        self.pending
    }
}

/// The number of final bytes whose meaning may depend on the next chunk, at most 3.
fn incomplete_suffix(bytes: &[u8]) -> usize {
    match bytes {
        [.., b'\r'] => 1,
        _ => bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    const VALUE: &[u8] = b"a\x1b[2J\xff\n";

    #[test]
    fn terminal_receives_escapes() {
        let terminal = File::options().read(true).write(true).open("/dev/ptmx").unwrap();
        assert_eq!(&*safe_for(&terminal, VALUE), b"a\\u001b[2J\\xff\n");
    }

    #[test]
    fn file_receives_exact_bytes() {
        assert_eq!(&*safe_for(&tempfile::tempfile().unwrap(), VALUE), VALUE);
    }

    #[test]
    fn split_character_or_crlf_waits_for_next_chunk() {
        let text = "a日".as_bytes();
        assert_eq!([&text[..2], &text[..3], text].map(incomplete_suffix), [1, 2, 0]);
        assert_eq!(incomplete_suffix(b"a\r"), 1);
    }
}
