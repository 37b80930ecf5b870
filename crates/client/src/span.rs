//! Client spans that follow the OpenTelemetry semantic conventions for HTTP.

use http::Method;
use telemetry::known_method;
use telemetry::trace::{Span, current};
use url::{Position, Url};

/// The longest baggage that a message keeps, which is a quarter of the limit of its attributes.
pub(crate) const MAX_STORED_BAGGAGE_BYTES: usize = 4096;

/// Creates the span of a request to `url`. `redacted_path` returns the path for `url.full`, and is
/// called only if the span is recorded.
///
/// Returns `None` outside a trace: the server then starts one.
pub(crate) fn client_span(
    method: &Method,
    url: &Url,
    redacted_path: impl FnOnce() -> String,
) -> Option<Span> {
    current()?;
    Some(request_span(method, url, redacted_path))
}

/// Like [`client_span`], but starts a trace if there is none.
pub(crate) fn request_span(
    method: &Method,
    url: &Url,
    redacted_path: impl FnOnce() -> String,
) -> Span {
    let method_name = known_method(method);
    let is_known = method_name == method.as_str();
    let span = Span::client(if is_known { method_name } else { "HTTP" });
    if !span.is_recorded() {
        return span;
    }
    let span = span
        .attr("http.request.method", method_name)
        .attr("server.address", url.host_str().unwrap_or_default().trim_matches(['[', ']']))
        .attr("server.port", url.port_or_known_default().unwrap_or_default())
        .attr("url.full", redacted_url(url, &redacted_path()));
    if is_known { span } else { span.attr("http.request.method_original", method.as_str()) }
}

/// Formats `url` with another path, and without credentials, query values or a fragment.
fn redacted_url(url: &Url, path: &str) -> String {
    let authority = &url[Position::BeforeHost..Position::AfterPort];
    let mut redacted = format!("{}://{authority}{path}", url.scheme());
    for (index, parameter) in url.query().unwrap_or_default().split_terminator('&').enumerate() {
        redacted.push(if index == 0 { '?' } else { '&' });
        // A parameter without `=` can be a bare token.
        if let Some((name, _)) = parameter.split_once('=') {
            redacted.extend([name, "="]);
        }
        redacted.push_str("REDACTED");
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacted_url_omits_credentials_query_values_and_fragment() {
        let url = "https://user:secret@[::1]:8443/a?prefix=k=1&token#part".parse().unwrap();
        assert_eq!(redacted_url(&url, "/b"), "https://[::1]:8443/b?prefix=REDACTED&REDACTED");
        assert_eq!(redacted_url(&"http://host/a".parse().unwrap(), "/a"), "http://host/a");
    }
}
