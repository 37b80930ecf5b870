//! Reads and removes the cookies of a request (RFC 6265 §4.2). Cookies may contain any bytes.

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};

/// Returns the values of all cookies named `name`, without any enclosing quotes.
pub(crate) fn values<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> {
    pairs(headers).filter_map(move |pair| value_of(pair, name))
}

/// Removes all cookies named `name`.
pub(crate) fn remove(headers: &mut HeaderMap, name: &str) {
    let others: Vec<_> = pairs(headers).filter(|pair| value_of(pair, name).is_none()).collect();
    let line = others.join(&b"; "[..]);
    headers.remove(COOKIE);
    if !line.is_empty() {
        let line = HeaderValue::from_bytes(&line).expect("parts of header values are valid");
        headers.insert(COOKIE, line);
    }
}

/// Returns the name of the cookie in a `Set-Cookie` header.
pub(crate) fn name_of(set_cookie: &HeaderValue) -> &[u8] {
    let mut parts = set_cookie.as_bytes().split(|byte| matches!(byte, b'=' | b';'));
    parts.next().unwrap_or_default().trim_ascii()
}

/// Returns each `name=value` pair. An HTTP/2 client may send one header per cookie.
fn pairs(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).into_iter().map(HeaderValue::as_bytes);
    let pairs = lines.flat_map(|line| line.split(|byte| *byte == b';'));
    pairs.map(<[u8]>::trim_ascii).filter(|pair| !pair.is_empty())
}

fn value_of<'a>(pair: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let after_name = pair.strip_prefix(name.as_bytes())?.trim_ascii_start();
    match after_name.strip_prefix(b"=")?.trim_ascii_start() {
        [b'"', quoted @ .., b'"'] => Some(quoted),
        value => Some(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_is_found_and_removed_by_exact_name_in_every_header() {
        let mut headers = HeaderMap::new();
        for line in [&b"ids=0; id=1;other=\xff"[..], b"ID=2; id = \"3\"; x=id=4;"] {
            headers.append(COOKIE, HeaderValue::from_bytes(line).unwrap());
        }
        assert_eq!(values(&headers, "id").collect::<Vec<_>>(), [b"1", b"3"]);
        remove(&mut headers, "id");
        assert_eq!(headers[COOKIE].as_bytes(), b"ids=0; other=\xff; ID=2; x=id=4");
    }
}
