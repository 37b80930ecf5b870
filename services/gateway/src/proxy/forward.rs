//! Converts a routed downstream request into an upstream call.

use std::net::IpAddr;
use std::sync::Arc;

use chassis::deadline::Deadline;
use chassis::limit_overrides::is_grpc;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Uri, Version};
use hyper::upgrade::OnUpgrade;
use mutex::Mutex;
use resilience::retry::Repeat;

use super::prefix::X_FORWARDED_PREFIX;
use super::request_id::X_REQUEST_ID;
use crate::call::Upgrade;
use crate::gateway::{Gateway, OutboundRequest, PreparedCall};
use crate::message::headers::{
    Downstream, PeerAddress, add_client_and_port, to_upstream, upgrade_of,
};
use crate::message::request_body::RequestBody;
use crate::message::rewrite::HeaderMutations;
use crate::message::target::Target;
use crate::message::trusted_proxies::peer;
use crate::route_auth::Identity;
use crate::routing::table::{Policy, SERVICES};

/// The destination and policy with which a request is forwarded.
pub(super) struct Forwarding<'a> {
    pub upstream: &'a str,
    /// The path and query to send upstream.
    pub upstream_target: PathAndQuery,
    pub policy: Policy,
    /// The route sets `timeout_ms`.
    pub has_route_timeout: bool,
    pub is_long_poll: bool,
    /// The value of `X-Forwarded-Prefix`, if the gateway removed a prefix from the path.
    pub prefix: Option<HeaderValue>,
    /// The route's changes to the request headers.
    pub changes: Option<&'a HeaderMutations>,
    pub host: Option<HeaderValue>,
    pub mirror: Option<String>,
    /// The value of `X-Real-IP`. Quartet's services need neither it nor `X-Forwarded-Port`.
    pub client: Option<IpAddr>,
    pub request_id: Option<HeaderValue>,
    pub identity: Option<&'a Identity>,
    pub failure_statuses: Option<Arc<[u16]>>,
}

impl<'a> Forwarding<'a> {
    pub(super) fn to(upstream: &'a str, upstream_target: PathAndQuery, policy: Policy) -> Self {
        Self {
            upstream,
            upstream_target,
            policy,
            has_route_timeout: false,
            is_long_poll: false,
            prefix: None,
            changes: None,
            host: None,
            mirror: None,
            client: None,
            request_id: None,
            identity: None,
            failure_statuses: None,
        }
    }
}

/// Sanitizes the request headers and prepares the upstream call.
pub(super) fn prepare(
    gateway: &Gateway,
    mut head: Box<Parts>,
    body: RequestBody,
    target: Target,
    forwarding: Forwarding<'_>,
) -> PreparedCall {
    let deadline = head.extensions.get::<Deadline>().map(|deadline| deadline.0);
    let upgrade = take_upgrade(&mut head);
    let client = downstream(gateway, &head, &target);
    let repeat = Repeat::of(&head.method, &head.headers);
    let is_untimed_grpc =
        head.version == Version::HTTP_2 && !forwarding.has_route_timeout && is_grpc(&head.headers);
    let is_traced = SERVICES.contains(&forwarding.upstream) || telemetry::trace::is_recorded();
    to_upstream(&mut head.headers, &client, &gateway.shared.pseudonym, head.version);
    if is_traced && chassis::find_header(&head.headers, api::headers::TRACESTATE).is_some() {
        // Drops a `tracestate` that is invalid or belongs to an invalid `traceparent`.
        telemetry::trace::inject(&mut head.headers);
    }
    // The upstream must see the host that the route was matched on, unless the route rewrites it.
    if let Some(host) = forwarding.host.or(target.authority) {
        head.headers.insert(HOST, host);
    } else {
        head.headers.remove(HOST);
    }
    if let Some(prefix) = forwarding.prefix {
        head.headers.insert(X_FORWARDED_PREFIX, prefix);
    }
    if forwarding.client.is_some() {
        add_client_and_port(&mut head.headers, forwarding.client, &client);
    }
    // The client may have named this header in `Connection`.
    if let Some(id) = forwarding.request_id {
        head.headers.insert(X_REQUEST_ID, id);
    }
    if let Some(identity) = forwarding.identity {
        identity.apply(&mut head.headers);
    }
    if let Some(changes) = forwarding.changes {
        changes.apply(&mut head.headers);
    }
    head.uri = Uri::from(forwarding.upstream_target);
    head.version = Version::HTTP_11;
    let outbound = OutboundRequest {
        upstream: forwarding.upstream.to_owned(),
        head,
        body,
        policy: forwarding.policy,
        has_route_timeout: forwarding.has_route_timeout,
        deadline,
        repeat,
        is_deduplicated: false,
        upgrade,
        is_long_poll: forwarding.is_long_poll,
        is_untimed_grpc,
        mirror: forwarding.mirror,
        failure_statuses: forwarding.failure_statuses,
    };
    gateway.prepare(outbound)
}

pub(super) fn downstream(gateway: &Gateway, head: &Parts, target: &Target) -> Downstream {
    Downstream {
        address: peer(head).map(PeerAddress::new),
        host: target.authority.clone(),
        is_secure: chassis::is_secure(&head.extensions),
        is_proxy: gateway.shared.proxies.is_peer_trusted(head),
    }
}

/// Takes the upgrade of an HTTP/1.1 request. HTTP/2's extended CONNECT is not supported.
fn take_upgrade(head: &mut Parts) -> Option<Upgrade> {
    if head.version != Version::HTTP_11 {
        return None;
    }
    let protocol = upgrade_of(&head.headers)?;
    // A body would be read as part of the tunnel.
    let has_length = head.headers.get(CONTENT_LENGTH).is_some_and(|length| length != "0");
    if has_length || head.headers.contains_key(TRANSFER_ENCODING) {
        return None;
    }
    let client = head.extensions.remove::<OnUpgrade>()?;
    Some(Upgrade { protocol, client: Mutex::new(Some(client)) })
}
