//! Static endpoints: those listed in the configuration, the routes file or a route.

use std::sync::Arc;

use api::gateway::latest::{RouteSpec, UpstreamTls};
use api::gateway::{BreakerSpec, EndpointSource, Protocol};
use client::etcd::ClusterIdentity;
use serde::{Deserialize, Serialize};

use super::address::{Address, Addresses, InvalidEndpoint, parse_dns_name, parse_url};
use super::health_check::HealthCheck;
use super::{EndpointKey, EndpointMetadata};

/// The static endpoints of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Endpoints {
    /// URLs of the form `http://host:port` or `https://host:port`.
    pub endpoints: Vec<String>,
    /// DNS name, as `host:port` or `https://host:port`. Every address that it resolves to is an
    /// endpoint. Empty: no name.
    pub dns: String,
    /// Upstream protocol: `http1`, or `http2` for gRPC.
    pub protocol: Protocol,
    /// Path for active health checks, such as `/healthz`. Empty: no checks.
    pub health_path: String,
}

/// The validated static endpoints of an upstream.
#[derive(Clone, Debug, Default)]
pub(crate) struct StaticEndpoints {
    pub addresses: Vec<Address>,
    /// A DNS name whose addresses are additional endpoints.
    pub name: Option<Address>,
    pub protocol: Protocol,
    pub health_check: Option<Arc<HealthCheck>>,
    pub tls: Option<Arc<UpstreamTls>>,
    pub breaker: BreakerSpec,
}

impl StaticEndpoints {
    /// Validates the configured endpoints and health check path.
    pub(crate) fn parse(config: &Endpoints) -> Result<Self, InvalidEndpoint> {
        let addresses =
            config.endpoints.iter().map(|url| parse_url(url)).collect::<Result<_, _>>()?;
        let health_check = match config.health_path.as_str() {
            "" => None,
            path if path.starts_with('/') => Some(Arc::new(HealthCheck::of_path(path))),
            _ => return Err(InvalidEndpoint::HealthPath),
        };
        let name = match config.dns.as_str() {
            "" => None,
            name => Some(parse_dns_name(name)?),
        };
        Ok(Self {
            addresses,
            name,
            protocol: config.protocol,
            health_check,
            tls: None,
            breaker: BreakerSpec::default(),
        })
    }

    /// Returns the endpoints of a route that defines its own.
    pub(crate) fn of_route(spec: &RouteSpec) -> Option<Self> {
        if spec.endpoints.is_empty() && spec.dns.is_none() {
            return None;
        }
        let addresses = spec.endpoints.iter().filter_map(|url| parse_url(url).ok()).collect();
        let name = spec.dns.as_deref().and_then(|name| parse_dns_name(name).ok());
        Some(Self {
            addresses,
            name,
            protocol: spec.protocol,
            health_check: HealthCheck::of_route(spec).map(Arc::new),
            tls: spec.tls.clone().map(Arc::new),
            breaker: spec.policy.breaker.unwrap_or_default(),
        })
    }

    /// Returns the listed endpoints, followed by the addresses of the DNS name.
    pub(crate) fn endpoints(&self, resolved: &Addresses) -> Vec<(EndpointKey, EndpointMetadata)> {
        let mut addresses = self.addresses.clone();
        if let Some(name) = &self.name {
            for authority in resolved.get(&name.authority).into_iter().flatten() {
                addresses.push(Address { authority: authority.clone(), tls: name.tls.clone() });
            }
        }
        let server_name = self.tls.as_ref().and_then(|tls| tls.server_name.as_ref());
        let mut endpoints = Vec::new();
        for (position, mut address) in addresses.into_iter().enumerate() {
            // The route's `server_name` replaces the name that the certificate must have.
            if let Some(verified_name) = &mut address.tls
                && let Some(server_name) = server_name
            {
                verified_name.clone_from(server_name);
            }
            let key =
                EndpointKey { tls: self.tls.clone(), ..EndpointKey::new(address, self.protocol) };
            let metadata = EndpointMetadata {
                source: EndpointSource::Static,
                instance: None,
                health_check: self.health_check.clone(),
                is_remote_zone: false,
                position,
                weight: 1,
                identity: ClusterIdentity::default(),
            };
            endpoints.push((key, metadata));
        }
        endpoints
    }
}
