//! The routes of live subjects: publish, request, subscribe, and the list of subscriptions.
//!
//! None of them needs a quorum or a disk, so a stalled node still serves them.

mod message;
mod publish;
mod subscribe;
mod subscriptions;

use std::sync::Arc;

use axum::Router;
use broker_core::Broker;
use chassis::routing::{get, post};

pub(super) const LIVE_PUBLISH: &str = "/v1/live/publish/{subject}";
pub(super) const LIVE_REQUEST: &str = "/v1/live/request/{subject}";
pub(super) const LIVE_SUBSCRIBE: &str = "/v1/live/subscribe/{pattern}";
pub(super) const LIVE_SUBSCRIPTIONS: &str = "/v1/live/subscriptions";

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(LIVE_PUBLISH, post(publish::publish))
        .route(LIVE_REQUEST, post(publish::request))
        .route(LIVE_SUBSCRIBE, get(subscribe::subscribe))
        .route(LIVE_SUBSCRIPTIONS, get(subscriptions::list))
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(publish::publish, publish::request, subscribe::subscribe, subscriptions::list),
    components(schemas(subscriptions::LiveSubscriptionList))
)]
pub(super) struct Api;
