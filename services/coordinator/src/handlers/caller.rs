//! Authenticates requests by their token or client certificate, in the same way for all APIs.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use chassis::problem::Problem;

use super::App;
use super::permissions::{granted, granted_for_consul};
use crate::authn;
use crate::store::{Denied, Granted, KeyRange, LoginToken, Subject};

/// Extractor that authenticates a native API request and yields the [`App`] acting for its client.
///
/// A handler that used axum's `State` instead would act anonymously, and so have no permissions
/// once authentication is enabled. This is not a layer, because a layer would cost two allocations
/// per request.
pub(super) struct Authenticated(pub(super) App);

impl FromRequestParts<App> for Authenticated {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Problem> {
        let app = app.acting_for(actor(app, parts));
        authorize_route(&app, parts).await?;
        Ok(Self(app))
    }
}

/// Checks the credentials of a native API request whose handler does not run.
pub(super) async fn check_credentials(app: &App, parts: &Parts) -> Result<(), Problem> {
    let app = app.acting_for(actor(app, parts));
    if chassis::route(&parts.extensions) == Some(api::coordinator::SNAPSHOT) {
        let store = app.coordinator().recent().await;
        app.coordinator().may_administer(&store)?;
    }
    authorize_route(&app, parts).await
}

/// The client's IP address, for limiting failed authentication attempts.
pub(super) struct Peer(pub(super) Option<IpAddr>);

impl FromRequestParts<App> for Peer {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &App) -> Result<Self, Infallible> {
        Ok(Self(chassis::peer_address(&parts.extensions).map(|peer| peer.ip())))
    }
}

/// Identifies the client: by a token of this node's tokens file, or else as a user of the store. A
/// token takes precedence over the client certificate, also if it is invalid.
pub(super) fn actor(app: &App, parts: &Parts) -> Subject {
    let bearer = chassis::Caller::of(&parts.extensions);
    if bearer.is_known() {
        return file_subject(&bearer, granted(&bearer));
    }
    let token = login_token(&parts.headers);
    // While the store has no authentication, a certificate must not bypass the tokens file.
    if token.is_none()
        && app.inner.has_certificate_users
        && let Some(name) = chassis::client_common_name(parts)
        && (!app.inner.has_tokens_file || app.coordinator().is_auth_enabled())
    {
        return Subject::Certificate(Arc::clone(name));
    }
    store_subject(app, token)
}

/// Like [`actor`], for the Consul-compatible API.
pub(super) fn consul_actor(app: &App, parts: &Parts) -> Subject {
    let bearer = chassis::Caller::of(&parts.extensions);
    if bearer.is_known() {
        return file_subject(&bearer, granted_for_consul(&bearer));
    }
    // The certificate of a forwarded request is that of the other datacenter, not of its client.
    if parts.headers.contains_key(api::headers::FORWARDED_BY) {
        return store_subject(app, login_token(&parts.headers));
    }
    actor(app, parts)
}

fn file_subject(bearer: &chassis::Caller, granted: Granted) -> Subject {
    let granted = Arc::new(granted);
    if bearer.is_observer() { Subject::Observer(granted) } else { Subject::Granted(granted) }
}

/// A node with a tokens file never acts for an anonymous client.
fn store_subject(app: &App, token: Option<LoginToken>) -> Subject {
    if !app.inner.has_tokens_file {
        return token.map_or(Subject::Anonymous, Subject::Token);
    }
    match (token, app.coordinator().is_auth_enabled()) {
        (None, true) => Subject::Rejected(Denied::NoToken),
        (None, false) => Subject::Rejected(Denied::NoTokenOfFile),
        (Some(token), true) => Subject::Token(token),
        (Some(_), false) => Subject::Rejected(Denied::NotInFile),
    }
}

