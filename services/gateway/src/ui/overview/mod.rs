//! The overview page: health verdict, problems, rates and nodes.

mod inventory;
mod map;
mod rates;
mod tables;
mod verdict;

use api::auth::Role;
use api::gateway::AvailabilityList;
use axum::extract;
use axum::response::Response;
use chassis::problem::Problem;
use diagnosis::{Access, Check, GatewayState, Readiness, Survey};
use maud::html;
use telemetry::trace::WithContext as _;

use super::ROOT;
use super::context::Visitor;
use super::form::Form;
use super::monitor::upstream_list;
use super::page::{Done, Ended, live, page as paged, then};
use crate::handlers::State;

pub(super) async fn page(
    visitor: Visitor,
    extract::State(state): extract::State<State>,
    ended: Ended,
) -> Response {
    // The whole page shows what `/v1/upstreams`, `/v1/cluster` and `/metrics` restrict.
    if let Err(problem) = visitor.caller.may_all(Role::Read) {
        let main = html! {
            h1.unseen { "Overview" }
            section #health data-live { (verdict::unknown(&problem.details().detail)) }
        };
        return paged("Overview", &ended, &main);
    }
    let dashboard = &visitor.dashboard;
    let gateway = gateway_state(&state);
    let targets = dashboard.roster.targets(&gateway.upstreams, dashboard.clock.unix_ms());
    let fetcher = visitor.fetcher();
    let survey = Box::pin(Survey::collect(&fetcher, gateway, targets, Access::Direct));
    let survey = survey.untraced().await;
    dashboard.roster.reconcile(&survey.nodes);
    let nodes = inventory::list(&survey, &dashboard.roster.entries(), &dashboard.node);
    let verdict = verdict::render(survey.findings(), &nodes);
    let rates = Box::pin(rates::render(&visitor, &survey)).await;
    let main = html! {
        h1.unseen { "Overview" }
        section #health data-live { (verdict) }
        (live("rates", "Traffic", &rates))
        (live("map", "Nodes", &map::render(&nodes)))
        (live("coordinator", "Coordinator", &tables::coordinators(&survey.nodes, &nodes)))
        (live("broker", "Broker", &tables::brokers(&survey.nodes, &nodes)))
        (live("replica", "Replica", &tables::replicas(&survey.nodes, &nodes)))
        (live("gateway", "Gateway", &tables::gateways(&nodes)))
    };
    paged("Overview", &ended, &main)
}

/// Removes a decommissioned node from the roster.
pub(super) async fn forget(visitor: Visitor, form: Form) -> Result<Response, Problem> {
    visitor.caller.may_all(Role::Admin)?;
    visitor.dashboard.roster.forget(form.get("service"), form.get("name"));
    Ok(then(ROOT, Done::Forgotten, 1))
}

fn gateway_state(state: &State) -> GatewayState {
    let checks = state.dashboard.health.findings().into_iter().map(|finding| Check {
        name: finding.name,
        ok: finding.failure.is_none(),
        reason: finding.failure,
        notice: finding.is_notice,
    });
    let table = state.gateway.shared.table.load();
    GatewayState {
        upstreams: upstream_list(&state.gateway),
        availability: AvailabilityList { services: state.availability.view() },
        readiness: Readiness { checks: checks.collect() },
        routes: table.routes().iter().map(|route| route.spec().clone()).collect(),
        methods: state.methods.now().entries.values().cloned().collect(),
    }
}
