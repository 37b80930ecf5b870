//! Reads one page of keys from this node and converts it to its API form.

use api::replica::{Item, Page};
use axum::response::{IntoResponse as _, Response};
use chassis::extract::Json;
use chassis::paging::{self, Paged};
use chassis::problem::Problem;
use replication::slots::SlotSet;

use super::response::count_read;
use super::spans;
use crate::encoding::to_wire;
use crate::handlers::input::{self, Call};
use crate::handlers::item::{in_wall_time, listed_item};
use crate::handlers::{Result, sharding};
use crate::replica::read::{Freshness, ReadResult};
use crate::view::Range;

/// A page, the state of the node that read it, and in a sharded store the slots that it covers.
pub(super) type Listed = (Page, ReadResult<()>, Option<SlotSet>);

/// Builds the response for a page, with the `cursor` that corresponds to its `next`.
pub(super) fn page_response(page: Page) -> Result<Response> {
    let last = page.next.as_ref().map(|next| input::from_cursor(next.as_bytes())).transpose()?;
    Ok(Json(Paged::new(page, last.map(|key| paging::encode(&key)))).into_response())
}

/// Reads a page of this group's keys.
pub(super) async fn read_page(
    call: Call<'_>,
    range: Range,
    freshness: Freshness,
) -> Result<Listed> {
    let Call { replica, deadline, .. } = call;
    let before = replica.view().slots.clone();
    let keys_only = range.keys_only;
    let span = spans::read(replica, "LIST", range.prefix.get(1..).unwrap_or_default());
    let listed =
        span.instrument(replica.list(range, freshness, deadline)).await.map_err(Problem::from);
    spans::finish(span, &listed);
    let ReadResult { value, position, lag_ms, role, committed } =
        count_read(replica, freshness, listed)?;
    let last = value.records.last().filter(|_| value.more);
    let next = last.map(|(key, _)| input::cursor(key.get(1..).unwrap_or_default()));
    let tag = replica.tag();
    let skew = replica.shared.time.skew();
    // Convert one record at a time, so that the values are never in memory twice.
    let records = value.records.into_iter();
    let items = records.map(|(key, record)| listed_item(&key, &in_wall_time(record, skew), tag));
    let items = items.map(|item| if keys_only { Item { value: None, ..item } } else { item });
    let items = items.collect();
    let page = Page { items, next, position: to_wire(position) };
    let covered = before.map(|before| sharding::covered(replica, &before));
    Ok((page, ReadResult { value: (), position, lag_ms, role, committed }, covered))
}