/// Accepts `Bearer TOKEN`, or a bare token as etcd clients send it. Any other scheme is treated as
/// an unknown token.
fn login_token(headers: &HeaderMap) -> Option<LoginToken> {
    let value = chassis::grpc::token(headers).or_else(|| headers.get(header::AUTHORIZATION))?;
    let text = value.to_str().unwrap_or_default().trim();
    let token = match text.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => text,
    };
    (!token.is_empty()).then(|| authn::parse_token(token))
}

/// Routes that never need credentials. They reveal no keys, and probes and cluster clients depend
/// on them.
const PUBLIC_ROUTES: &[&str] = &["/version", api::coordinator::CLUSTER];

/// Routes whose handlers authorize each key. All other routes require an administrator.
const PER_KEY_ROUTES: &[&str] = &[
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

/// Authorizes a native API route. Unlisted routes are denied by default.
async fn authorize_route(app: &App, parts: &Parts) -> Result<(), Problem> {
    let coordinator = app.coordinator();
    let path = chassis::route(&parts.extensions).unwrap_or_default();
    // The role `archive` has no counterpart among the permissions of the store.
    if path == archive::BASE_ROUTE || path == archive::CHANGES_ROUTE {
        let bearer = chassis::Caller::of(&parts.extensions);
        if bearer.is_known() && bearer.may_archive() {
            return Ok(());
        }
    }
    // The backup handler authorizes against the state that it returns, which may need no quorum.
    if path == api::coordinator::SNAPSHOT {
        return Ok(());
    }
    // Any authenticated client may ask, also while the cluster has no quorum.
    if path == api::node::SAFE_TO_STOP {
        let store = coordinator.recent().await;
        coordinator.user(&store)?;
        return Ok(());
    }
    if path == api::archive_status::ARCHIVE_STATUS && parts.method.is_safe() {
        let store = coordinator.recent().await;
        coordinator.may_read(&store, &KeyRange::all())?;
        return Ok(());
    }
    // These lists name the keys of any client's watches. They also need no quorum.
    if path == api::connections::CONNECTIONS || path == api::connections::CONSUMERS {
        let store = coordinator.recent().await;
        coordinator.may_read(&store, &KeyRange::all())?;
        return Ok(());
    }
    // The local auth state may be stale here, but the handler authorizes the request again.
    let is_left_to_handler = !coordinator.requires_auth() && PER_KEY_ROUTES.contains(&path);
    if is_left_to_handler || PUBLIC_ROUTES.contains(&path) {
        return Ok(());
    }
    if PER_KEY_ROUTES.contains(&path) && is_authorized_without_store(parts, path) {
        return Ok(());
    }
    let store = coordinator.snapshot().await?;
    if PER_KEY_ROUTES.contains(&path) {
        coordinator.user(&store)?;
    } else {
        coordinator.may_administer(&store)?;
    }
    Ok(())
}

/// Returns true if the handler can authorize a request without a linearizable read before it. The permissions
/// of a token from the tokens file are not in the store. Only the keys of a lease are, and a write that uses
/// the lease needs permission for all of them.
fn is_authorized_without_store(parts: &Parts, path: &str) -> bool {
    let bearer = chassis::Caller::of(&parts.extensions);
    let is_plain_key = path == api::coordinator::KEY && parts.uri.query().is_none();
    bearer.is_known() && (parts.method.is_safe() || is_plain_key || granted(&bearer).is_root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(value: &str, token: Option<&str>) {
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, value.parse().unwrap());
        let expected = token.map(authn::parse_token);
        assert_eq!(login_token(&headers), expected, "{value}");
    }

    #[test]
    fn token_is_accepted_bare_or_as_bearer() {
        check("abc.1", Some("abc.1"));
        check("Bearer abc.1", Some("abc.1"));
        check("bearer  abc.1 ", Some("abc.1"));
        check("Basic abc", Some("Basic abc"));
        check("", None);
        check("Bearer ", Some("Bearer"));
        assert_eq!(login_token(&HeaderMap::new()), None);
    }
}
