//! Checks of the gateway's upstreams.

use std::collections::BTreeSet;

use api::gateway::{AvailabilityList, EndpointHealth, EndpointView, UpstreamList};

use super::bounded;
use crate::conflict::conflict_kind;
use crate::{Finding, GatewayState, Nodes};

/// Reports services that are down. A service that is not `in_use` has been decommissioned.
pub(crate) fn check_availability(list: &AvailabilityList, in_use: &BTreeSet<&str>) -> Vec<Finding> {
    let down =
        list.services.iter().filter(|view| !view.available && in_use.contains(&*view.service));
    let findings = down.map(|view| {
        let since = view.last_outages.first().map(|outage| format!(" since {}", outage.from));
        let problem =
            format!("{}: no node is available{}", view.service, since.unwrap_or_default());
        Finding::error(problem, "Start its nodes, or check their logs.")
    });
    bounded(findings.collect(), "services have no available node")
}

/// Reports the services that a route or a method needs, but that the gateway has never discovered.
pub(crate) fn check_missing_services(state: &GatewayState) -> Vec<Finding> {
    let discovered = state.discovered_services();
    let missing = state.called_services().into_iter().filter(|name| !discovered.contains(name));
    let findings = missing.map(|service| {
        Finding::warning(
            format!("{service}: the gateway has not discovered any node"),
            "Start and register an instance, or delete the routes and methods that lead to it.",
        )
    });
    bounded(findings.collect(), "services of routes or methods have no instance")
}

/// Reports ejected endpoints, and configured coordinator endpoints that are not members.
pub(crate) fn check_upstreams(list: &UpstreamList, nodes: &Nodes) -> Vec<Finding> {
    let former = nodes.reports.iter().filter(|report| nodes.is_former_coordinator(report));
    let former: Vec<&str> = former
        .filter_map(|report| Some(report.target.endpoint.as_ref()?.endpoint.as_str()))
        .collect();
    let endpoints = list.upstreams.iter().flat_map(|upstream| &upstream.endpoints);
    let ejected = endpoints.filter(|view| {
        view.health == EndpointHealth::Ejected && !former.contains(&&*view.endpoint)
    });
    let finding = |endpoint: &EndpointView| {
        let reason = endpoint.last_failure.as_deref().unwrap_or("requests failed");
        let general = if reason.contains("TLS") || reason.contains("certificate") {
            "Check pool.ca_file in the gateway, and run `check-config` on that node."
        } else {
            "Start that node, or check its log and its advertised address. Traffic resumes automatically."
        };
        let remedy = conflict_kind(reason).map_or(general, |kind| kind.remedy());
        Finding::error(format!("the gateway ejected {}: {reason}", endpoint.endpoint), remedy)
    };
    let obsolete = former.iter().map(|url| {
        let problem = format!("the coordinator endpoint {url} is unreachable and is not a member");
        Finding::warning(problem, "Remove it from coordinator.endpoints.")
    });
    let mut findings = bounded(ejected.map(finding).collect(), "endpoints are ejected");
    findings.extend(obsolete);
    findings
}

#[cfg(test)]
mod tests {
    use api::gateway::RouteSpec;
    use serde_json::{Value, json};

    use super::*;
    use crate::Readiness;
    use crate::checks::check;

    fn view(service: &str, outages: &[&str]) -> Value {
        let outages: Vec<_> =
            outages.iter().map(|from| json!({ "from": from, "until": null })).collect();
        json!({ "service": service, "available": outages.is_empty(), "availability": 1.0, "mtbf_seconds": null,
            "mttr_seconds": null, "observed_seconds": 9.0, "outages": outages.len(), "last_outages": outages })
    }

    #[test]
    fn unavailable_service_is_error_only_while_in_use() {
        let since = ["2026-01-31T12:00:00Z"];
        check(
            |list| check_availability(list, &["broker", "coordinator"].into()),
            json!({ "services": [view("broker", &since), view("coordinator", &[]), view("retired", &since)] }),
            &[(true, "broker: no node is available since 2026-01-31T12:00:00Z")],
        );
    }

    #[test]
    fn undiscovered_service_is_warning_only_if_route_needs_it() {
        let endpoint = json!({ "endpoint": "http://b", "source": "static", "health": "healthy", "breaker": "closed",
            "in_flight": 0, "requests": 0, "failures": 0, "pool": { "open": 0, "idle": 0, "max": 1, "waiting": 0 } });
        let upstreams = json!({ "upstreams": [
            { "service": "broker", "budget_left": 0, "endpoints": [endpoint] },
            { "service": "replica", "budget_left": 0, "endpoints": [] },
        ] });
        let routes =
            ["broker", "coordinator", "shop"].map(|name| json!({ "match": {}, "service": name }));
        check(
            |(upstreams, availability, routes): &(
                UpstreamList,
                AvailabilityList,
                Vec<RouteSpec>,
            )| {
                check_missing_services(&GatewayState {
                    upstreams: upstreams.clone(),
                    availability: availability.clone(),
                    readiness: Readiness::default(),
                    routes: routes.clone(),
                    methods: Vec::new(),
                })
            },
            json!([upstreams, { "services": [view("coordinator", &[])] }, routes]),
            &[(false, "shop: the gateway has not discovered any node")],
        );
    }
}
