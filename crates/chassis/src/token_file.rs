//! Reads the bearer token that a node presents.

use http::HeaderValue;

use crate::start_error::StartError;
use crate::text_file::read_text;

/// Reads a token from `file` and returns it as an `Authorization` value, or `None` if `file` is
/// empty. `key` is the name of the setting, for error messages.
///
/// # Errors
///
/// If the file cannot be read or does not contain a token.
pub fn bearer(key: &str, file: &str) -> Result<Option<HeaderValue>, StartError> {
    if file.is_empty() {
        return Ok(None);
    }
    read_bearer(key, file).map(Some)
}

pub(crate) fn read_bearer(key: &str, file: &str) -> Result<HeaderValue, StartError> {
    let text = read_text(file)
        .map_err(|error| StartError::with_source(format!("{key}: cannot read `{file}`"), error))?;
    let token = text.trim();
    match HeaderValue::try_from(format!("Bearer {token}").into_bytes()) {
        Ok(mut value) if !token.is_empty() => {
            value.set_sensitive(true);
            Ok(value)
        }
        _ => {
            Err(StartError::new(format!("{key}: `{file}` must contain one token and nothing else")))
        }
    }
}
