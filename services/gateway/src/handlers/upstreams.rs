//! Handlers for `/v1/upstreams`, `/v1/availability` and `/v1/services`.

use api::gateway::{AvailabilityList, InstanceView, ServiceList, ServiceView, UpstreamList};
use axum::Router;
use axum::extract::State;
use chassis::extract::{Json, Query};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::get;
use client::etcd::{Instance, Services};

use super::ServicesWatch;
use crate::availability::Availability;
use crate::gateway::Gateway;

pub(super) fn router() -> Router<super::State> {
    Router::new()
        .route(api::gateway::UPSTREAMS, get(upstreams))
        .route(api::gateway::SERVICES, get(services))
        .route(api::gateway::AVAILABILITY, get(availability))
}

/// List upstreams
///
/// Returns every endpoint with its health, circuit breaker state, latency and connection pool, as
/// observed by this gateway. The endpoints to which a service can fail over are listed as
/// `SERVICE@DATACENTER`.
#[utoipa::path(
    get,
    path = "/v1/upstreams",
    tag = "upstreams",
    params(PageQuery),
    responses((status = 200, description = "The upstreams", body = Paged<UpstreamList>))
)]
pub(super) async fn upstreams(
    State(gateway): State<Gateway>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Paged<UpstreamList>>, Problem> {
    let mut list = gateway.upstreams().view();
    let cursor = page.page(&mut list.upstreams, |upstream| upstream.service.clone())?;
    Ok(Json(Paged::new(list, cursor)))
}

/// List registered services
///
/// Returns the gateway's copy of the coordinator's service registry. Without a coordinator, the
/// list is empty and `connected` is false.
#[utoipa::path(
    get,
    path = "/v1/services",
    tag = "upstreams",
    params(PageQuery),
    responses((status = 200, description = "The registered services", body = Paged<ServiceList>))
)]
pub(super) async fn services(
    State(ServicesWatch(registered)): State<ServicesWatch>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Paged<ServiceList>>, Problem> {
    let registry = registered.map(|watch| watch.borrow().clone()).unwrap_or_default();
    let mut list = list(&registry);
    let cursor = page.page(&mut list.services, |service| service.service.clone())?;
    Ok(Json(Paged::new(list, cursor)))
}

/// Get availability statistics
///
/// Returns the availability, MTBF, MTTR and recent outages of each upstream service, as observed by
/// this gateway.
#[utoipa::path(
    get,
    path = "/v1/availability",
    tag = "upstreams",
    params(PageQuery),
    responses((status = 200, description = "Statistics per service", body = Paged<AvailabilityList>))
)]
pub(super) async fn availability(
    State(availability): State<Availability>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Paged<AvailabilityList>>, Problem> {
    let mut services = availability.view();
    let cursor = page.page(&mut services, |service| service.service.clone())?;
    Ok(Json(Paged::new(AvailabilityList { services }, cursor)))
}

fn list(registry: &Services) -> ServiceList {
    let services = registry.services.iter().map(|(service, instances)| ServiceView {
        service: service.clone(),
        instances: instances.iter().map(|(name, instance)| view(name, instance)).collect(),
    });
    ServiceList { connected: registry.connected, services: services.collect() }
}

fn view(name: &str, instance: &Instance) -> InstanceView {
    InstanceView {
        instance: name.to_owned(),
        address: instance.value.address.clone(),
        port: instance.value.port,
        tags: instance.value.tags.clone(),
        meta: instance.value.meta.clone(),
    }
}
