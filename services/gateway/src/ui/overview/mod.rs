//! The overview page: health verdict, problems, rates, consumer lag and nodes.

mod archives;
mod copies;
mod inventory;
mod map;
mod rates;
mod redis;
mod tables;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use api::auth::Role;
use api::gateway::latest::RouteView;
use api::gateway::{AvailabilityList, RouteSource};
use axum::response::Response;
use chassis::problem::Problem;
use diagnosis::{Access, Check, GatewayState, Readiness, Survey};
use maud::{Html, html};
use telemetry::trace::WithContext as _;

use super::Dashboard;
use super::consumer_groups::AllGroups;
use super::context::PageContext;
use super::form::Form;
use super::page::{Flash, FormOutcome, live, redirect_with_flash, render_page};
use crate::routing::table::{DASHBOARD, Route};

/// The time that the page waits for the consumer groups.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn page(context: PageContext, flash: Flash) -> Response {
    // The page shows data from `/v1/upstreams`, `/v1/cluster` and `/metrics`, so it requires the
    // same role.
    if let Err(problem) = context.caller.may_all(Role::Read) {
        let main = html! {
            h1.unseen { "Overview" }
            section #health data-live { (verdict::unknown(&problem.details().detail)) }
        };
        return render_page("Overview", &flash, &main);
    }
    let dashboard = &context.dashboard;
    let gateway = gateway_state(dashboard);
    let targets = dashboard.roster.targets(&gateway.upstreams, dashboard.clock.unix_ms());
    let fetcher = context.fetcher();
    let has_broker =
        targets.iter().any(|target| target.service == "broker" && target.is_in_rotation());
    let groups = async {
        if has_broker { Some(AllGroups::read(&context, GROUPS_TIMEOUT).await) } else { None }
    };
    let survey = Box::pin(Survey::collect(&fetcher, gateway, targets, Access::Direct));
    let (survey, groups) = tokio::join!(survey.untraced(), groups);
    let survey = survey.with_routes(routes(dashboard));
    dashboard.roster.reconcile(&survey.nodes);
    let mut nodes = inventory::list(&survey, &dashboard.roster.entries(), &dashboard.node);
    for node in &mut nodes {
        node.is_forgettable &= context.shows_actions();
    }
    let verdict = verdict::render(survey.findings(), &nodes);
    let rates = Box::pin(rates::render(dashboard, &survey, groups.as_ref())).await;
    let copies = Box::pin(copies::Copies::fetch(&fetcher, &survey.nodes)).untraced();
    let redis = Box::pin(redis::RedisState::fetch(&fetcher, &survey.nodes)).untraced();
    let (copies, redis) = tokio::join!(copies, redis);
    let with_copies = |service, table: Html| html! { (table) (copies.render(service)) };
    let coordinators = with_copies("coordinator", tables::coordinators(&survey.nodes, &nodes));
    let brokers = with_copies("broker", tables::brokers(&survey.nodes, &nodes));
    let replicas = with_copies("replica", tables::replicas(&survey.nodes, &nodes));
    let groups = groups.as_ref().map(AllGroups::summary).unwrap_or_default();
    let main = html! {
        h1.unseen { "Overview" }
        section #health data-live { (verdict) }
        (live("rates", "Traffic", &rates))
        (live("groups", "Consumer groups with the largest lag", &groups))
        (live("map", "Nodes", &map::render(&nodes)))
        (live("coordinator", "Coordinator", &coordinators))
        (live("broker", "Broker", &brokers))
        (live("replica", "Replica", &html! { (replicas) (redis.render()) }))
        (live("gateway", "Gateway", &tables::gateways(&nodes)))
        (live("archives", "Continuous backups", &archives::render(survey.archives())))
    };
    render_page("Overview", &flash, &main)
}

/// Removes a decommissioned node from the roster.
pub(super) async fn forget(context: PageContext, form: Form) -> Result<Response, Problem> {
    context.caller.may_all(Role::Admin)?;
    context.dashboard.roster.forget(form.get("service"), form.get("name"));
    Ok(redirect_with_flash(DASHBOARD, FormOutcome::Forgotten, 1))
}

fn routes(dashboard: &Dashboard) -> Vec<RouteView> {
    let file = dashboard.data.routes_file.borrow().clone();
    let table = dashboard.data.gateway.shared.table.load();
    let view = |route: &Arc<Route>| {
        let is_in_file = file.routes.contains_key(route.name());
        let source = if is_in_file { RouteSource::File } else { RouteSource::Coordinator };
        RouteView::new(route.name(), source, route.spec().clone())
    };
    table.routes().iter().map(view).collect()
}

fn gateway_state(dashboard: &Dashboard) -> GatewayState {
    let data = &dashboard.data;
    let checks = dashboard.health.findings().into_iter().map(|finding| Check {
        name: finding.name,
        ok: finding.failure.is_none(),
        reason: finding.failure,
        notice: finding.is_notice,
    });
    let table = data.gateway.shared.table.load();
    GatewayState {
        upstreams: data.gateway.upstreams().view(),
        availability: AvailabilityList { services: data.availability.view() },
        readiness: Readiness { checks: checks.collect() },
        routes: table.routes().iter().map(|route| route.spec().to_released()).collect(),
        methods: data.methods.current().entries.values().cloned().collect(),
    }
}
