//! Reads configuration, token, password and PEM files as editors and shells save them. This module is
//! internal to Quartet.

use std::io;
use std::path::Path;

/// Reads a file as text. Fails with the line number if it is neither UTF-8 nor UTF-16.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(to_utf8(&std::fs::read(path)?)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
        invalid_data(format!("line {line} is not valid UTF-8; save the file as UTF-8"))
    })
}

/// Reads a PEM file. Concatenating certificates can leave a byte order mark before any of them,
/// and the text between the blocks may have any encoding.
pub fn read_pem(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    decode_pem(&std::fs::read(path)?)
}

/// Like [`read_pem`], for the contents of a file.
pub fn decode_pem(bytes: &[u8]) -> io::Result<Vec<u8>> {
    Ok(String::from_utf8_lossy(&to_utf8(bytes)?).replace('\u{feff}', "").into_bytes())
}

/// Drops the byte order mark and converts UTF-16, which Windows PowerShell writes, to UTF-8.
fn to_utf8(bytes: &[u8]) -> io::Result<Vec<u8>> {
    match bytes {
        [0xFF, 0xFE, rest @ ..] => utf16_to_utf8(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf16_to_utf8(rest, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => Ok(rest.to_vec()),
    }
}

fn utf16_to_utf8(bytes: &[u8], decode_unit: fn([u8; 2]) -> u16) -> io::Result<Vec<u8>> {
    let (pairs, odd_byte) = bytes.as_chunks();
    let units = pairs.iter().copied().map(decode_unit);
    match char::decode_utf16(units).collect::<Result<String, _>>() {
        Ok(text) if odd_byte.is_empty() => Ok(text.into_bytes()),
        _ => Err(invalid_data("invalid UTF-16; save the file as UTF-8".to_owned())),
    }
}

fn invalid_data(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_are_decoded_and_other_encodings_are_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read_text(&file).map_err(|error| error.to_string())
        };
        for bytes in [&b"\xEF\xBB\xBFa\xC3\xA9"[..], b"\xFF\xFEa\0\xE9\0", b"\xFE\xFF\0a\0\xE9"] {
            assert_eq!(read(bytes).unwrap(), "aé");
        }
        assert!(read(b"a\n\xE9").unwrap_err().starts_with("line 2 is not valid UTF-8"));
        assert!(read(b"\xFF\xFEa").unwrap_err().starts_with("invalid UTF-16"));
    }
}
