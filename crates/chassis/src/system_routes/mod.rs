//! The system routes that every service has: health, metrics, version and API reference.

mod description;
mod docs;
mod health;
mod index;
mod openapi;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use client::etcd::ClusterIdentity;
use http::{HeaderMap, header};
use serde_json::{Map, Value, json};
use telemetry::metrics::{Format, Registry};
use tokio::sync::watch;

use crate::extract::JsonBytes;
use crate::health::Health;
use description::Description;

#[derive(Clone, Debug)]
pub(crate) struct SystemRoutes {
    pub(crate) service: &'static str,
    pub(crate) node: Arc<str>,
    pub(crate) health: Health,
    pub(crate) metrics: Registry,
    /// The configured part of the cluster identity; `None` for a stateless service.
    pub(crate) identity: Option<Arc<ClusterIdentity>>,
    pub(crate) cluster_id: watch::Receiver<Option<String>>,
    /// The node has no tokens file, and its settings allow other machines to use it nevertheless.
    pub(crate) is_insecure: bool,
}

impl SystemRoutes {
    /// Builds the routes, except those that the service's OpenAPI document declares. For
    /// example, the coordinator serves `/version` in etcd's format.
    pub(crate) fn router(self, document: Value) -> Router {
        let paths = document["paths"].as_object().into_iter().flat_map(Map::keys);
        let taken: Vec<String> = paths.cloned().collect();
        let description = Description::new(self.service, document);
        let routes: [(&str, MethodRouter<Self>); 4] = [
            ("/version", get(version)),
            (
                "/openapi.json",
                get(move |headers: HeaderMap| async move { description.respond(&headers) }),
            ),
            ("/docs", get(docs::page)),
            ("/docs/{asset}", get(docs::asset)),
        ];
        let all = Self::monitoring().into_iter().chain(routes);
        self.router_of(all.filter(|(path, _)| !taken.iter().any(|declared| declared == path)))
    }

    /// Builds only the probes and `/metrics`.
    pub(crate) fn monitoring_router(self) -> Router {
        self.router_of(Self::monitoring().into_iter())
    }

    fn monitoring() -> [(&'static str, MethodRouter<Self>); 5] {
        [
            ("/livez", get(health::livez)),
            ("/healthz", get(health::livez)),
            ("/readyz", get(health::readyz)),
            ("/readyz/{check}", get(health::readyz_check)),
            ("/metrics", get(metrics)),
        ]
    }

    fn router_of(self, routes: impl Iterator<Item = (&'static str, MethodRouter<Self>)>) -> Router {
        routes
            .fold(Router::new(), |router, (path, route)| router.route(path, route))
            .with_state(self)
    }

    /// Serves `GET /`, unless the service's OpenAPI document declares it.
    pub(crate) fn index_router(self, document: &Value) -> Option<Router> {
        let is_taken = document["paths"]["/"]["get"].is_object();
        (!is_taken).then(|| Router::new().route("/", get(index::index)).with_state(self))
    }
}

async fn metrics(State(state): State<SystemRoutes>, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let format = Format::for_accept(accept.unwrap_or_default());
    let text = state.metrics.scrape(format).await;
    ([(header::CONTENT_TYPE, format.content_type())], text).into_response()
}

async fn version(State(state): State<SystemRoutes>) -> JsonBytes {
    let service = format!("quartet-{}", state.service);
    let version = json!({ "service": service, "version": crate::VERSION, "node": &*state.node });
    JsonBytes(version.to_string().into())
}
