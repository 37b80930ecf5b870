//! The pages of routes and RPC methods.

use std::collections::{BTreeMap, BTreeSet};

use api::auth::Role;
use api::gateway::latest::RouteSpec;
use api::gateway::{Balance, MethodSpec, Redirect};
use api::problem::Code;
use axum::response::Response;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use erased::SortErased as _;
use maud::{Html, html};
use serde_json::{Value, json};

use super::context::PageContext;
use super::deletion::{Kind, Target};
use super::format::{self, Tone};
use super::page::{Flash, actions_header, heading, live, outdated_copy, render_page};
use super::pager::Pager;
use super::reachability::{self, ProbedUpstream};
use super::traffic::{REQUESTS, SERVER_ERRORS};
use super::{redact, upstreams};
use crate::route_auth::IssuerStatus;
use crate::routing::registry::Documents;
use crate::routing::table::{Route, route_upstream};
use crate::rpc::builtin::Builtin;
use crate::rpc::template::encode;

pub(super) async fn routes(
    context: PageContext,

    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    context.caller.may_all(Role::Read)?;
    let table = context.gateway.shared.table.load_full();
    let file = context.dashboard.data.routes_file.borrow().clone();
    let (routes, links) = pager.select(table.routes());
    let names = routes.iter().map(|route| upstream_of(route)).collect();
    let dashboard = &context.dashboard;
    let (upstreams, requests) = tokio::join!(probe(&context, names), dashboard.route_requests());
    let content = html! {
        (warnings(&dashboard.data.routes.current(), table.is_loading))
        @if routes.is_empty() { p.quiet { "No routes. Create one with " code { "PUT /v1/routes/NAME" } "." } } @else {
            table {
                thead {
                    tr {
                        th { "Route" } th { "Match" } th { "Target" } th { "Endpoints" } th.number { "Requests" }
                        th.number { "Errors" } th { "Policy" } th { "Source" }
                    }
                }
                tbody {
                    @for route in routes {
                        @let name = route.name();
                        @let spec = route.spec();
                        @let counts = requests.get(name).copied().unwrap_or_default();
                        @let series = dashboard.history.record(&format!("route/{name}"), dashboard.clock.now(), &counts);
                        tr data-testid={ "route-" (name) } {
                            td { a href={ "/ui/routes/" (encode(name)) } { (name) } }
                            td.wide { (conditions(spec)) }
                            td { (target(spec)) }
                            td { @if !spec.has_upstream() { "–" } @else { (endpoints(&upstreams, &upstream_of(route))) } }
                            td.number { (format::rate(series.rate(REQUESTS))) }
                            td.number.bad[series.rate(SERVER_ERRORS) > Some(0.0)] { (format::rate(series.rate(SERVER_ERRORS))) }
                            td.wide { @for feature in features(spec) { span.attribute { (feature) } " " } }
                            td { (if file.routes.contains_key(name) { "file" } else { "coordinator" }) }
                        }
                    }
                }
            }
            (links)
        }
    };
    let sites = &dashboard.data.sites;
    let main = html! {
        h1 { "Routes" }
        (live("routes", "Routes in matching order", &content))
        @if !sites.is_empty() { (live("sites", "Sites", &super::sites::table(sites.views()))) }
    };
    Ok(render_page("Routes", &flash, &main))
}

pub(super) async fn detail(
    context: PageContext,
    Path(name): Path<String>,
    flash: Flash,
) -> Result<Response, Problem> {
    context.caller.may_all(Role::Read)?;
    let table = context.gateway.shared.table.load_full();
    let route = table.routes().iter().find(|route| route.name() == name).ok_or_else(|| {
        Problem::new(Code::RouteNotFound, format!("route `{name}` does not exist"))
    })?;
    let spec = route.spec();
    let is_in_file = context.dashboard.data.routes_file.borrow().routes.contains_key(&name);
    let others = spec.policy.split.iter().map(|share| &share.service);
    let others = others.chain(spec.policy.mirror.iter().map(|mirror| &mirror.service));
    let names = others.map(ToString::to_string).chain([upstream_of(route)]).collect();
    let probed = probe(&context, names).await;
    let definition = html! {
        dl {
            (format::fact("Match", &conditions(spec)))
            (format::fact("Target", &target(spec)))
            (format::fact("Source", &html! { (if is_in_file { "file" } else { "coordinator" }) }))
        }
        table {
            thead { tr { th { "Setting" } th { "Value" } } }
            tbody { (setting_rows("", &json!(spec))) }
        }
        p.quiet { "Other settings have their defaults. Header values are hidden." }
    };
    let issuers = route.auth.as_ref().map(|auth| auth.issuers()).unwrap_or_default();
    let delete_button = Target::new(Kind::Route, name.as_bytes()).button(&context.caller);
    let main = html! {
        (heading(&html! { "Route " (name) }, &html! { @if !is_in_file { (delete_button) } }))
        (live("definition", "Definition", &definition))
        @if !issuers.is_empty() { (live("issuers", "Token issuers", &issuer_table(&issuers))) }
        @if spec.has_upstream() { (live("endpoints", "Endpoints", &upstreams::endpoints(&probed))) }
    };
    Ok(render_page(&format!("Routes: {name}"), &flash, &main))
}

