//! Client spans that follow the OpenTelemetry semantic conventions for HTTP.

use http::Method;
use telemetry::known_method;
use telemetry::trace::{Span, current};
use url::{Position, Url};

/// The span of a request to `url`. `shown_path` returns the path as `url.full` may show it, and is
/// called only if the span is recorded.
///
/// Returns `None` outside a trace: the client never starts a trace of its own.
pub(crate) fn client_span(
    method: &Method,
    url: &Url,
    shown_path: impl FnOnce() -> String,
) -> Option<Span> {
    current()?;
    let known = known_method(method);
    let is_known = known == method.as_str();
    let span = Span::client(if is_known { known } else { "HTTP" });
    if !span.is_recorded() {
        return Some(span);
    }
    let span = span
        .attr("http.request.method", known)
        .attr("server.address", url.host_str().unwrap_or_default().trim_matches(['[', ']']))
        .attr("server.port", url.port_or_known_default().unwrap_or_default())
        .attr("url.full", redacted_url(url, &shown_path()));
    Some(if is_known { span } else { span.attr("http.request.method_original", method.as_str()) })
}

/// `url` with another path, and without credentials, query values or a fragment.
fn redacted_url(url: &Url, path: &str) -> String {
    let authority = &url[Position::BeforeHost..Position::AfterPort];
    let mut shown = format!("{}://{authority}{path}", url.scheme());
    for (index, parameter) in url.query().unwrap_or_default().split_terminator('&').enumerate() {
        shown.push(if index == 0 { '?' } else { '&' });
        // A parameter without `=` can be a bare token.
        if let Some((name, _)) = parameter.split_once('=') {
            shown.extend([name, "="]);
        }
        shown.push_str("REDACTED");
    }
    shown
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
