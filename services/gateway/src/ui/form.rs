//! Form extraction with CSRF protection.

use std::collections::BTreeMap;

use api::problem::Code;
use axum::extract::{FromRequest, Request};
use chassis::budget::SMALL_BYTES;
use chassis::extract::Body;
use chassis::problem::Problem;
use http::header::{HOST, ORIGIN};
use url::form_urlencoded;

use super::{Dashboard, notation};

/// The fields of a submitted form. Cross-site submissions are rejected, because they would run with
/// the user's credentials.
pub(super) struct Form(BTreeMap<String, String>);

impl Form {
    /// Returns a field's value, or an empty string if it is missing.
    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a key or a name, which the field has in the [notation].
    pub(super) fn name(&self, field: &str) -> Vec<u8> {
        notation::unescaped(self.get(field).as_bytes())
    }

    /// Returns the content of a text area. A browser sends each of its line feeds as CRLF.
    pub(super) fn text(&self, field: &str) -> String {
        self.get(field).replace("\r\n", "\n")
    }

    /// Returns the content type that the `type` field of a message selects.
    pub(super) fn content_type(&self) -> &'static str {
        match self.get("type") {
            "application/json" => "application/json",
            _ => "text/plain; charset=utf-8",
        }
    }

    /// Fails unless the user has confirmed the action, with a checkbox or on a confirmation page.
    pub(super) fn require_confirmation(&self) -> Result<(), Problem> {
        if self.get("sure") == "yes" {
            return Ok(());
        }
        Err(Problem::new(
            Code::InvalidRequest,
            "nothing was changed; confirm the action and submit the form again",
        ))
    }
}

impl FromRequest<Dashboard> for Form {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &Dashboard) -> Result<Self, Problem> {
        if !is_same_origin(&request) {
            let detail =
                "cross-site form submissions are not allowed; submit the form from the dashboard";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        // These forms need no token, so their clients must not make the gateway buffer much.
        let Body(body) = match request.uri().path() {
            "/ui/login" | "/ui/logout" => Body::at_most(request, SMALL_BYTES).await?,
            _ => Body::from_request(request, state).await?,
        };
        Ok(Self(form_urlencoded::parse(&body).into_owned().collect()))
    }
}

/// Checks `Sec-Fetch-Site` (<https://www.w3.org/TR/fetch-metadata/>), or `Origin` for older
/// browsers. A client that sends neither is not a browser, so CSRF does not apply.
fn is_same_origin(request: &Request) -> bool {
    let headers = request.headers();
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let Some(origin) = headers.get(ORIGIN) else { return true };
    let named = headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = named.or_else(|| request.uri().authority().map(|authority| authority.as_str()));
    let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    host.is_some() && origin.map(|(_, origin)| origin) == host
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_site_form_is_rejected() {
        let is_allowed = |headers: &[(&str, &str)]| {
            let request = Request::builder().uri("/ui").header("host", "gate:8080");
            let request = headers
                .iter()
                .fold(request, |request, (name, value)| request.header(*name, *value));
            is_same_origin(&request.body(axum::body::Body::empty()).unwrap())
        };
        assert!(is_allowed(&[]), "curl sends neither header");
        assert!(is_allowed(&[("sec-fetch-site", "same-origin"), ("origin", "http://gate:8080")]));
        for site in ["cross-site", "same-site", "none"] {
            assert!(!is_allowed(&[("sec-fetch-site", site)]), "{site}");
        }
        assert!(is_allowed(&[("origin", "http://gate:8080")]));
        for origin in ["http://gate:8081", "https://evil.example", "null"] {
            assert!(!is_allowed(&[("origin", origin)]), "{origin}");
        }
    }
}
