//! Normalization of HTTP methods for span names and metric labels.

/// Returns the `http.request.method` value: a standard method, or `_OTHER` to bound cardinality.
#[must_use]
pub fn known_method(method: &http::Method) -> &'static str {
    const STANDARD: [&str; 9] =
        ["GET", "PUT", "POST", "DELETE", "HEAD", "PATCH", "OPTIONS", "CONNECT", "TRACE"];
    STANDARD.into_iter().find(|standard| *standard == method.as_str()).unwrap_or("_OTHER")
}
