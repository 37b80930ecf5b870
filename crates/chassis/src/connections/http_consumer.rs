//! The identity of HTTP clients, for their connections and for the consumers on them.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;

use axum::extract::{FromRequestParts, Request};
use http::header::USER_AGENT;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue};

use crate::auth::Caller;
use crate::connection_table::consumers::{Consumption, Identity, Mode, Resource, truncated};
use crate::connection_table::listing::{Entry, Listing};
use crate::forwarded;
use crate::request_info::{CommonName, RequestInfo};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Describes a connection by its first request, and by its first request with a token.
pub(crate) fn identify(request: &Request, has_tokens: bool) {
    let Some(RequestInfo { listing, .. }) = request.extensions().get() else { return };
    let Some(entry) = listing.0.as_deref() else { return };
    if !entry.awaits_user.load(Relaxed) {
        return;
    }
    if !entry.has_request.load(Relaxed) {
        describe(entry, request);
        if let Some(CommonName(name)) = request.extensions().get() {
            listing.set_user(name);
        }
    }
    let user = request.extensions().get::<Caller>().and_then(Caller::name);
    if let Some(user) = user {
        // A proxy's first request on the connection may have been its own health check.
        if request.headers().contains_key(X_FORWARDED_FOR) {
            entry.details.lock().mark_as_proxy();
        }
        listing.set_user(user);
    }
    if user.is_some() || !has_tokens {
        entry.awaits_user.store(false, Relaxed);
    }
}

#[cold]
fn describe(entry: &Entry, request: &Request) {
    let headers = request.headers();
    entry.has_request.store(true, Relaxed);
    let mut details = entry.details.lock();
    if let Some(protocol) = entry.connections.protocol_of(request) {
        details.protocol = protocol;
    }
    if headers.contains_key(X_FORWARDED_FOR) {
        details.mark_as_proxy();
    } else if let Some(name) = headers.get(USER_AGENT) {
        details.name = truncated(name.as_bytes()).into();
    }
}

/// Extractor for the client of a request that consumes or watches a resource.
#[derive(Clone, Debug, Default)]
pub struct HttpConsumer {
    listing: Listing,
    forwarded_for: Option<IpAddr>,
    user_agent: Option<HeaderValue>,
    caller: Caller,
    /// A user that the service has authenticated itself.
    service_user: Option<Box<str>>,
}

impl HttpConsumer {
    /// Returns the client of the request with these headers and extensions.
    #[must_use]
    pub fn of(headers: &HeaderMap, extensions: &Extensions) -> Self {
        let Some(info) = extensions.get::<RequestInfo>() else { return Self::default() };
        // The address is only displayed, so every proxy on the path is believed.
        let original_client = || forwarded::client_address(headers, info.address.ip(), &|_| true);
        Self {
            listing: info.listing.clone(),
            forwarded_for: headers.contains_key(X_FORWARDED_FOR).then(original_client),
            user_agent: headers.get(USER_AGENT).cloned(),
            caller: Caller::of(extensions),
            service_user: None,
        }
    }

    /// Sets the user of a client that has no token of the tokens file.
    pub fn set_user(&mut self, user: &str) {
        self.listing.set_user(user);
        self.service_user = Some(user.into());
    }

    /// Like [`Listing::poll`]. Keep the result while the request waits.
    pub fn poll(&self, protocol: &'static str, resource: Resource<'_>) -> Consumption {
        self.listing.consume(resource, Some(self.identity(protocol)), Mode::Poll)
    }

    /// Like [`Listing::stream`].
    pub fn stream(&self, protocol: &'static str, resource: Resource<'_>) -> Consumption {
        self.listing.consume(resource, Some(self.identity(protocol)), Mode::Stream)
    }

    fn identity(&self, protocol: &'static str) -> Identity<'_> {
        let name = self.user_agent.as_ref().map(HeaderValue::as_bytes).unwrap_or_default();
        let user = self.caller.name().or(self.service_user.as_deref()).unwrap_or_default();
        Identity { protocol, forwarded_for: self.forwarded_for, name: truncated(name), user }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for HttpConsumer {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::of(&parts.headers, &parts.extensions))
    }
}
