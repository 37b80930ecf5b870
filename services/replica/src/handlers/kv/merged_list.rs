//! Scatter-gather listing in a sharded store: every group lists its keys, and this node merges the
//! pages.

use std::collections::BTreeMap;

use api::headers;
use api::problem::Code;
use api::replica::{Item, MAX_BATCH_BYTES, Page};
use axum::response::Response;
use bytes::Bytes;
use chassis::problem::Problem;
use client::http::Reply;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::HeaderValue;
use replication::Position;
use replication::slots::{Slot, SlotSet};

use super::fallback::read_elsewhere;
use super::page::{page_response, read_page};
use super::response::set_read_headers;
use crate::encoding::{percent_decode, to_wire};
use crate::groups::{Group, Groups};
use crate::handlers::forward::send_to_group;
use crate::handlers::input::{self, Call};
use crate::handlers::{Result, session};
use crate::replica::read::{Freshness, ReadResult};
use crate::view::Range;

/// Groups whose reads are in flight concurrently for one request.
pub(super) const CONCURRENT_GROUPS: usize = 8;

/// One group's page.
struct GroupPage {
    page: Page,
    covered: SlotSet,
    session_tokens: Vec<Position>,
    lag_ms: Option<u64>,
    committed: bool,
    /// Present if this node read the page itself.
    found: Option<ReadResult<()>>,
}

pub(super) fn unowned_slots() -> Problem {
    let detail = "some hash slots have no owner because they are moving between groups; retry shortly, and \
     check GET /v1/slots if this persists";
    Problem::new(Code::SlotMoving, detail)
}

/// Lists the keys of all groups.
pub(super) async fn list(
    call: Call<'_>,
    groups: &Groups,
    range: &Range,
    freshness: Freshness,
) -> Result<Response> {
    let replica = call.replica;
    let reads: Vec<_> =
        groups.all().iter().map(|group| part(call, groups, group, range, freshness)).collect();
    let mut reads = stream::iter(reads).buffered(CONCURRENT_GROUPS);
    // Each group gets an equal share of the page, so that its size does not grow with their number.
    let share = MAX_BATCH_BYTES / groups.all().len().max(1);
    let mut pages = Vec::new();
    while let Some(mut part) = reads.try_next().await? {
        let bytes = truncate(&mut part.page, share);
        chassis::budget::reserve(bytes as u64)?;
        pages.push(part);
    }

    let session_tokens =
        pages.iter_mut().flat_map(|part| std::mem::take(&mut part.session_tokens)).collect();
    // The lag of the merged page is the largest one, and unknown if any group's is.
    let lags = pages.iter().map(|part| part.lag_ms).collect::<Option<Vec<_>>>();
    let lag_ms = lags.and_then(|lags| lags.into_iter().max());
    let committed = pages.iter().all(|part| part.committed);
    let own = pages.iter_mut().find_map(|part| part.found.take());
    let own = own.unwrap_or_else(|| {
        let view = replica.view();
        ReadResult { value: (), position: view.visible, lag_ms, role: view.role, committed: true }
    });
    let own = ReadResult { lag_ms, committed, ..own };
    let mut page = merge(pages, range.limit).ok_or_else(unowned_slots)?;
    page.position = to_wire(own.position);
    let mut response = page_response(page)?;
    let token = session::join(groups.tags(), session_tokens);
    set_read_headers(replica, &own, token, response.headers_mut());
    Ok(response)
}

/// Shortens a page to `max_bytes`, but to no less than one item, and returns its size.
fn truncate(page: &mut Page, max_bytes: usize) -> usize {
    let mut bytes = 0;
    for (index, item) in page.items.iter().enumerate() {
        let value = item.value.as_ref().or(item.value_base64.as_ref());
        let size = item.key.len() + value.map_or(0, String::len);
        if index > 0 && bytes + size > max_bytes {
            page.items.truncate(index);
            let last = page.items.last().and_then(|last| percent_decode(&last.key));
            page.next = last.map(|key| input::cursor(&key));
            break;
        }
        bytes += size;
    }
    bytes
}

/// Reads one group's page, locally or from its primary.
async fn part(
    call: Call<'_>,
    groups: &Groups,
    group: &Group,
    range: &Range,
    freshness: Freshness,
) -> Result<GroupPage> {
    let Call { replica, parts, .. } = call;
    if group.name == groups.me() {
        let (page, found, covered) = match read_page(call, range.clone(), freshness).await {
            Ok(listed) => listed,
            Err(problem) => {
                let reply =
                    Box::pin(read_elsewhere(call, freshness, problem, Bytes::new())).await?;
                return remote_part(&reply);
            }
        };
        let session = session::token(replica, &parts.headers, found.position);
        return Ok(GroupPage {
            page,
            covered: covered.unwrap_or_default(),
            session_tokens: tokens(&session)?,
            lag_ms: found.lag_ms,
            committed: found.committed,
            found: Some(found),
        });
    }
    remote_part(&send_to_group(call, group, Bytes::new()).await?)
}

