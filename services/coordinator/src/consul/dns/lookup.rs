//! Finds the instances and nodes for a DNS query, locally or in another datacenter.

use std::sync::Arc;
use std::time::Duration;

use api::headers::FORWARDED_BY;
use bytes::Bytes;
use client::http::ForwardRequest;
use hickory_proto::op::ResponseCode;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::target_cache::{Selector, TargetCache, Version};
use super::targets::{Target, TargetSet};
use crate::consul::view::{CatalogView, ServiceEntry};
use crate::consul::{Agent, Consul, ConsulSettings, SERVER_SERVICE, stale_snapshot};
use crate::coordinator::Coordinator;
use crate::store::Snapshot;
use crate::store::consul::{Health, Weights};

/// The time for one node of another datacenter, and for the whole lookup. Resolvers wait 5 seconds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const REMOTE_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_REMOTE_BYTES: usize = 16 << 20;
/// Limits the lookups in other datacenters, and with that the memory for their responses.
const MAX_REMOTE_LOOKUPS: usize = 64;

pub(super) struct Lookup {
    consul: Arc<Consul>,
    coordinator: Coordinator,
    /// `consul.dns_services`.
    public_services: Vec<String>,
    token: String,
    remote_lookups: tokio::sync::Semaphore,
    cache: TargetCache,
}

impl Lookup {
    pub(super) fn new(
        consul: Arc<Consul>,
        coordinator: Coordinator,
        settings: &ConsulSettings,
    ) -> Self {
        Self {
            consul,
            coordinator,
            public_services: settings
                .dns_services
                .iter()
                .map(|name| name.trim().to_lowercase())
                .collect(),
            token: settings.dns_token.trim().to_owned(),
            remote_lookups: tokio::sync::Semaphore::new(MAX_REMOTE_LOOKUPS),
            cache: TargetCache::default(),
        }
    }

    pub(super) fn agent(&self) -> &Agent {
        &self.consul.agent
    }

    /// DNS carries no token, so with authentication it serves only what the operator has listed.
    /// Nodes are visible together with any service, because SRV records refer to them.
    fn authorize(&self, service: Option<&str>) -> Result<(), ResponseCode> {
        let is_allowed = match &self.public_services[..] {
            [] => !self.agent().has_tokens_file && !self.coordinator.is_auth_enabled(),
            listed => service
                .is_none_or(|name| listed.iter().any(|pattern| pattern == "*" || pattern == name)),
        };
        if is_allowed { Ok(()) } else { Err(ResponseCode::Refused) }
    }

    pub(super) async fn service(
        &self,
        name: &str,
        tag: Option<&str>,
        datacenter: &str,
    ) -> Result<Arc<TargetSet>, ResponseCode> {
        self.authorize(Some(name))?;
        if !self.agent().is_local(datacenter) {
            let tag = tag.map(|tag| format!("&tag={}", encode(tag))).unwrap_or_default();
            let path = format!("/v1/health/service/{}?stale{tag}", encode(name));
            let entries: Vec<RemoteEntry> = self.fetch(datacenter, &path).await?;
            let targets: Vec<_> = entries.into_iter().filter_map(RemoteEntry::target).collect();
            return Ok(Arc::new(TargetSet::new(&targets)));
        }
        let servers = match name {
            SERVER_SERVICE => {
                self.consul.servers.list().await.map_err(|_| ResponseCode::ServFail)?
            }
            _ => Vec::new(),
        };
        let store = self.local_state().await?;
        let build = || {
            let entries = CatalogView::new(self.agent(), &store, &servers).service(name);
            let tagged = entries.iter().filter(|entry| tag.is_none_or(|tag| entry.has_tag(tag)));
            TargetSet::new(&tagged.filter_map(local_target).collect::<Vec<_>>())
        };
        // The store's revisions do not show changes of the servers.
        if name == SERVER_SERVICE {
            return Ok(Arc::new(build()));
        }
        let selector = Selector { service: name.to_owned(), tag: tag.map(str::to_owned) };
        Ok(self.cache.get_or_build(selector, Version::of(name, &store, self.agent()), build))
    }

    async fn local_state(&self) -> Result<Snapshot, ResponseCode> {
        if self.coordinator.is_in_minority() {
            return Err(ResponseCode::ServFail);
        }
        stale_snapshot(&self.coordinator).await.map_err(|_| ResponseCode::ServFail)
    }

