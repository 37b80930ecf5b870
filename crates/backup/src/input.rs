//! Values as they arrive from environment files, secrets and the clipboard.

/// Removes a byte order mark, and the white space and quotes around a value.
pub(crate) fn clean(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}').trim();
    let unquote = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    unquote('"').or_else(|| unquote('\'')).unwrap_or(text).trim()
}
