//! The page of registered service instances.

use std::collections::BTreeSet;

use api::auth::Role;
use api::coordinator::{Check, InstanceStatus};
use axum::response::Response;
use chassis::Caller;
use chassis::extract::Query;
use chassis::problem::Problem;
use client::etcd::{Instance, Mirror, Snapshot, failure_reason};
use erased::SortErased as _;
use maud::{Html, html};

use super::context::PageContext;
use super::deletion::{Kind, Target};
use super::format::{self, Tone};
use super::notation;
use super::page::{Flash, actions_header, live, outdated_copy, render_page};
use super::pager::Pager;
use super::reachability::{self, ProbedUpstream};
use super::redact;
use crate::upstream::address::parse_url;

struct Row<'a> {
    service: &'a str,
    name: &'a str,
    instance: &'a Instance,
}

pub(super) async fn page(
    context: PageContext,

    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    // The same rule as for `/v1/services`.
    context.caller.may_all(Role::Read)?;
    let registry = &context.dashboard.data.services;
    let registered = registry.as_ref().map(|watch| watch.borrow().clone()).unwrap_or_default();
    let mut all = Vec::new();
    for (service, instances) in &registered.services {
        all.extend(instances.iter().map(|(name, instance)| Row { service, name, instance }));
    }
    all.retain(|row| pager.matches(row.service) || pager.matches(row.name));
    all.sort_erased_by(|a, b| {
        format::natural_order(a.service, b.service).then(format::natural_order(a.name, b.name))
    });
    let (rows, links) = pager.select(&all);
    let services: BTreeSet<&str> = rows.iter().map(|row| row.service).collect();
    let upstreams =
        services.iter().filter_map(|service| context.gateway.upstreams().get(service)).collect();
    let upstreams = reachability::probe(&context, upstreams).await;
    let stored = context.dashboard.data.registrations.as_ref().map(Mirror::snapshot);
    let content = html! {
        @if registry.is_none() { p.quiet { "This gateway has no coordinator. Set " code { "coordinator.endpoints" } "." } }
        @else if !registered.connected { (outdated_copy()) }
        @if rows.is_empty() { p.quiet { "No registered instances." } } @else {
            table {
                thead { tr { th { "Service" } th { "Instance" } th { "State" } th { "Address" } th { "Registry check" } th { "Tags and metadata" } (actions_header()) } }
                tbody { @for row in rows { (render(&context.caller, row, &upstreams, stored.as_deref())) } }
            }
            (links)
        }
    };
    let main = html! {
        h1 { "Services" }
        (pager.filter_form("Service or instance contains", &Html::default()))
        (live("services", "Registered instances", &content))
    };
    Ok(render_page("Services", &flash, &main))
}

fn render(
    caller: &Caller,
    row: &Row<'_>,
    upstreams: &[ProbedUpstream],
    stored: Option<&Snapshot>,
) -> Html {
    let Instance { value, url, .. } = row.instance;
    let reason = stored.and_then(|stored| failure_reason(stored, row.service, row.name));
    let address = parse_url(url.as_str()).map(|address| address.to_string()).unwrap_or_default();
    let upstream = upstreams.iter().find(|upstream| upstream.service == row.service);
    let endpoint = upstream.and_then(|upstream| {
        upstream.endpoints.iter().find(|endpoint| endpoint.view.endpoint == address)
    });
    let state = match (value.status, endpoint) {
        (Some(InstanceStatus::Failing), _) => format::badge(Tone::Bad, "failing"),
        (_, Some(endpoint)) => endpoint.state.badge(),
        (_, None) => format::badge(Tone::Neutral, "unchecked"),
    };
    let target = Target::new(Kind::Instance, row.name.as_bytes()).within(row.service);
    html! {
        tr data-testid={ "instance-" (row.name) } {
            td { (notation::name(row.service)) }
            td.name { (notation::name(row.name)) }
            td { (state) @if let Some(reason) = reason { " " span.quiet { (reason) } } }
            td { code { (value.address) ":" (value.port) } }
            td {
                @match &value.check {
                    Some(Check { http: Some(path), .. }) => { "HTTP " code.data { (redact::url(path)) } }
                    Some(Check { ttl_seconds: Some(ttl), .. }) => { "TTL " (ttl) " s" }
                    Some(_) => "TCP or gRPC",
                    None => "–",
                }
            }
            td.wide {
                @for tag in &value.tags { span.attribute { (tag) } " " }
                @for (name, text) in &value.meta {
                    span.attribute { (name) "=" @if redact::is_secret(name, text) { (redact::HIDDEN) } @else { (text) } } " "
                }
            }
            // Quartet's own nodes keep their registrations for as long as they run.
            td.action { @if !diagnosis::SERVICES.contains(&row.service) { (target.button(caller)) } }
        }
    }
}
