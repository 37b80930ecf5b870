//! NDJSON lines as people and tools write them: with a byte order mark, CRLF or blank lines.

use chassis::extract::{decode_json, strip_bom};
use serde::de::DeserializeOwned;

/// Returns whether a line holds nothing but whitespace and a byte order mark.
pub(crate) fn is_blank(line: &[u8]) -> bool {
    strip_bom(line).trim_ascii().is_empty()
}

/// Decodes line `number` of a document. The error names the line and the field.
pub(crate) fn decode_line<T: DeserializeOwned>(line: &[u8], number: u64) -> Result<T, String> {
    decode_json(line).map_err(|problem| {
        // The parser saw only this line, so its own line number is always 1.
        let cause = problem.details().detail.replace(" at line 1 column ", " at column ");
        format!("line {number}: {cause}")
    })
}
