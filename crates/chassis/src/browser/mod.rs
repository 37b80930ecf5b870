//! Isolation from web pages: cross-site request forgery, DNS rebinding and stored content.
//!
//! A browser sends requests for any page that its user opens, also to loopback and private addresses.
//! The middleware therefore checks every request that comes from a browser, before authentication:
//!
//! - A page of another origin is rejected with 403, unless a setting lists its origin or the user
//!   follows a link to one of the service's own pages.
//! - A request over plain HTTP must name a host that another site's DNS cannot control, or it is
//!   rejected with 421. Over TLS the browser has already checked the name against the certificate.
//!
//! Other clients are not checked, so they can use any host name. Responses get headers that keep a
//! browser from running stored content.
//!
//! **Invariant:** only headers that a page cannot set can exempt a browser's request from a check.

mod guard;
mod hosts;
mod request;
mod response;
pub(crate) mod settings;

use http::{HeaderMap, HeaderName, HeaderValue};

pub(crate) use guard::Guard;
pub(crate) use request::Signs;
pub(crate) use response::Client;

/// Reports to a service which checks a gateway has made. Pages cannot set a header whose name starts
/// with `Sec-` (Fetch standard, "forbidden request-header"), and other clients gain nothing from it.
const CHECKED: &str = "sec-quartet-checked";

/// The additions of one service to the `[browser]` settings. A path includes the paths below it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Rules {
    /// Host names that are allowed in addition to `browser.hosts`.
    pub hosts: Vec<String>,
    /// Parts of the API that have their own list of origins.
    pub scopes: Vec<Scope>,
    /// Paths to which other sites may link, in addition to the index, `/docs` and the probes.
    pub pages: &'static [&'static str],
    /// Path prefixes under which other services are proxied, with their pages.
    pub mounts: &'static [&'static str],
    /// Paths on which a GET has a side effect.
    pub unsafe_reads: &'static [&'static str],
    /// The route pattern of requests that are proxied to users' applications. Neither these requests nor
    /// their responses are checked or changed.
    pub exempt_route: Option<&'static str>,
}

/// A part of an API that is open to more origins than `browser.origins`. Its handlers set the CORS
/// headers.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The path prefix, without a trailing slash. It is empty for the whole API.
    pub path: &'static str,
    /// The allowed origins, or `*`.
    pub origins: Vec<String>,
    /// The name of the setting that lists them, for error messages.
    pub setting: &'static str,
}

/// The checks that a proxy has made for the service behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checked {
    /// The host name is allowed. The service still checks the origin.
    Host,
    /// The origin is allowed, which makes the host name irrelevant.
    Origin,
}

impl Checked {
    /// Marks a request that is proxied to one of our services, if it comes from a browser.
    pub fn mark(self, headers: &mut HeaderMap) {
        if Signs::of(headers).is_browser() {
            let value = HeaderValue::from_static(self.as_str());
            headers.insert(HeaderName::from_static(CHECKED), value);
        }
    }

    fn of(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(CHECKED)?;
        [Self::Host, Self::Origin].into_iter().find(|checked| value == checked.as_str())
    }

    const fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Origin => "origin",
        }
    }
}
