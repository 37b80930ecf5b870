//! What this gateway thinks of every endpoint, and how reliable services were.

use api::auth::Role;
use api::gateway::{AvailabilityView, BreakerState, EndpointHealth, EndpointView, UpstreamView};
use axum::extract;
use axum::response::Response;
use chassis::problem::Problem;
use maud::{Markup, html};

use super::page::{Ended, live, page as paged};
use super::show;
use super::visitor::Visitor;
use crate::availability::Availability;

pub(super) async fn page(
    visitor: Visitor,
    extract::State(availability): extract::State<Availability>,
    ended: Ended,
) -> Result<Response, Problem> {
    // As `/v1/upstreams` wants it.
    visitor.caller.may_all(Role::Read)?;
    let upstreams: Vec<_> =
        visitor.gateway.upstreams().all().iter().map(|upstream| upstream.view()).collect();
    let main = html! {
        h1 { "Upstreams" }
        (live("endpoints", "Endpoints", &endpoints(&upstreams)))
        (live("availability", "Availability observed by this gateway", &reliability(&availability.view())))
    };
    Ok(paged("Upstreams", &ended, &main))
}

fn endpoints(upstreams: &[UpstreamView]) -> Markup {
    html! {
        table {
            thead {
                tr {
                    th { "Service" } th { "Endpoint" } th { "Health" } th { "Breaker" } th.number { "Latency" }
                    th.number { "In flight" } th.number { "Requests" } th.number { "Failures" } th.number { "Connections" } th { "Last failure" }
                }
            }
            tbody {
                @for upstream in upstreams {
                    @for endpoint in &upstream.endpoints { (row(&upstream.service, endpoint)) }
                    @if upstream.endpoints.is_empty() {
                        tr { td { (upstream.service) } td.quiet colspan="9" { "No endpoints." } }
                    }
                }
            }
        }
    }
}

fn row(service: &str, endpoint: &EndpointView) -> Markup {
    let is_well = endpoint.health == EndpointHealth::Healthy;
    html! {
        tr data-testid={ "endpoint-" (endpoint.endpoint) } {
            td { (service) }
            td { (endpoint.instance.as_deref().unwrap_or_default()) " " code { (endpoint.endpoint) } }
            td.bad[!is_well] { (if is_well { "healthy" } else { "ejected" }) }
            td.bad[endpoint.breaker != BreakerState::Closed] {
                (match endpoint.breaker {
                    BreakerState::Closed => "closed",
                    BreakerState::Open => "open",
                    BreakerState::HalfOpen => "half-open",
                    BreakerState::Recovering => "recovering",
                })
                @if let Some(wait) = endpoint.retry_after_ms { ", next probe in " (show::seconds(wait as f64 / 1e3)) }
            }
            td.number { (show::maybe(endpoint.latency_ewma_ms, |ms| format!("{ms:.1} ms"))) }
            td.number { (endpoint.in_flight) }
            td.number { (show::count(endpoint.requests)) }
            td.number { (show::count(endpoint.failures)) }
            td.number { (endpoint.pool.open) " of " (endpoint.pool.max) }
            td { (show::unfolding(&endpoint.endpoint, endpoint.last_failure.as_deref().unwrap_or_default())) }
        }
    }
}

fn reliability(services: &[AvailabilityView]) -> Markup {
    let long = |seconds: Option<f64>| show::maybe(seconds, show::seconds);
    html! {
        table {
            thead {
                tr {
                    th { "Service" } th { "Status" } th.number { "Availability" } th.number { "Outages" }
                    th.number { "MTBF" } th.number { "MTTR" } th.number { "Observed for" } th { "Last outage" }
                }
            }
            tbody {
                @for service in services {
                    tr {
                        td { (service.service) }
                        td.bad[!service.available] { (if service.available { "available" } else { "unavailable" }) }
                        td.number { (show::maybe(service.availability, |share| format!("{:.3} %", share * 100.0))) }
                        td.number { (service.outages) }
                        td.number { (long(service.mtbf_seconds)) }
                        td.number { (long(service.mttr_seconds)) }
                        td.number { (show::seconds(service.observed_seconds)) }
                        td {
                            @if let Some(outage) = service.last_outages.first() {
                                time { (outage.from) } " – " (outage.until.as_deref().unwrap_or("ongoing"))
                            }
                        }
                    }
                }
            }
        }
    }
}
