//! The page of the coordinator's keys.

use std::collections::BTreeMap;

use api::coordinator::{KeyPage, KeyValue, LeaseId, Text};
use api::gateway::{METHOD_KEYS, ROUTE_KEYS};
use api::headers::LEASE_TTL;
use axum::response::Response;
use chassis::Caller;
use chassis::problem::Problem;
use http::{HeaderMap, Uri};
use maud::{Html, html};

use super::{KeyRange, SERVICE, allow_forbidden, key_text};
use crate::ui::context::PageContext;
use crate::ui::deletion::{Kind, Target};
use crate::ui::page::{Flash, actions_header, live, render_page};
use crate::ui::pager::PAGE_ROWS;
use crate::ui::{format, redact};

pub(in crate::ui) async fn page(
    context: PageContext,
    uri: Uri,
    flash: Flash,
) -> Result<Response, Problem> {
    let range = KeyRange::of(&uri);
    let coordinator = context.reader(SERVICE).await?;
    let response = coordinator.fetch(&range.request(&range.start, PAGE_ROWS)).await;
    let content = response.and_then(|response| {
        let keys = coordinator.parse(&response)?;
        Ok(table(&context.caller, &keys, &lease_ttls(&response.headers), &range))
    });
    let content = allow_forbidden(&context, content)?;
    let main = html! {
        h1 { "Coordinator keys" }
        (range.filter_form("Key prefix"))
        (live("keys", "Keys in byte order", &content))
    };
    Ok(render_page("Coordinator keys", &flash, &main))
}

/// Returns the remaining seconds of each lease. A coordinator of 0.2.0 does not report them.
fn lease_ttls(headers: &HeaderMap) -> BTreeMap<LeaseId, u64> {
    let header = headers.get(LEASE_TTL).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut ttls = BTreeMap::new();
    for (lease, seconds) in header.split(',').filter_map(|entry| entry.split_once('=')) {
        if let (Ok(lease), Ok(seconds)) = (lease.parse(), seconds.parse()) {
            ttls.insert(lease, seconds);
        }
    }
    ttls
}

fn table(caller: &Caller, keys: &KeyPage, ttls: &BTreeMap<LeaseId, u64>, range: &KeyRange) -> Html {
    html! {
        @if keys.kvs.is_empty() { p.quiet { "No matching keys." } } @else {
            table {
                thead { tr { th { "Key" } th { "Value" } th.number { "TTL" } th.number { "Version" } th.number { "Mod revision" } th.number { "Lease" } (actions_header()) } }
                tbody {
                    @for entry in &keys.kvs {
                        @let key = key_text(&entry.key);
                        tr data-testid="key" {
                            td.key { (format::expandable(&format!("key-{key}"), &key)) }
                            td.wide { (value(&key, entry)) }
                            td.number {
                                @match entry.lease.map(|lease| ttls.get(&lease)) {
                                    Some(None) => a href="/ui/leases" { "see lease" },
                                    seconds => (format::ttl(seconds.flatten().copied())),
                                }
                            }
                            td.number { (entry.version) }
                            td.number { (entry.mod_revision) }
                            td.number { code { (format::maybe(entry.lease, |lease| lease.to_string())) } }
                            td.action { (Target::new(Kind::CoordinatorKey, &entry.key.decode().unwrap_or_default()).button(caller)) }
                        }
                    }
                }
            }
        }
        (range.links(keys.next.as_deref()))
    }
}

fn value(key: &str, entry: &KeyValue) -> Html {
    let text = match &entry.value {
        Some(Text::Plain(text)) => text.clone(),
        Some(Text::Encoded(bytes)) => format!("base64: {}", bytes.base64),
        None => String::new(),
    };
    // Routes and methods can contain credentials in headers and queries.
    let is_definition = key.starts_with(ROUTE_KEYS) || key.starts_with(METHOD_KEYS);
    if is_definition || redact::is_secret(key, &text) {
        return html! { span.quiet { (redact::HIDDEN) } };
    }
    format::expandable(&format!("value-{key}"), &text)
}
