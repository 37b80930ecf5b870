//! The page of upstream endpoints and availability statistics.

use api::auth::Role;
use api::gateway::{AvailabilityView, BreakerState};
use axum::response::Response;
use chassis::problem::Problem;
use erased::SortErased as _;
use maud::{Html, html};

use super::context::PageContext;
use super::format::{self, Tone};
use super::page::{Flash, live, render_page};
use super::reachability::{self, ProbedEndpoint, ProbedUpstream};

pub(super) async fn page(context: PageContext, flash: Flash) -> Result<Response, Problem> {
    // The same rule as for `/v1/upstreams`.
    context.caller.may_all(Role::Read)?;
    let mut upstreams =
        reachability::probe(&context, context.gateway.upstreams().all_with_remote()).await;
    upstreams.sort_erased_by(|a, b| format::natural_order(&a.service, &b.service));
    let mut services = context.dashboard.data.availability.view();
    services.sort_erased_by(|a, b| format::natural_order(&a.service, &b.service));
    let main = html! {
        h1 { "Upstreams" }
        (live("endpoints", "Endpoints", &endpoints(&upstreams)))
        (live("availability", "Availability observed by this gateway", &availability_table(&services)))
    };
    Ok(render_page("Upstreams", &flash, &main))
}

pub(super) fn endpoints(upstreams: &[ProbedUpstream]) -> Html {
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

fn row(service: &str, ProbedEndpoint { view: endpoint, state }: &ProbedEndpoint) -> Html {
    html! {
        tr data-testid={ "endpoint-" (endpoint.endpoint) } {
            td { (service) }
            td { @if let Some(name) = &endpoint.instance { (name) br; } code { (endpoint.endpoint) } }
            td { (state.badge()) }
            td.bad[endpoint.breaker != BreakerState::Closed] {
                (match endpoint.breaker {
                    BreakerState::Closed => "closed",
                    BreakerState::Open => "open",
                    BreakerState::HalfOpen => "half-open",
                    BreakerState::Recovering => "recovering",
                })
                @if let Some(wait) = endpoint.retry_after_ms { ", next probe in " (format::seconds(wait as f64 / 1e3)) }
            }
            td.number { (format::maybe(endpoint.latency_ewma_ms, |ms| format!("{ms:.1} ms"))) }
            td.number { (endpoint.in_flight) }
            td.number { (format::count(endpoint.requests)) }
            td.number { (format::count(endpoint.failures)) }
            td.number { (endpoint.pool.open) " of " (endpoint.pool.max) }
            td { (format::expandable(&format!("{service}-{}", endpoint.endpoint), endpoint.last_failure.as_deref().unwrap_or_default())) }
        }
    }
}

fn availability_table(services: &[AvailabilityView]) -> Html {
    if services.is_empty() {
        return Html::default();
    }
    let duration = |seconds: Option<f64>| format::maybe(seconds, format::seconds);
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
                        td { (if service.available { format::badge(Tone::Good, "available") } else { format::badge(Tone::Bad, "unavailable") }) }
                        td.number { (format::maybe(service.availability, format::percent)) }
                        td.number { (service.outages) }
                        td.number { (duration(service.mtbf_seconds)) }
                        td.number { (duration(service.mttr_seconds)) }
                        td.number { (format::seconds(service.observed_seconds)) }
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
