//! What forms send.

use std::collections::BTreeMap;

use api::problem::Code;
use axum::extract::{FromRequest, Request};
use chassis::budget::SMALL_BYTES;
use chassis::extract::Body;
use chassis::problem::Problem;
use http::header::{HOST, ORIGIN};
use url::form_urlencoded;

use crate::handlers::State;

/// The fields of a form of ours. A browser that another page has send one is refused: it would do so with its
/// user's rights.
pub(super) struct Form(BTreeMap<String, String>);

impl Form {
    /// What stands in a field; nothing, if it is not there.
    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Fails unless somebody has said that it is meant.
    pub(super) fn is_meant(&self) -> Result<(), Problem> {
        if self.get("sure") == "yes" {
            return Ok(());
        }
        Err(Problem::new(
            Code::InvalidRequest,
            "nothing was changed; select the confirmation checkbox and submit again",
        ))
    }
}

impl FromRequest<State> for Form {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &State) -> Result<Self, Problem> {
        if !is_ours(&request) {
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

/// Browsers say where a request comes from: <https://www.w3.org/TR/fetch-metadata/>, older ones with `Origin`
/// only. Who says neither is none, and has no user whose rights could be abused.
fn is_ours(request: &Request) -> bool {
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
    fn another_site_sends_no_form() {
        let ours = |headers: &[(&str, &str)]| {
            let request = Request::builder().uri("/ui").header("host", "gate:8080");
            let request = headers
                .iter()
                .fold(request, |request, (name, value)| request.header(*name, *value));
            is_ours(&request.body(axum::body::Body::empty()).unwrap())
        };
        assert!(ours(&[]), "curl says nothing");
        assert!(ours(&[("sec-fetch-site", "same-origin"), ("origin", "http://gate:8080")]));
        for site in ["cross-site", "same-site", "none"] {
            assert!(!ours(&[("sec-fetch-site", site)]), "{site}");
        }
        assert!(ours(&[("origin", "http://gate:8080")]));
        for origin in ["http://gate:8081", "https://evil.example", "null"] {
            assert!(!ours(&[("origin", origin)]), "{origin}");
        }
    }
}
