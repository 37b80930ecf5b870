//! The routes of cluster administration.

mod archive;
mod cluster;
mod copy_limit;
mod import;
mod recover;
mod safe_to_stop;
mod snapshot;
mod suspension;

use std::sync::Arc;

use ::archive::{BASE_ROUTE, CHANGES_ROUTE};
use api::auth::Role::{Admin, Read};
use api::broker::{
    CLUSTER, CLUSTER_GROUPS, MEMBER, MEMBER_DRAIN, MEMBER_UNDRAIN, MEMBERS, RECOVER, SNAPSHOT,
    TRANSFER,
};
use api::problem::Code;
use axum::Router;
use broker_core::Broker;
use chassis::archive_status::{self, ArchiveMonitor};
use chassis::auth::Need::All;
use chassis::auth::{Rule, rule};
use chassis::limit_overrides::LimitOverride;
use chassis::problem::Problem;
use utoipa::OpenApi as _;
use utoipa::openapi::OpenApi;

/// Capturing many groups can take longer than the request timeout. A message that another protocol has
/// stored can exceed the limit of a request body.
pub const LIMIT_OVERRIDES: &[(&str, LimitOverride)] = &[
    (SNAPSHOT, LimitOverride::Time),
    (BASE_ROUTE, LimitOverride::Time),
    (::archive::extract::TOPIC_IMPORT_ROUTE, LimitOverride::Length),
    (::archive::extract::QUEUE_IMPORT_ROUTE, LimitOverride::Length),
];

/// The role that each route requires.
pub const RULES: &[Rule] = &[
    rule(CLUSTER, All(Read), All(Admin)),
    rule(CLUSTER_GROUPS, All(Read), All(Admin)),
    rule(api::broker::COPY_LIMIT, All(Read), All(Admin)),
    rule(api::broker::SUSPENSION, All(Read), All(Admin)),
    rule(api::broker::SUSPEND, All(Admin), All(Admin)),
    rule(api::broker::RESUME, All(Admin), All(Admin)),
    rule(api::node::SAFE_TO_STOP, All(Read), All(Admin)),
    rule(MEMBERS, All(Read), All(Admin)),
    rule(MEMBER, All(Read), All(Admin)),
    rule(MEMBER_DRAIN, All(Admin), All(Admin)),
    rule(MEMBER_UNDRAIN, All(Admin), All(Admin)),
    // A backup contains every message and the webhook secrets.
    rule(SNAPSHOT, All(Admin), All(Admin)),
    // The chassis also admits the role `archive` to these two.
    rule(BASE_ROUTE, All(Admin), All(Admin)),
    rule(CHANGES_ROUTE, All(Admin), All(Admin)),
    archive_status::RULE,
    // An import is exempt from the limits of a message.
    rule(::archive::extract::TOPIC_IMPORT_ROUTE, All(Admin), All(Admin)),
    rule(::archive::extract::QUEUE_IMPORT_ROUTE, All(Admin), All(Admin)),
    rule(RECOVER, All(Admin), All(Admin)),
    rule(TRANSFER, All(Admin), All(Admin)),
];

/// Returns the routes of cluster administration.
pub fn router(archive_monitor: ArchiveMonitor) -> Router<Arc<Broker>> {
    cluster::router()
        .merge(safe_to_stop::router())
        .merge(import::router())
        .merge(snapshot::router())
        .merge(suspension::router())
        .merge(archive::router(archive_monitor))
}

/// Builds the OpenAPI document of these routes.
pub fn openapi() -> OpenApi {
    let mut document = cluster::Api::openapi();
    document.merge(chassis::safe_to_stop::openapi());
    document.merge(import::Api::openapi());
    document.merge(snapshot::Api::openapi());
    document.merge(suspension::Api::openapi());
    document.merge(archive::Api::openapi());
    document.merge(archive_status::openapi());
    chassis::resource::describe(&mut document, &[api::broker::COPY_LIMIT]);
    document
}

fn invalid(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}
