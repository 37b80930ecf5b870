//! Error responses that the listener sends without a parsed request: parse errors, header timeouts,
//! plain HTTP on a TLS port, and the per-IP connection limit.
//!
//! They are HTTP/1 only. HTTP/2 reports such errors with resets, which have no body.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use api::headers;
use api::problem::{Code, ProblemDetails};
use bytes::Bytes;
use http::{HeaderValue, StatusCode};

use super::Settings;
use crate::access_log::Outcome;
use crate::clock::Clock;
use crate::connection_log::ConnectionLog;
use crate::layers::RejectionReporter;

/// Returns the problem code for a response that hyper generated for an unparsable request, or
/// `None` for any other output.
pub(super) fn rejection_code(response: &[u8], has_request_line: bool) -> Option<Code> {
    match response.strip_prefix(b"HTTP/1.1 ")?.first_chunk()? {
        b"400" => Some(Code::InvalidRequest),
        b"431" if has_request_line => Some(Code::HeadTooLarge),
        b"414" | b"431" => Some(Code::UriTooLong),
        _ => None,
    }
}

/// Builds complete problem responses, and reports each to the metrics, the trace and the access log.
#[derive(Debug)]
pub(crate) struct Rejections {
    node: HeaderValue,
    clock: Clock,
    max_head_bytes: usize,
    header_timeout: Duration,
    is_secure: bool,
    reporter: RejectionReporter,
    pub(super) log: Arc<ConnectionLog>,
}

impl Rejections {
    pub(crate) fn new(settings: &Settings, max_head_bytes: usize) -> Self {
        Self {
            node: settings.node.clone(),
            clock: settings.clock.clone(),
            max_head_bytes,
            header_timeout: settings.limits.header_timeout(),
            is_secure: settings.tls.is_some(),
            reporter: settings.reporter.clone(),
            log: Arc::clone(&settings.log),
        }
    }

    /// The response for a [`rejection_code`].
    pub(super) fn unparsable(&self, code: Code, peer: Option<SocketAddr>) -> Bytes {
        let max = self.max_head_bytes;
        let detail = match code {
            Code::HeadTooLarge => format!(
                "the request line and headers exceed {max} bytes or 100 header fields; send \
                 fewer or smaller headers"
            ),
            Code::UriTooLong => {
                format!("the request URL exceeds the limit of {max} bytes; use a shorter URL")
            }
            _ => {
                let protocol =
                    if self.is_secure { "" } else { ". This port serves plain HTTP, not HTTPS" };
                format!(
                    "malformed HTTP request: invalid request line, header or content length. In a \
                     URL, percent-encode spaces, quotes, `<` and `>` (as %3E){protocol}"
                )
            }
        };
        self.response(code, detail, peer)
    }

    /// The 408 for request headers that did not arrive in time.
    pub(super) fn header_timeout(&self, peer: Option<SocketAddr>) -> Bytes {
        let detail = format!(
            "the request headers did not arrive within {} s (`limits.header_timeout_seconds`)",
            self.header_timeout.as_secs()
        );
        self.response(Code::RequestTimeout, detail, peer)
    }

    /// The 400 for a plain HTTP request on a TLS port.
    pub(super) fn plain_http(&self, peer: Option<SocketAddr>) -> Bytes {
        let detail = "this port requires TLS; use an https:// URL";
        self.response(Code::InvalidRequest, detail.to_owned(), peer)
    }

    /// The 429 for a connection over the per-IP limit.
    pub(super) fn per_ip_limit(&self, peer: SocketAddr) -> Bytes {
        let detail = "too many connections from this IP address (`limits.address_share`); close \
             or reuse existing connections";
        self.response(Code::RateLimited, detail.to_owned(), Some(peer))
    }

    fn response(&self, code: Code, detail: String, peer: Option<SocketAddr>) -> Bytes {
        let trace_id = self.reporter.observe(code, &detail, peer);
        let mut details = ProblemDetails::new(code, detail);
        details.trace_id = Some(trace_id.to_string());
        let body = serde_json::to_string(&details).expect("strings always encode");
        let bytes = body.len() as u64;
        let outcome = Outcome::problem(code, bytes, trace_id);
        self.reporter.log(&outcome, peer);
        let status =
            StatusCode::from_u16(code.status()).expect("every code has a valid HTTP status");
        let date = SystemTime::UNIX_EPOCH + Duration::from_millis(self.clock.unix_ms());
        let lines = [
            ("content-type", headers::PROBLEM_JSON),
            ("content-length", &body.len().to_string()),
            ("connection", "close"),
            ("date", &httpdate::fmt_http_date(date)),
            (headers::NODE, self.node.to_str().unwrap_or_default()),
            (headers::TRACE_ID, &trace_id.to_string()),
        ];
        let mut text = format!("HTTP/1.1 {status}\r\n");
        for (name, value) in lines {
            let _ = write!(text, "{name}: {value}\r\n");
        }
        if code == Code::RateLimited {
            text.push_str("retry-after: 1\r\n");
        }
        text.push_str("\r\n");
        text.push_str(&body);
        text.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hyper_parse_errors_are_replaced() {
        let rejections = Rejections::new(&Settings::for_tests(), 65_536);
        for (head, status) in [
            ("HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n", Some("400 Bad Request")),
            ("HTTP/1.1 414 URI Too Long\r\n\r\n", Some("414 URI Too Long")),
            ("HTTP/1.1 431 X\r\n\r\n", Some("431 Request Header Fields Too Large")),
            ("HTTP/1.1 200 OK\r\n\r\n", None),
            ("HTTP/1.1 100 Continue\r\n\r\n", None),
            ("HTTP/1.1 40", None),
            ("", None),
        ] {
            let code = rejection_code(head.as_bytes(), true);
            let response = code.map(|code| rejections.unparsable(code, None));
            let response = response.map(|response| String::from_utf8(response.to_vec()).unwrap());
            match status {
                Some(status) => {
                    let response = response.unwrap();
                    assert!(response.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{response}");
                    assert!(response.contains("date: Thu, 01 Jan 1970 00:00:00 GMT"), "{response}");
                }
                None => assert_eq!(response, None, "{head}"),
            }
        }
    }
}
