//! Response headers that keep a browser from running stored content or embedding it in another site.

use axum::response::{IntoResponse as _, Response};
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::cors;

const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
/// Gives a document an opaque origin, disables its scripts and forms, and lets it load nothing.
const SANDBOX: HeaderValue = HeaderValue::from_static("sandbox; default-src 'none'");

/// The kind of client that receives a response.
#[derive(Debug)]
pub(crate) enum Client {
    /// The response is not changed: it comes from a user's application, or goes to a client that is not a
    /// browser and is not cacheable.
    Exempt,
    /// Not a browser, but a shared cache may serve the response to one.
    Reader,
    /// A browser that acts for its user or for a page of this origin, or a rejected browser.
    Browser,
    /// A page of an allowed origin whose CORS headers a handler or a gateway sets.
    Delegated,
    /// A page of an origin in `browser.origins`.
    Cors(cors::Headers),
    /// A preflight request of such a page.
    Preflight(cors::Headers),
}

impl Client {
    /// Adds the security and CORS headers. The body and its content type stay as they are.
    pub(crate) fn protect(&self, response: &mut Response) {
        match self {
            Self::Exempt => return,
            Self::Reader if is_json(response.headers()) => return,
            Self::Reader | Self::Delegated => {}
            Self::Browser => {
                let same_origin = HeaderValue::from_static("same-origin");
                response.headers_mut().insert(RESOURCE_POLICY, same_origin);
            }
            Self::Cors(cors) => cors.replace_in(response.headers_mut()),
            Self::Preflight(cors) => {
                // Most routes have no handler for OPTIONS, and the router has responded with 405.
                *response = StatusCode::NO_CONTENT.into_response();
                cors.append_to(response.headers_mut());
            }
        }
        let headers = response.headers_mut();
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        // The services' own pages set their own policy.
        headers.entry(CONTENT_SECURITY_POLICY).or_insert(SANDBOX);
    }
}

/// Compares the whole value, because a browser reads `application/json, text/html` as HTML.
fn is_json(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value == "application/json")
}