    /// Returns the address of a node.
    pub(super) async fn node(
        &self,
        name: &str,
        datacenter: &str,
    ) -> Result<Option<String>, ResponseCode> {
        self.authorize(None)?;
        if !self.agent().is_local(datacenter) {
            // The filter leaves out the node's instances, which can be all of the datacenter's.
            let path = format!("/v1/catalog/node/{}?stale&filter=ID%3D%3D%22%22", encode(name));
            let found: Option<RemoteNodeServices> = self.fetch(datacenter, &path).await?;
            return Ok(found.map(|found| found.node.address));
        }
        let store = self.local_state().await?;
        let found =
            CatalogView::new(self.agent(), &store, &[]).node(&self.agent().stored_name(name));
        Ok(found.map(|entry| entry.node.definition.address.clone()))
    }

    /// Reads from the HTTP API of another datacenter. `path` has a query.
    async fn fetch<T: DeserializeOwned>(
        &self,
        datacenter: &str,
        path: &str,
    ) -> Result<T, ResponseCode> {
        let forwarder = self.consul.datacenters.get(datacenter).ok_or(ResponseCode::ServFail)?;
        let mut headers = HeaderMap::new();
        if let Ok(own_datacenter) = HeaderValue::from_bytes(self.agent().datacenter.as_bytes()) {
            headers.insert(FORWARDED_BY, own_datacenter);
        }
        if !self.token.is_empty()
            && let Ok(credentials) =
                HeaderValue::try_from(format!("Bearer {}", self.token).into_bytes())
        {
            headers.insert(AUTHORIZATION, credentials);
        }
        let target = format!("{path}&dc={}", encode(datacenter));
        let request = ForwardRequest {
            method: Method::GET,
            target,
            headers,
            body: Bytes::new(),
            timeout: ATTEMPT_TIMEOUT,
        };
        let exchange = async {
            let _permit =
                self.remote_lookups.acquire().await.map_err(|_| ResponseCode::ServFail)?;
            let mut response =
                forwarder.send(&request).await.map_err(|_| ResponseCode::ServFail)?;
            match response.status {
                StatusCode::OK => {}
                StatusCode::FORBIDDEN => return Err(ResponseCode::Refused),
                _ => return Err(ResponseCode::ServFail),
            }
            let mut body = Vec::new();
            while let Some(chunk) = response.chunk().await.map_err(|_| ResponseCode::ServFail)? {
                if body.len() + chunk.len() > MAX_REMOTE_BYTES {
                    return Err(ResponseCode::ServFail);
                }
                body.extend_from_slice(&chunk);
            }
            serde_json::from_slice(&body).map_err(|_| ResponseCode::ServFail)
        };
        let limited = tokio::time::timeout(REMOTE_TIMEOUT, Box::pin(exchange)).await;
        limited.unwrap_or(Err(ResponseCode::ServFail))
    }
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Returns `None` for a critical instance.
fn weight(weights: Weights, health: Health) -> Option<u16> {
    match health {
        Health::Passing => Some(weights.passing),
        Health::Warning => Some(weights.warning),
        Health::Critical => None,
    }
}

fn local_target(entry: &ServiceEntry) -> Option<Target> {
    let node = &entry.on.node.definition;
    let service = &entry.instance.service;
    Some(Target {
        weight: weight(service.weights, entry.health())?,
        node: node.name.clone(),
        node_address: node.address.clone(),
        address: entry.address().to_owned(),
        port: service.port,
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteEntry {
    node: RemoteNode,
    service: RemoteService,
    checks: Vec<RemoteCheck>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteNodeServices {
    node: RemoteNode,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteNode {
    node: String,
    address: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteService {
    address: String,
    port: u16,
    weights: Weights,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteCheck {
    status: Health,
}

impl RemoteEntry {
    fn target(self) -> Option<Target> {
        let health = self.checks.iter().map(|check| check.status).max().unwrap_or(Health::Passing);
        Some(Target {
            weight: weight(self.service.weights, health)?,
            node: self.node.node,
            node_address: self.node.address,
            address: self.service.address,
            port: self.service.port,
        })
    }
}
