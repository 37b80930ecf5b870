//! Limits the names that a client has chosen, before they reach a span or a log line.

/// Maximum length of such a name. It may be invalid, so no other limit applies to it.
const MAX_NAME_BYTES: usize = 255;

pub(crate) fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_NAME_BYTES)]
}
