//! Reads text as editors and shells save it.

use std::io;
use std::path::Path;

pub(crate) use client::text_file::{decode_pem, read_pem};

/// Returns `bytes` without a leading UTF-8 byte order mark.
#[must_use]
pub fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes)
}

/// Reads a file as text. Fails with the line number if it is neither UTF-8 nor UTF-16.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    client::text_file::read_text(path)
}
