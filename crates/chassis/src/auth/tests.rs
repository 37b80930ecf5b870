//! Tests of token extraction.

use http::HeaderValue;

use super::*;

#[track_caller]
fn check(value: &str, expected: Option<&str>) {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, HeaderValue::try_from(value).unwrap());
    assert_eq!(token(&headers), expected, "{value}");
}

#[test]
fn token_is_read_from_bearer_scheme_or_sigv4_key_id() {
    check("Bearer qt_a", Some("qt_a"));
    check("bearer  qt_a ", Some("qt_a"));
    check("qt_a", None);
    check("Basic cXQ6", None);
    check("Bearer ", None);
    let signed = "AWS4-HMAC-SHA256 Credential=qt_a/20261123/eu-central-1/sqs/aws4_request, \
                  SignedHeaders=host, Signature=00";
    check(signed, Some("qt_a"));
    check("AWS4-HMAC-SHA256 Credential=, Signature=00", None);
    assert_eq!(token(&HeaderMap::new()), None);
}
