//! The page of the coordinator's locks and elections.
//!
//! The API has no list of locks. A holder or waiter is a key `NAME/LEASE`, with the hexadecimal ID
//! of the lease that the key is attached to, so this page finds the names by scanning keys.

use api::coordinator::{KeyPage, KeyValue, LockState};
use axum::response::Response;
use chassis::problem::Problem;
use futures_util::{StreamExt as _, stream};
use http::Uri;
use maud::{Html, html};

use super::{CONCURRENCY, KeyRange, SERVICE, allow_forbidden};
use crate::rpc::template::encode;
use crate::ui::context::{NodeReader, PageContext};
use crate::ui::page::{Flash, live, render_page};
use crate::ui::pager::PAGE_ROWS;
use crate::ui::{format, notation, redact};

/// Keys per request of the scan.
const SCAN_KEYS: usize = 2_000;
/// Maximum number of requests that one page scans.
const SCAN_REQUESTS: usize = 5;
/// Number of waiters that are shown for a lock.
const SHOWN_WAITERS: usize = 3;

pub(in crate::ui) async fn page(
    context: PageContext,
    uri: Uri,
    flash: Flash,
) -> Result<Response, Problem> {
    let range = KeyRange::of(&uri);
    let coordinator = context.reader(SERVICE).await?;
    let content = allow_forbidden(&context, table(&coordinator, &range).await)?;
    let main = html! {
        h1 { "Locks and elections" }
        (range.filter_form("Name prefix"))
        (live("locks", "Holders and waiters", &content))
    };
    Ok(render_page("Locks", &flash, &main))
}

async fn table(coordinator: &NodeReader<'_>, range: &KeyRange) -> Result<Html, Problem> {
    let Scan { names, next } = scan(coordinator, range).await?;
    let mut reads = Vec::new();
    for name in &names {
        reads.push(row(coordinator, name));
    }
    let rows: Vec<Html> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
    Ok(html! {
        @if !rows.is_empty() {
            table {
                thead { tr { th { "Name" } th { "Holder" } th.number { "Fencing token" } th.number { "Expires in" } th.number { "Lease" } th { "Waiters" } } }
                tbody { @for row in rows { (row) } }
            }
        } @else if next.is_some() {
            p.quiet { "No locks among the keys scanned so far. Continue on the next page, or filter by a prefix." }
        } @else {
            p.quiet { "No locks are held." }
        }
        (range.links(next.as_deref()))
    })
}

struct Scan {
    names: Vec<Vec<u8>>,
    /// The percent-encoded key at which the next page starts.
    next: Option<String>,
}

async fn scan(coordinator: &NodeReader<'_>, range: &KeyRange) -> Result<Scan, Problem> {
    let mut scan = Scan { names: Vec::new(), next: Some(range.start.clone()) };
    for _ in 0..SCAN_REQUESTS {
        let Some(start) = scan.next.take() else { break };
        let request = format!("{}&keys_only=true", range.request(&start, SCAN_KEYS));
        let page: KeyPage = coordinator.get(&request).await?;
        for entry in &page.kvs {
            let Some(name) = lock_name(entry).filter(|name| !scan.names.contains(name)) else {
                continue;
            };
            if scan.names.len() == PAGE_ROWS {
                let key = entry.key.decode().unwrap_or_default();
                scan.next = Some(client::http::encode_key(&key));
                return Ok(scan);
            }
            scan.names.push(name);
        }
        scan.next = page.next;
    }
    Ok(scan)
}

fn lock_name(entry: &KeyValue) -> Option<Vec<u8>> {
    let lease = entry.lease?.0;
    let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    Some(entry.key.decode().ok()?.strip_suffix(suffix.as_bytes())?.to_vec())
}

async fn row(coordinator: &NodeReader<'_>, name: &[u8]) -> Html {
    let state = match std::str::from_utf8(name) {
        Ok(name) => {
            let state = coordinator.get::<LockState>(&format!("/v1/locks/{}", encode(name))).await;
            state.map_err(|problem| problem.details().detail.clone())
        }
        Err(_) => {
            Err("The name is not UTF-8. The keys page lists its holder and waiters.".to_owned())
        }
    };
    let name = notation::escaped(name);
    // The owner of an election is the value that its candidate has published.
    let owner = |id: &str, owner: &str| {
        let text = if redact::is_secret("", owner) { redact::HIDDEN } else { owner };
        format::expandable(&format!("{id}-{name}"), text)
    };
    html! {
        tr data-testid="lock" {
            td.key { (format::expandable(&format!("name-{name}"), &name)) }
            @match &state {
                Ok(LockState { holder: Some(holder), waiters, .. }) => {
                    td.wide { (owner("holder", &holder.owner)) }
                    td.number { (holder.fencing_token) }
                    td.number { (format::count(holder.remaining_seconds)) " s" }
                    td.number { code { (holder.lease) } }
                    td.wide {
                        @if waiters.is_empty() { "–" }
                        @for waiter in waiters.iter().take(SHOWN_WAITERS) { div { (owner(&waiter.lease.to_string(), &waiter.owner)) } }
                        @if waiters.len() > SHOWN_WAITERS { span.quiet { "and " (waiters.len() - SHOWN_WAITERS) " more" } }
                    }
                }
                Ok(_) => td.quiet colspan="5" { "Released." },
                Err(reason) => td.quiet colspan="5" { (reason) },
            }
        }
    }
}
