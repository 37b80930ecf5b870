//! The extractor that every handler starts with.

use std::net::IpAddr;
use std::sync::Arc;

use api::coordinator::MAX_KEY_BYTES;
use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use bytes::Bytes;
use chassis::connections::HttpConsumer;
use chassis::deadline::Deadline;
use chassis::problem::Problem;
use percent_encoding::percent_decode_str;

use super::Api;
use super::error::{bad_request, failed, rejected};
use super::params::Params;
use crate::consul::view::CatalogView;
use crate::consul::{Agent, Consul, Host, Server};
use crate::handlers::{App, caller};
use crate::store::consul::{ConsulCommand, ConsulReply};
use crate::store::{Snapshot, Store};

/// The header and the parameter in which a client can state its host.
const HOST_HEADER: &str = "x-quartet-host";
const HOST_PARAM: &str = "quartet-host";

/// A request without its body.
pub(super) struct Call {
    /// Acts for the request's client.
    pub(super) app: App,
    pub(super) consul: Arc<Consul>,
    pub(super) params: Params,
    /// The decoded end of the path, such as a key or a service name.
    pub(super) name: Bytes,
    client: Option<IpAddr>,
    host_header: Option<HeaderValue>,
    pub(super) deadline: Option<Deadline>,
    pub(super) consumer: HttpConsumer,
}

impl FromRequestParts<Api> for Call {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let params = Params::parse(parts.uri.query());
        params.reject_unsupported()?;
        // The name starts where the route's pattern has its parameter.
        let start = chassis::route(&parts.extensions).and_then(|route| route.find('{'));
        let name = start.and_then(|start| parts.uri.path().get(start..)).unwrap_or_default();
        let name: Vec<u8> = percent_decode_str(name).collect();
        if name.len() > MAX_KEY_BYTES {
            return Err(bad_request(format!(
                "the key or name is longer than {MAX_KEY_BYTES} bytes"
            )));
        }
        Ok(Self {
            app: api.app.acting_for(caller::consul_actor(&api.app, parts)),
            consul: Arc::clone(&api.consul),
            params,
            name: name.into(),
            client: chassis::peer_address(&parts.extensions)
                .map(|peer| api.consul.hosts.client_address(&parts.headers, peer.ip())),
            host_header: parts.headers.get(HOST_HEADER).cloned(),
            deadline: parts.extensions.get().copied(),
            consumer: HttpConsumer::of(&parts.headers, &parts.extensions),
        })
    }
}

impl Call {
    pub(super) fn agent(&self) -> &Agent {
        &self.consul.agent
    }

    pub(super) async fn host(&self) -> Result<Host, Problem> {
        let mode = self.consul.hosts.mode(self.app.coordinator()).await.map_err(failed)?;
        let header =
            self.host_header.as_ref().map(|value| String::from_utf8_lossy(value.as_bytes()));
        let stated = self.params.get(HOST_PARAM).or(header.as_deref());
        self.consul.hosts.identify(self.agent(), mode, self.client, stated).map_err(bad_request)
    }

    /// Returns the name in the path. `kind` names it in the error if it is missing.
    pub(super) fn name(&self, kind: &str) -> Result<String, Problem> {
        match String::from_utf8_lossy(&self.name) {
            name if name.is_empty() => Err(bad_request(format!("Missing {kind}"))),
            name => Ok(name.into_owned()),
        }
    }

    pub(super) fn view<'a>(&'a self, store: &'a Store, servers: &[Server]) -> CatalogView<'a> {
        CatalogView::new(self.agent(), store, servers)
    }

    pub(super) fn agent_view<'a>(&'a self, store: &'a Store) -> CatalogView<'a> {
        CatalogView::of_agent(self.agent(), store)
    }

    pub(super) async fn servers(&self) -> Result<Vec<Server>, Problem> {
        self.consul.servers.list().await.map_err(failed)
    }

    /// Returns a linearizable snapshot, or with `?stale` this member's if `?max_stale` allows it.
    pub(super) async fn snapshot(&self) -> Result<Snapshot, Problem> {
        let coordinator = self.app.coordinator();
        let servers = &self.consul.servers;
        if self.params.max_stale()?.is_some_and(|max| servers.max_age() > max) {
            servers.contact_leader().await.map_err(failed)?;
        }
        if self.params.is_stale()? {
            crate::consul::stale_snapshot(coordinator).await.map_err(failed)
        } else {
            coordinator.snapshot().await.map_err(failed)
        }
    }

    /// Fails unless the client has valid credentials or needs none.
    pub(super) async fn authenticate(&self) -> Result<(), Problem> {
        let coordinator = self.app.coordinator();
        coordinator.user(&*coordinator.recent().await).map(drop).map_err(failed)
    }

    pub(super) async fn apply(&self, command: ConsulCommand) -> Result<ConsulReply, Problem> {
        self.app.coordinator().consul(command).await.map_err(rejected)
    }
}
