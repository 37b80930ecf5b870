//! `GET /version`: the Quartet release, and the fields that etcd clients read.

use axum::response::{IntoResponse as _, Response};
use chassis::extract::Json;
use serde::Serialize;

use super::etcd::cors;
use super::{Authenticated, ETCD_CLUSTER_VERSION, ETCD_VERSION};

/// Version information.
#[derive(Serialize, utoipa::ToSchema)]
pub(super) struct Version {
    /// The etcd release whose behavior `/v3` follows.
    etcdserver: &'static str,
    /// The etcd cluster version reported to etcd clients.
    etcdcluster: &'static str,
    /// Program name.
    service: &'static str,
    /// Quartet release.
    version: &'static str,
    /// Name of this node.
    node: String,
}

/// Get the version
#[utoipa::path(get, path = "/version", tag = "operations",
    responses(
        (status = 200, body = Version,
            description = "The Quartet release, and the etcd release that `/v3` follows."),
    ))]
pub(super) async fn version(Authenticated(app): Authenticated) -> Response {
    let version = Version {
        etcdserver: ETCD_VERSION,
        etcdcluster: ETCD_CLUSTER_VERSION,
        service: "quartet-coordinator",
        version: chassis::VERSION,
        node: app.inner.node_name.clone(),
    };
    cors::open(Json(version).into_response())
}
