//! The page of the clients that rate limits have throttled, from the metrics of all nodes.

use api::auth::Role;
use axum::response::Response;
use chassis::problem::Problem;
use diagnosis::describe;
use erased::{SortErased as _, join_all};
use maud::{Html, html};
use percent_encoding::percent_decode_str;
use telemetry::trace::WithContext as _;

use super::context::PageContext;
use super::format;
use super::page::{Flash, live, render_page};
use super::traffic::{label, series};

/// One series of the metric `rate_limit_throttled_total`.
struct Throttled {
    node: String,
    /// The kind and the name of the client.
    client: String,
    limit: String,
    action: String,
    count: f64,
    per_second: Option<f64>,
}

pub(super) async fn page(context: PageContext, flash: Flash) -> Result<Response, Problem> {
    // The same rule as for `/metrics`.
    context.caller.may_all(Role::Read)?;
    let dashboard = &context.dashboard;
    let mut rows = throttled(&context, &dashboard.node, &dashboard.encoded_metrics().await);
    let upstreams = context.gateway.upstreams().view();
    let mut targets = dashboard.roster.targets(&upstreams, dashboard.clock.unix_ms());
    targets.retain(|target| {
        target.service != "gateway" || target.name.as_deref() != Some(&*dashboard.node)
    });
    let fetcher = context.fetcher();
    let requests = targets.iter().map(|target| fetcher.get(&target.url, "/metrics"));
    let responses = join_all(requests.collect::<Vec<_>>()).untraced().await;
    let mut failures = Vec::new();
    for (target, response) in targets.iter().zip(responses) {
        let node = target.name.as_ref().unwrap_or(&target.url);
        match response {
            Ok(reply) => {
                rows.extend(throttled(&context, node, &String::from_utf8_lossy(&reply.body)));
            }
            Err(error) => {
                failures.push(format!("Cannot read the metrics of {node}: {}", describe(&error)));
            }
        }
    }
    rows.sort_erased_by(|a, b| b.count.total_cmp(&a.count));
    let main = html! {
        h1 { "Rate limits" }
        (live("throttled", "Throttled clients", &table(&rows, &failures)))
    };
    Ok(render_page("Rate limits", &flash, &main))
}

fn throttled(context: &PageContext, node: &str, metrics: &str) -> Vec<Throttled> {
    let dashboard = &context.dashboard;
    let mut rows = Vec::new();
    for (labels, count) in series(metrics, "rate_limit_throttled_total") {
        let name = percent_decode_str(label(labels, "client")).decode_utf8_lossy();
        let name = if name == "__other__" { "(any without an override)" } else { &*name };
        let key = format!("throttled/{node}/{labels}");
        rows.push(Throttled {
            node: node.to_owned(),
            client: format!("{} {name}", label(labels, "kind")),
            limit: label(labels, "limit").to_owned(),
            action: label(labels, "action").to_owned(),
            count,
            per_second: dashboard.history.record(&key, dashboard.clock.now(), &[count]).rate(0),
        });
    }
    rows
}

fn table(rows: &[Throttled], failures: &[String]) -> Html {
    html! {
        @if rows.is_empty() {
            p.quiet { "No node has throttled a client since it started." }
        } @else {
            table {
                thead {
                    tr {
                        th { "Client" } th { "Node" } th { "Limit" } th { "Action" }
                        th.number { "Now" } th.number { "Since start" }
                    }
                }
                tbody {
                    @for row in rows {
                        tr {
                            td { (row.client) } td { (row.node) } td { (row.limit) } td { (row.action) }
                            td.number { (format::rate(row.per_second)) }
                            td.number { (format::count(row.count as u64)) }
                        }
                    }
                }
            }
        }
        @for failure in failures { p.quiet { (failure) } }
    }
}