fn remote_part(reply: &Reply) -> Result<GroupPage> {
    let page = reply.json().map_err(|error| Problem::internal(&error))?;
    let covered = reply.header(headers::SLOTS).and_then(|slots| slots.parse().ok());
    let session_tokens = tokens(reply.header(headers::SESSION).unwrap_or_default())?;
    let lag_ms = reply.header(headers::LAG_MS).and_then(|lag| lag.parse().ok());
    let covered = covered.unwrap_or_default();
    let committed = reply.header(headers::COMMITTED) != Some("false");
    Ok(GroupPage { page, covered, session_tokens, lag_ms, committed, found: None })
}

/// Parses the `x-session` header of a group's response.
pub(super) fn tokens(session: &str) -> Result<Vec<Position>> {
    let mut headers = http::HeaderMap::new();
    if let Ok(value) = HeaderValue::from_bytes(session.as_bytes())
        && !session.is_empty()
    {
        headers.insert(headers::SESSION, value);
    }
    input::tokens(&headers)
}

/// Merges the pages. Returns `None` if a slot is not covered or a cursor is invalid. Two groups may
/// both list a slot that is moving, so keys are deduplicated.
fn merge(parts: Vec<GroupPage>, limit: usize) -> Option<Page> {
    let all = parts.iter().fold(SlotSet::default(), |all, part| all.union(&part.covered));
    if all != SlotSet::ALL {
        return None;
    }
    // Stop at the lowest cursor: beyond it, that group may have unlisted keys.
    let ends = parts.iter().filter_map(|part| part.page.next.as_deref());
    let ends: Result<Vec<_>, _> = ends.map(|next| input::from_cursor(next.as_bytes())).collect();
    let end = ends.ok()?.into_iter().min();
    let mut items: BTreeMap<Vec<u8>, Item> = BTreeMap::new();
    for GroupPage { page, covered, .. } in parts {
        for item in page.items {
            let key = percent_decode(&item.key)?;
            let is_within = end.as_ref().is_none_or(|end| key <= *end);
            if is_within && covered.contains(Slot::of(&key)) {
                items.entry(key).or_insert(item);
            }
        }
    }
    let last_returned =
        if items.len() > limit { items.keys().take(limit).next_back() } else { None };
    let next = last_returned.or(end.as_ref()).map(|key| input::cursor(key));
    let items = items.into_values().take(limit).collect();
    Some(Page { items, next, ..Page::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(keys: &[&str], more: bool, covered: SlotSet) -> GroupPage {
        let item = |key: &&str| Item { key: (*key).to_owned(), ..Item::default() };
        let items: Vec<_> = keys.iter().map(item).collect();
        let next = items.last().filter(|_| more).map(|item| item.key.clone());
        let page = Page { items, next, ..Page::default() };
        GroupPage {
            page,
            covered,
            session_tokens: Vec::new(),
            lag_ms: None,
            committed: true,
            found: None,
        }
    }

    #[test]
    fn truncated_page_continues_after_its_last_key() {
        let mut page = part(&["a", "b", "c"], false, SlotSet::ALL).page;
        assert_eq!((truncate(&mut page, 3), page.next.as_deref()), (3, None));
        assert_eq!((truncate(&mut page, 2), page.next.as_deref()), (2, Some("b")));
        assert_eq!((truncate(&mut page, 0), page.next.as_deref()), (1, Some("a")));
    }

    #[test]
    fn merged_page_is_sorted_and_ends_at_lowest_cursor() {
        let slots = |keys: &[&str]| keys.iter().map(|key| Slot::of(key.as_bytes())).collect();
        let ours: SlotSet = slots(&["a", "c", "e", "g"]);
        let theirs = SlotSet::ALL.without(&ours);
        let pages = || {
            vec![
                part(&["a", "c"], true, ours),
                // This group still had `c` when it was queried.
                part(&["b", "c", "d"], false, theirs),
            ]
        };
        let keys = |page: &Page| page.items.iter().map(|item| item.key.clone()).collect::<String>();
        let page = merge(pages(), 10).unwrap();
        assert_eq!((keys(&page), page.next.as_deref()), ("abc".into(), Some("c")));
        let page = merge(pages(), 2).unwrap();
        assert_eq!((keys(&page), page.next.as_deref()), ("ab".into(), Some("b")));
        let last = vec![part(&["e"], false, ours), part(&["d"], false, theirs)];
        let page = merge(last, 2).unwrap();
        assert_eq!((keys(&page), page.next), ("de".into(), None));
        assert!(merge(vec![part(&[], false, ours)], 2).is_none(), "others may have more");
    }
}
