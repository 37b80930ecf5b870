//! Preserves the cause of an error that the gateway relays from another service.

use api::problem::{Code, ProblemDetails};
use chassis::extract::strip_bom;
use http::StatusCode;

/// Longest excerpt of an error body that is quoted, in characters.
const EXCERPT_CHARS: usize = 200;

/// Describes an error response: its own problem document if it has one, otherwise its status and
/// the start of its body.
pub(crate) fn of_response(service: &str, status: StatusCode, body: &[u8]) -> ProblemDetails {
    let body = strip_bom(body);
    let problem = erased::from_json::<ProblemDetails>(body).ok();
    let mut details = problem
        .filter(|problem| !problem.code.is_empty())
        .unwrap_or_else(|| ProblemDetails::new(code_of(status), String::new()));
    if !details.detail.is_empty() {
        return details;
    }
    let text = std::str::from_utf8(body).unwrap_or_default().trim();
    // An HTML error page starts with markup, not with the cause.
    let text = if text.starts_with('<') { "" } else { text };
    let excerpt: String = text.chars().take(EXCERPT_CHARS).collect();
    let separator = if excerpt.is_empty() { "" } else { ": " };
    details.detail = format!("`{service}` returned {status}{separator}{excerpt}");
    details
}

/// The problem code for an error status that came without one.
pub(crate) fn code_of(status: StatusCode) -> Code {
    match status.as_u16() {
        401 => Code::Unauthenticated,
        403 => Code::Forbidden,
        404 | 410 => Code::NotFound,
        409 => Code::Conflict,
        412 => Code::PreconditionFailed,
        413 => Code::TooLarge,
        429 => Code::RateLimited,
        400..500 => Code::InvalidRequest,
        _ => Code::BadGateway,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(status: u16, body: &str) -> [String; 2] {
        let status = StatusCode::from_u16(status).unwrap();
        let details = of_response("shop", status, body.as_bytes());
        [details.code, details.detail]
    }

    #[test]
    fn problem_document_keeps_code_and_detail() {
        let body = r#"{"code":"sold-out","detail":"no stock"}"#;
        assert_eq!(described(409, body), ["sold-out", "no stock"]);
        assert_eq!(described(409, r#"{"code":"sold-out"}"#)[0], "sold-out");
    }

    #[test]
    fn other_body_is_quoted_unless_html() {
        let quoted = "`shop` returned 403 Forbidden: account locked";
        assert_eq!(described(403, "account locked\n"), ["forbidden", quoted]);
        assert_eq!(described(404, "<html>"), ["not-found", "`shop` returned 404 Not Found"]);
    }
}
