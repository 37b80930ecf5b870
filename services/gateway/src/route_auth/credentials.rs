//! Finds the token of a request, in its `Authorization` header or in a cookie.
//!
//! **Invariant:** the upstream receives no second token in these places, because it could read that one
//! and take it for verified.

use api::problem::Code;
use chassis::problem::Problem;
use http::HeaderMap;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};

use crate::message::cookies;

/// An unverified token, by its place in the request.
#[derive(Clone, Copy)]
pub(super) enum Credential<'a> {
    Bearer(&'a str),
    Cookie(&'a str),
}

/// Returns the token of a request. The cookie named `cookie` counts only without an `Authorization` header.
pub(super) fn find<'a>(
    headers: &'a HeaderMap,
    cookie: Option<&str>,
) -> Result<Credential<'a>, Problem> {
    let credential = match cookie {
        Some(name) if !headers.contains_key(AUTHORIZATION) => {
            cookie_token(headers, name).map(Credential::Cookie)
        }
        _ => authorization(headers, "bearer").map(Credential::Bearer),
    };
    credential.ok_or_else(|| {
        let mut detail = "the route requires one `Authorization: Bearer TOKEN` header".to_owned();
        if let Some(name) = cookie {
            detail += &format!(", or one `{name}` cookie and no `Authorization` header");
        }
        Problem::new(Code::Unauthenticated, detail).with_header(WWW_AUTHENTICATE, "Bearer")
    })
}

/// Removes the cookie `name` unless its only value is `verified_token`.
pub(super) fn remove_unverified_cookie(headers: &mut HeaderMap, name: &str, verified_token: &str) {
    if cookies::values(headers, name).any(|value| value != verified_token.as_bytes()) {
        cookies::remove(headers, name);
    }
}

/// Returns the credentials in the only `Authorization` header, if it has the `expected` scheme.
pub(super) fn authorization<'a>(headers: &'a HeaderMap, expected: &str) -> Option<&'a str> {
    let mut lines = headers.get_all(AUTHORIZATION).iter();
    let line = lines.next()?;
    if lines.next().is_some() {
        return None;
    }
    let (scheme, token) = line.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case(expected).then(|| token.trim())
}

/// Returns the only value of a cookie. A browser repeats a cookie that is set for several paths or domains.
fn cookie_token<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut values = cookies::values(headers, name);
    let token = values.next()?;
    if values.any(|other| other != token) {
        return None;
    }
    str::from_utf8(token).ok()
}
