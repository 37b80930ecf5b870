//! Who asks: credentials in `Authorization`, in every face the same.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use chassis::problem::Problem;

use super::App;
use super::permissions::granted;
use crate::authn;
use crate::store::{Actor, Caller, Denied};

/// The app, acting for whoever sent the request, who has passed the gate of the native face. Its
/// handlers take this one instead of axum's: with that they act for nobody, who may do nothing once
/// authentication is on. An extractor and no layer, because a layer costs every request two boxes.
pub(super) struct State<T>(pub(super) T);

impl FromRequestParts<App> for State<App> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Problem> {
        let app = app.acting_for(actor(app, parts));
        let path = chassis::route(&parts.extensions).unwrap_or_default();
        admit(&app, path).await?;
        Ok(Self(app))
    }
}

/// Where a request comes from, for whoever counts guesses.
pub(super) struct Peer(pub(super) Option<IpAddr>);

impl FromRequestParts<App> for Peer {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &App) -> Result<Self, Infallible> {
        Ok(Self(chassis::peer_address(&parts.extensions).map(|peer| peer.ip())))
    }
}

/// Identifies the client: by a token of this node's tokens file, or else as a user of the store.
/// A node with a tokens file never acts for an anonymous client.
pub(super) fn actor(app: &App, parts: &Parts) -> Actor {
    let bearer = chassis::Caller::of(&parts.extensions);
    if bearer.is_known() {
        return Actor::Granted(Arc::new(granted(&bearer)));
    }
    let caller = caller(&parts.headers);
    if !app.inner.wants_tokens {
        return Actor::Caller(caller);
    }
    match (caller, app.coordinator().is_auth_enabled()) {
        (Caller::Anonymous, true) => Actor::Refused(Denied::NoToken),
        (Caller::Anonymous, false) => Actor::Refused(Denied::NoTokenOfFile),
        (Caller::Token(_) | Caller::Node, true) => Actor::Caller(caller),
        (Caller::Token(_) | Caller::Node, false) => Actor::Refused(Denied::NotInFile),
    }
}

/// `Authorization: Bearer TOKEN`, or the token alone as clients of etcd send it. Another scheme is
/// a token that nobody has.
fn caller(headers: &HeaderMap) -> Caller {
    let Some(value) = headers.get(header::AUTHORIZATION) else { return Caller::Anonymous };
    let text = value.to_str().unwrap_or_default().trim();
    let token = match text.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => text,
    };
    if token.is_empty() {
        return Caller::Anonymous;
    }
    Caller::Token(authn::digest(token))
}

/// What the native face answers without credentials also when authentication is on: it shows no
/// key, and probes and clients of a cluster need it.
const OPEN: &[&str] = &["/version", api::coordinator::CLUSTER];

/// What judges by itself, key by key. All else is for `root`.
const JUDGED: &[&str] = &[
    api::coordinator::KEY,
    api::coordinator::KEYS,
    "/v1/kv/",
    api::coordinator::TXN,
    api::coordinator::WATCH,
    api::coordinator::LEASES,
    api::coordinator::LEASE,
    api::coordinator::LEASE_KEEPALIVE,
    api::coordinator::LOCK,
    api::coordinator::ELECTION,
    api::coordinator::CAMPAIGN,
    api::coordinator::OBSERVE,
    api::coordinator::RESIGN,
    api::coordinator::SERVICES,
    api::coordinator::TARGETS,
    api::coordinator::SERVICE,
    api::coordinator::SERVICE_WATCH,
    api::coordinator::INSTANCE,
    api::coordinator::INSTANCE_HEARTBEAT,
];

/// The gate of the native face: a path nobody thought of is closed and not open.
async fn admit(app: &App, path: &str) -> Result<(), Problem> {
    let coordinator = app.coordinator();
    // The backup handler authorizes against the state that it returns, which may need no quorum.
    if path == api::coordinator::SNAPSHOT {
        return Ok(());
    }
    // What is judged again below may be judged by an old state here.
    if !coordinator.asks() && JUDGED.contains(&path) || OPEN.contains(&path) {
        return Ok(());
    }
    let store = coordinator.snapshot().await?;
    if JUDGED.contains(&path) {
        coordinator.user(&store)?;
    } else {
        coordinator.may_administer(&store)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(value: &str, token: Option<&str>) {
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, value.parse().unwrap());
        let expected = token.map_or(Caller::Anonymous, |token| Caller::Token(authn::digest(token)));
        assert_eq!(caller(&headers), expected, "{value}");
    }

    #[test]
    fn a_token_comes_alone_or_as_bearer() {
        check("abc.1", Some("abc.1"));
        check("Bearer abc.1", Some("abc.1"));
        check("bearer  abc.1 ", Some("abc.1"));
        check("Basic abc", Some("Basic abc"));
        check("", None);
        check("Bearer ", Some("Bearer"));
        assert_eq!(caller(&HeaderMap::new()), Caller::Anonymous);
    }
}