/// Renders the state of each issuer's keys on this gateway.
fn issuer_table(issuers: &[IssuerStatus]) -> Html {
    html! {
        table {
            thead { tr { th { "Issuer" } th { "State" } th.number { "Keys" } th.number { "Age" } th { "Last error" } } }
            tbody {
                @for issuer in issuers {
                    @let status = &issuer.keys;
                    tr {
                        td { code.data { (issuer.issuer) } }
                        td {
                            @if status.keys == 0 { (format::badge(Tone::Bad, "no keys")) }
                            @else if status.error.is_some() { (format::badge(Tone::Warning, "refresh failed")) }
                            @else { (format::badge(Tone::Good, "current")) }
                        }
                        td.number { (status.keys) }
                        td.number { (format::maybe(status.age, |age| format::seconds(age.as_secs_f64()))) }
                        td.wide { (status.error.as_deref().unwrap_or("–")) }
                    }
                }
            }
        }
    }
}

/// Renders one table row for each value below `path`, under its name in the API.
fn setting_rows(path: &str, value: &Value) -> Html {
    let is_header = path.contains(".headers.") || path.contains("_headers.set.");
    let text = match value {
        // These have an effect even without any field.
        _ if matches!(path, ".auth.tokens" | ".sticky") && *value == json!({}) => value.to_string(),
        Value::Object(settings) => {
            return html! { @for (name, value) in settings { (setting_rows(&format!("{path}.{name}"), value)) } };
        }
        // Each issuer has a URL to redact.
        Value::Array(issuers) if path == ".auth.jwt.additional_issuers" => {
            return html! { @for (index, issuer) in issuers.iter().enumerate() { (setting_rows(&format!("{path}[{index}]"), issuer)) } };
        }
        _ if is_header || path.starts_with(".auth.basic.users.") => redact::HIDDEN.to_owned(),
        Value::String(url) if path.ends_with("url") => redact::url(url),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    html! { tr { td { code { (path.trim_start_matches('.')) } } td { code.data { (text) } } } }
}

pub(super) async fn methods(
    context: PageContext,

    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    context.caller.may_all(Role::Read)?;
    let documents = context.dashboard.data.methods.current();
    let mut all: Vec<(&String, &MethodSpec)> = documents.entries.iter().collect();
    all.sort_erased_by(|(name, _), (other_name, _)| format::natural_order(name, other_name));
    let (methods, links) = pager.select(&all);
    let names = methods.iter().map(|(_, spec)| spec.service.to_string()).collect();
    let upstreams = probe(&context, names).await;
    let registered = html! {
        (warnings(&documents, context.gateway.shared.table.load().is_loading))
        @if methods.is_empty() { p.quiet { "No methods. Register one with " code { "PUT /v1/methods/NAME" } "." } } @else {
            table {
                thead { tr { th { "Method" } th { "Service" } th { "Endpoints" } th { "Request" } th.number { "Timeout" } th { "Options" } (actions_header()) } }
                tbody {
                    @for (name, spec) in methods {
                        tr data-testid={ "method-" (name) } {
                            td { (name) }
                            td { (spec.service.as_str()) }
                            td { (endpoints(&upstreams, spec.service.as_str())) }
                            td.wide { code.data { (spec.http_method.as_str()) " " (redact::url(&spec.path)) } }
                            td.number { (format::count(spec.timeout_ms)) " ms" }
                            td {
                                @if let Some(idempotent) = spec.idempotent { span.attribute { @if !idempotent { "not " } "idempotent" } " " }
                                @if spec.data_schema.is_some() { span.attribute { "schema" } }
                            }
                            td.action { (Target::new(Kind::Method, name.as_bytes()).button(&context.caller)) }
                        }
                    }
                }
            }
            (links)
        }
    };
    let main = html! {
        h1 { "RPC methods" }
        (live("methods", "Registered methods", &registered))
        section {
            h2 { "Built-in methods" }
            table {
                thead { tr { th { "Method" } th { "Service" } th { "Description" } } }
                tbody {
                    @for method in Builtin::ALL {
                        tr { td { (method.name()) } td { (method.service().unwrap_or("gateway")) } td.wide { (method.summary()) } }
                    }
                }
            }
        }
    };
    Ok(render_page("Methods", &flash, &main))
}

fn upstream_of(route: &Route) -> String {
    route.spec().service.as_ref().map_or_else(|| route_upstream(route.name()), ToString::to_string)
}

async fn probe(context: &PageContext, names: BTreeSet<String>) -> Vec<ProbedUpstream> {
    let upstreams = names.iter().filter_map(|name| context.gateway.upstreams().get(name)).collect();
    reachability::probe(context, upstreams).await
}

fn endpoints(upstreams: &[ProbedUpstream], service: &str) -> Html {
    let upstream = upstreams.iter().find(|upstream| upstream.service == service);
    let all = upstream.map_or(&[][..], |upstream| &upstream.endpoints);
    let up = all.iter().filter(|endpoint| endpoint.state.is_up()).count();
    let tone = match up {
        0 => Tone::Bad,
        _ if up < all.len() => Tone::Warning,
        _ => Tone::Good,
    };
    format::badge(tone, &format!("{up} of {} up", all.len()))
}

/// Reports an outdated or missing copy, and stored definitions that are invalid. The validation
/// errors can quote header values, so only the API returns them.
fn warnings<T>(documents: &Documents<T>, is_loading: bool) -> Html {
    let invalid: &BTreeMap<String, String> = &documents.invalid;
    html! {
        @if is_loading || documents.revision > 0 && !documents.connected { (outdated_copy()) }
        @if !invalid.is_empty() {
            p.problem {
                "These stored definitions are invalid and have no effect: "
                @for name in invalid.keys().take(20) { code.data { (name) } " " }
                "The list in the API has the reasons under " code { "refused" } "."
            }
        }
    }
}

/// Header values can be credentials, so only the names appear.
fn conditions(spec: &RouteSpec) -> Html {
    let matches = &spec.matches;
    html! {
        code.data {
            @for method in &matches.methods { (method.as_str()) " " }
            (matches.host.as_deref().unwrap_or_default()) (spec.paths().collect::<Vec<_>>().join(", "))
        }
        @if let Some(regex) = &spec.path_regex { " " span.attribute { "regex " (regex) } }
        @for name in matches.headers.keys() { " " span.attribute { "header " (name) } }
    }
}

fn target(spec: &RouteSpec) -> Html {
    html! {
        @if let Some(respond) = &spec.respond { "fixed response " (respond.status.unwrap_or(200)) }
        @if let Some(files) = &spec.files { div { "files in " code.data { (files.root) } } }
        @if let Some(service) = &spec.service { "service " (service.as_str()) }
        @if let Some(name) = &spec.dns { "DNS " code { (name) } }
        @for url in &spec.endpoints { div { code { (redact::url(url)) } } }
        @if let Some(Redirect { scheme, host, path_prefix, status }) = &spec.redirect {
            "redirect " (status.unwrap_or(302)) " "
            code {
                @if let Some(scheme) = scheme { (scheme) "://" }
                (host.as_deref().unwrap_or("…")) (path_prefix.as_deref().unwrap_or_default())
            }
        }
    }
}

/// The settings of a route that differ from the defaults.
fn features(spec: &RouteSpec) -> Vec<String> {
    let policy = &spec.policy;
    let balance = policy.balance.map(|balance| match balance {
        Balance::RoundRobin => "round robin",
        Balance::LeastLatency => "least latency",
        Balance::ConsistentHash => "consistent hash",
    });
    let values = [
        policy.timeout_ms.map(|ms| format!("timeout {ms} ms")),
        policy.per_try_timeout_ms.map(|ms| format!("per-try timeout {ms} ms")),
        policy.retries.map(|retries| format!("retries {retries}")),
        policy
            .rate_limit
            .as_ref()
            .map(|limit| format!("limit {} per {} s", limit.requests, limit.per_seconds)),
        policy.max_in_flight.map(|max| format!("max {max} in flight")),
        policy
            .mirror
            .as_ref()
            .map(|mirror| format!("mirror {}% to {}", mirror.percent, mirror.service)),
        balance.map(str::to_owned),
    ];
    let splits = policy
        .split
        .iter()
        .map(|split| format!("split to {} (weight {})", split.service, split.weight));
    let flags = [
        (spec.auth.is_some(), "authentication"),
        (spec.add_request_id, "request ID"),
        (spec.exact_path, "exact path"),
        (spec.sticky.is_some(), "sticky"),
        (spec.tls.is_some(), "custom TLS"),
        (spec.strip_prefix, "strip prefix"),
        (spec.rewrite.is_some(), "rewrite"),
        (spec.cors.is_some(), "CORS"),
        (spec.compress, "gzip"),
        (spec.health_path.is_some() || spec.health_check.is_some(), "health check"),
        (policy.breaker.is_some(), "custom breaker"),
        (policy.hedge, "hedging"),
        (policy.throttle, "throttling"),
        (policy.adaptive_limit, "adaptive limit"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name.to_owned());
    values.into_iter().flatten().chain(splits).chain(flags).collect()
}
