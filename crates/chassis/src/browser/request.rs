//! Determines from a request's headers whether a browser sent it, and for which page.
//!
//! Browsers send `Sec-Fetch-*` only over TLS and to loopback, and omit `Origin` from a same-origin GET.
//! A GET after DNS rebinding has neither, so it must be recognized by its other headers.

use http::header::{HOST, ORIGIN, REFERER};
use http::{HeaderMap, HeaderValue, Method, Request};

use crate::cors::normalize;

/// The headers of a request that suggest a browser.
///
/// `Sec-Fetch-Mode` and `Accept-Language` are not sufficient, because Node's `fetch` sends both. Firefox
/// lets a script replace `User-Agent`, but also sends `Accept-Language` and `Priority`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Signs {
    is_certain: bool,
    has_language: bool,
    has_priority: bool,
}

impl Signs {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let mut signs = Self::default();
        for (name, value) in headers {
            signs.add(name.as_str(), value);
        }
        signs
    }

    pub(crate) fn add(&mut self, name: &str, value: &HeaderValue) {
        match name {
            "origin" | "sec-fetch-site" => self.is_certain = true,
            "user-agent" => self.is_certain |= is_browser_agent(value.as_bytes()),
            "accept-language" => self.has_language = true,
            "priority" => self.has_priority = true,
            _ => {}
        }
    }

    /// Returns true if a browser sent the request.
    pub(super) const fn is_browser(self) -> bool {
        self.is_certain || (self.has_language && self.has_priority)
    }
}

/// PowerShell and many monitoring agents also start their name with `Mozilla/`.
fn is_browser_agent(agent: &[u8]) -> bool {
    let contains = |part: &[u8]| agent.windows(part.len()).any(|window| window == part);
    agent.starts_with(b"Mozilla/") && !contains(b"PowerShell/") && !contains(b"(compatible;")
}

/// The page that caused a browser's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Initiator<'a> {
    /// A page of the requested origin, or the user.
    SameOrigin,
    /// A page of another origin. The origin is `null` if the browser does not disclose it.
    CrossOrigin(&'a str),
    /// The user, or a page that suppresses `Referer` in a GET over plain HTTP.
    Unknown,
}

impl<'a> Initiator<'a> {
    /// `Sec-Fetch-Site` takes precedence, because a proxy may have rewritten `Host`.
    pub(super) fn of<B>(request: &'a Request<B>) -> Self {
        let origin = origin(request.headers());
        match (text(request.headers(), "sec-fetch-site"), origin) {
            (Some("same-origin" | "none"), _) => Self::SameOrigin,
            (Some(_), origin) => Self::CrossOrigin(origin.unwrap_or("null")),
            (None, Some(origin)) if has_authority(origin, authority(request)) => Self::SameOrigin,
            (None, Some(origin)) => Self::CrossOrigin(origin),
            (None, None) => Self::Unknown,
        }
    }
}

/// The value of `Origin`, or else the origin of `Referer`.
fn origin(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(ORIGIN).or_else(|| headers.get(REFERER))?;
    let url = value.to_str().unwrap_or("null");
    // The first two slashes follow the scheme, and the third one starts the path.
    match url.match_indices('/').nth(2) {
        Some((path_start, _)) => Some(&url[..path_start]),
        None => Some(url),
    }
}

fn has_authority(origin: &str, authority: &str) -> bool {
    let Some((scheme, _)) = origin.split_once("://") else { return false };
    normalize(&format!("{scheme}://{authority}")) == normalize(origin)
}

/// The requested `host[:port]`. HTTP/2 has it in the URI.
pub(super) fn authority<B>(request: &Request<B>) -> &str {
    let in_uri = request.uri().authority().map(http::uri::Authority::as_str);
    in_uri.or_else(|| request.headers().get(HOST)?.to_str().ok()).unwrap_or_default()
}

/// Returns true unless the headers rule out that the user is following a link.
pub(super) fn may_be_link<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    matches!(*request.method(), Method::GET | Method::HEAD)
        && !headers.contains_key(ORIGIN)
        && text(headers, "sec-fetch-mode").is_none_or(|mode| mode == "navigate")
        && text(headers, "sec-fetch-dest").is_none_or(|destination| destination == "document")
}

/// Returns true if the browser would run the response (Fetch standard, "script-like" destinations).
pub(super) fn loads_script(headers: &HeaderMap) -> bool {
    text(headers, "sec-fetch-dest").is_some_and(|destination| {
        matches!(destination, "script" | "xslt")
            || destination.ends_with("worker")
            || destination.ends_with("worklet")
    })
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}
