//! The page of the coordinator's leases.

use api::coordinator::{Lease, LeaseList};
use axum::response::Response;
use chassis::Caller;
use chassis::extract::Query;
use chassis::problem::Problem;
use erased::SortErased as _;
use futures_util::{StreamExt as _, stream};
use maud::{Html, html};

use super::{CONCURRENCY, SERVICE, key_text};
use crate::ui::context::{NodeReader, PageContext};
use crate::ui::deletion::{Kind, Target};
use crate::ui::format;
use crate::ui::page::{Flash, actions_header, live, render_page};
use crate::ui::pager::Pager;

/// Number of keys that are shown for a lease.
const SHOWN_KEYS: usize = 3;

pub(in crate::ui) async fn page(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let coordinator = context.reader(SERVICE).await?;
    let LeaseList { mut leases } = coordinator.get("/v1/leases").await?;
    // The API sorts by expiry, which changes with every keepalive.
    leases.sort_erased_by_key(|lease| lease.id);
    let (leases, links) = pager.select(&leases);
    let mut reads = Vec::new();
    for lease in leases {
        reads.push(row(&context.caller, &coordinator, lease));
    }
    let rows: Vec<Html> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
    let content = html! {
        @if rows.is_empty() { p.quiet { "No leases." } } @else {
            table {
                thead { tr { th { "Lease" } th.number { "TTL" } th.number { "Remaining" } th { "Keys" } (actions_header()) } }
                tbody { @for row in rows { (row) } }
            }
            (links)
        }
    };
    let main = html! { h1 { "Leases" } (live("leases", "Leases by ID", &content)) };
    Ok(render_page("Leases", &flash, &main))
}

async fn row(caller: &Caller, coordinator: &NodeReader<'_>, lease: &Lease) -> Html {
    let details = coordinator.get::<Lease>(&format!("/v1/leases/{}", lease.id)).await;
    let duration = |seconds: u64| format!("{} s", format::count(seconds));
    html! {
        tr data-testid="lease" {
            td { code { (lease.id) } }
            td.number { (duration(lease.ttl_seconds)) }
            td.number { (duration(lease.remaining_seconds)) }
            td.wide {
                @match details.map(|details| details.keys.unwrap_or_default()) {
                    Ok(keys) => {
                        @if keys.is_empty() { "–" }
                        @for (index, key) in keys.iter().take(SHOWN_KEYS).enumerate() {
                            div { (format::expandable(&format!("{}-{index}", lease.id), &key_text(key))) }
                        }
                        @if keys.len() > SHOWN_KEYS { span.quiet { "and " (keys.len() - SHOWN_KEYS) " more" } }
                    }
                    Err(problem) => span.quiet { (problem.details().detail) },
                }
            }
            td.action { (Target::new(Kind::Lease, lease.id.to_string().as_bytes()).button(caller)) }
        }
    }
}
