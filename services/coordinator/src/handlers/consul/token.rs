//! Accepts a token wherever Consul's clients send it.

use axum::extract::Request;
use axum::http::{HeaderValue, header};

const HEADER: &str = "x-consul-token";

/// Moves the token into `Authorization`. As in Consul, `?token=` takes precedence over
/// `X-Consul-Token`, and that over `Authorization`.
pub(super) fn normalize(request: &mut Request) {
    let query = request.uri().query().filter(|query| query.contains("token="));
    let mut pairs = url::form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    let in_query = pairs.find(|(name, value)| name == "token" && !value.is_empty());
    let in_header = || Some(String::from_utf8_lossy(request.headers().get(HEADER)?.as_bytes()));
    let token = in_query.map(|(_, token)| token).or_else(in_header);
    let Some(token) = token.filter(|token| !token.trim().is_empty()) else { return };
    // Text that no header can hold is an unknown token.
    let unknown = |_invalid| HeaderValue::from_static("Bearer ?");
    let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()).into_bytes())
        .unwrap_or_else(unknown);
    value.set_sensitive(true);
    request.headers_mut().remove(HEADER);
    request.headers_mut().insert(header::AUTHORIZATION, value);
}
