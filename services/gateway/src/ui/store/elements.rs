//! Large collections and streams, which the dashboard reads in pages.

use api::replica::{CollectionKind, Consistency, Element, ElementsResponse, StreamStatus};
use bytes::Bytes;
use chassis::problem::Problem;
use maud::{Html, html};

use super::StoreKey;
use super::value::{self, Row, decoded};
use crate::ui::context::NodeReader;
use crate::ui::format;
use crate::ui::notation::{self, escaped, link};

/// The page of elements to read.
#[derive(Clone, Copy)]
pub(super) struct PageRequest<'a> {
    /// It is empty for the first page.
    pub(super) cursor: &'a str,
    pub(super) limit: usize,
    pub(super) consistency: Consistency,
}

pub(super) async fn read(
    replica: &NodeReader<'_>,
    key: &StoreKey,
    request: PageRequest<'_>,
) -> Result<ElementsResponse, Problem> {
    let PageRequest { cursor, limit, consistency } = request;
    let key = key.url_encoded();
    let path = format!("/v1/elements/{key}?limit={limit}&consistency={}", consistency.as_str());
    replica.get(&link(&path, &[("cursor", cursor)])).await
}

/// Renders the elements of a page. `id` must be unique on the page of the dashboard.
pub(super) fn table(id: &str, page: &ElementsResponse) -> Html {
    let cells: Vec<Vec<Bytes>> =
        page.elements.iter().map(|element| cells(page.kind, element)).collect();
    let mut rows = Vec::new();
    for (offset, (element, items)) in page.elements.iter().zip(&cells).enumerate() {
        rows.push(Row { index: element.index.map_or(offset, |index| index as usize), items });
    }
    value::table(id, page.kind, &rows)
}

fn cells(kind: CollectionKind, element: &Element) -> Vec<Bytes> {
    let field = || decoded(element.field.as_deref(), element.field_base64.as_deref());
    let member = || decoded(element.member.as_deref(), element.member_base64.as_deref());
    let value = || decoded(element.value.as_deref(), element.value_base64.as_deref());
    match kind {
        CollectionKind::Hash => vec![field(), value()],
        CollectionKind::List => vec![value()],
        CollectionKind::SortedSet => vec![member(), decoded(element.score.as_deref(), None)],
        CollectionKind::Stream => vec![decoded(element.id.as_deref(), None), entry_fields(element)],
        _ => vec![member()],
    }
}

/// Returns one line for each field of a stream entry. A line break within a field is escaped.
fn entry_fields(entry: &Element) -> Bytes {
    let mut lines = Vec::new();
    for pair in &entry.fields {
        let name = decoded(pair.field.as_deref(), pair.field_base64.as_deref());
        let value = decoded(pair.value.as_deref(), pair.value_base64.as_deref());
        lines.push(format!("{}: {}", escaped(&name), escaped(&value)));
    }
    lines.join("\n").into()
}

/// Renders the links from the page at `cursor` to the first and to the next page.
pub(super) fn page_links(key: &StoreKey, cursor: &str, page: &ElementsResponse) -> Html {
    html! {
        nav.pager aria-label="Pagination" {
            @if !cursor.is_empty() { a href=(key.page()) { "First page" } }
            @if let Some(next) = &page.cursor { a href=(link(&key.page(), &[("cursor", next)])) { "Next page" } }
        }
    }
}

pub(super) fn groups(stream: &StreamStatus) -> Html {
    if stream.groups.is_empty() {
        return html! { p.quiet { "The stream has no consumer groups." } };
    }
    let unlisted = stream.group_count.saturating_sub(stream.groups.len() as u64);
    html! {
        table {
            thead { tr { th { "Group" } th.number { "Lag" } th.number { "Pending" } th.number { "Consumers" } th { "Last delivered ID" } } }
            tbody {
                @for group in &stream.groups {
                    tr data-testid="group" {
                        td.key { (notation::name(decoded(group.name.as_deref(), group.name_base64.as_deref()))) }
                        td.number { (format::count(group.lag)) }
                        td.number { (format::count(group.pending)) }
                        td.number { (format::count(group.consumers)) }
                        td { code { (group.last_delivered_id) } }
                    }
                }
            }
        }
        @if unlisted > 0 { p.quiet { "The table omits " (format::counted(unlisted, "group")) "." } }
    }
}
