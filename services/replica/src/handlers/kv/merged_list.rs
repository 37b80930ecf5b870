//! `GET /v1/kv` over several groups: each lists what it has, and the asked node merges.

use std::collections::BTreeMap;
use std::time::Instant;

use api::headers;
use api::problem::Code;
use api::replica::{Item, MAX_BATCH_BYTES, Page};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::Json;
use chassis::problem::Problem;
use client::http::Reply;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use replication::Position;
use replication::slots::{Mark, Slot, SlotSet};

use super::{Listed, describe, page_here, set};
use crate::groups::{Group, Groups};
use crate::handlers::forward::{ask, is_elsewhere, is_worth_waiting, pause};
use crate::handlers::input::{self, decode};
use crate::handlers::sharding::join;
use crate::replica::ReplicaHandle;
use crate::replica::read::{Found, Freshness};
use crate::view::Range;

/// Groups whose pages are in flight concurrently for one request.
const CONCURRENT_GROUPS: usize = 8;

/// What one group has of a page.
struct Part {
    page: Page,
    covered: SlotSet,
    seen: Vec<Position>,
    lag_ms: Option<u64>,
    committed: bool,
    /// If this node has read it.
    found: Option<Found<()>>,
}

type Asked = (Range, Freshness);

/// Lists the keys of all groups.
pub(crate) async fn list(
    replica: &ReplicaHandle,
    parts: &Parts,
    asked: Asked,
    until: Instant,
) -> Result<Response, Problem> {
    let Some(groups) = &replica.shared.groups else { return Err(unowned_slots()) };
    loop {
        let answer = list_once(replica, groups, (parts, &asked), until).await;
        if !is_worth_waiting(replica, &parts.headers, &answer, until) {
            return answer;
        }
        pause(replica).await;
    }
}

pub(crate) fn unowned_slots() -> Problem {
    let detail = "some hash slots have no owner because they are moving between groups; retry shortly, and \
     check GET /v1/slots if this persists";
    Problem::new(Code::SlotMoving, detail)
}

async fn list_once(
    replica: &ReplicaHandle,
    groups: &Groups,
    (parts, asked): (&Parts, &Asked),
    until: Instant,
) -> Result<Response, Problem> {
    let reads: Vec<_> = groups
        .all()
        .iter()
        .map(|group| part(replica, groups, group, (parts, asked, until)))
        .collect();
    let mut reads = stream::iter(reads).buffered(CONCURRENT_GROUPS);
    // Each group gets an equal share of the page, so that its size does not grow with their number.
    let share = MAX_BATCH_BYTES / groups.all().len().max(1);
    let mut pages = Vec::new();
    while let Some(mut part) = reads.try_next().await? {
        let bytes = truncate(&mut part.page, share);
        chassis::budget::reserve(bytes as u64)?;
        pages.push(part);
    }
    let limit = asked.0.limit;
    let seen = pages.iter_mut().flat_map(|part| std::mem::take(&mut part.seen)).collect();
    let lags = pages.iter().map(|part| part.lag_ms).collect::<Option<Vec<_>>>();
    let lag_ms = lags.and_then(|lags| lags.into_iter().max());
    let committed = pages.iter().all(|part| part.committed);
    let own = pages.iter_mut().find_map(|part| part.found.take());
    let own = own.unwrap_or_else(|| {
        let view = replica.view();
        let (position, role) = (view.visible, view.role);
        Found { value: (), position, lag_ms, role, committed: true }
    });
    let own = Found { lag_ms, committed, ..own };
    let mut page = merge(pages, limit).ok_or_else(unowned_slots)?;
    page.position = crate::replica::status::position(own.position);
    let mut response = Json(page).into_response();
    describe(replica, &own, &parts.headers, response.headers_mut());
    let marks = groups.all().iter().map(|group| Mark::of(&group.name));
    let name = HeaderName::from_static(headers::SESSION);
    set(response.headers_mut(), name, join(marks, seen));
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
            let last = page.items.last().and_then(|last| decode(&last.key));
            page.next = last.map(|key| input::cursor(&key));
            break;
        }
        bytes += size;
    }
    bytes
}

/// Has one group list what it has.
async fn part(
    replica: &ReplicaHandle,
    groups: &Groups,
    group: &Group,
    (parts, asked, until): (&Parts, &Asked, Instant),
) -> Result<Part, Problem> {
    if is_served_here(replica, groups, group, asked.1.is_strong()) {
        let (page, found, covered): Listed = page_here(replica, asked.clone(), until).await?;
        let session = crate::handlers::sharding::session(replica, &parts.headers, found.position);
        let seen = tokens(&session)?;
        let (covered, lag_ms) = (covered.unwrap_or_default(), found.lag_ms);
        let committed = found.committed;
        return Ok(Part { page, covered, seen, lag_ms, committed, found: Some(found) });
    }
    let reply = send_to_primary(replica, groups, group, parts, until).await?;
    let page = reply.json().map_err(|error| Problem::internal(&error))?;
    let covered = reply.header(headers::SLOTS).and_then(|slots| slots.parse().ok());
    let seen = tokens(reply.header(headers::SESSION).unwrap_or_default())?;
    let lag_ms = reply.header(headers::LAG_MS).and_then(|lag| lag.parse().ok());
    let covered = covered.unwrap_or_default();
    let committed = reply.header(headers::COMMITTED) != Some("false");
    Ok(Part { page, covered, seen, lag_ms, committed, found: None })
}

/// Returns whether this node can execute the part of a request that concerns `group`.
pub(crate) fn is_served_here(
    replica: &ReplicaHandle,
    groups: &Groups,
    group: &Group,
    needs_primary: bool,
) -> bool {
    group.name == groups.me() && !(needs_primary && is_elsewhere(replica))
}

/// Forwards a request without a body to the primary of `group`.
pub(crate) async fn send_to_primary(
    replica: &ReplicaHandle,
    groups: &Groups,
    group: &Group,
    parts: &Parts,
    until: Instant,
) -> Result<Reply, Problem> {
    let primary = match group.name == groups.me() {
        true => replica.primary_name(),
        false => groups.known(&group.name).and_then(|known| known.primary),
    };
    let node = primary.as_deref().or_else(|| group.forward.any());
    let unknown = || Problem::from(crate::groups::AskError::NoPrimary(group.name.clone()));
    let node = node.ok_or_else(unknown)?;
    let reply = ask(replica, (&group.forward, node), (parts, Bytes::new()), until).await;
    reply.inspect_err(|_| groups.forget_primary(&group.name))
}

/// Parses the `x-session` header of a group's response.
pub(crate) fn tokens(session: &str) -> Result<Vec<Position>, Problem> {
    let mut headers = http::HeaderMap::new();
    if let Ok(value) = HeaderValue::from_str(session)
        && !session.is_empty()
    {
        headers.insert(headers::SESSION, value);
    }
    input::tokens(&headers)
}

/// One page of all; nothing if some slot was nobody's, or a group does not say where its page ends. Two groups
/// may both list a slot that moves meanwhile: each key is there once.
fn merge(parts: Vec<Part>, limit: usize) -> Option<Page> {
    let all = parts.iter().fold(SlotSet::default(), |all, part| all.and(&part.covered));
    if all != SlotSet::ALL {
        return None;
    }
    // Behind the end of a page that goes on, its group may have more.
    let ends = parts.iter().filter_map(|part| part.page.next.as_deref());
    let ends: Result<Vec<_>, _> = ends.map(|next| input::from_cursor(next.as_bytes())).collect();
    let end = ends.ok()?.into_iter().min();
    let mut items: BTreeMap<Vec<u8>, Item> = BTreeMap::new();
    for Part { page, covered, .. } in parts {
        for item in page.items {
            let key = decode(&item.key)?;
            let is_within = end.as_ref().is_none_or(|end| key <= *end);
            if is_within && covered.contains(Slot::of(&key)) {
                items.entry(key).or_insert(item);
            }
        }
    }
    let cut = items.keys().take(limit).next_back().filter(|_| items.len() > limit);
    let next = cut.or(end.as_ref()).map(|key| input::cursor(key));
    let items = items.into_values().take(limit).collect();
    Some(Page { items, next, ..Page::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(keys: &[&str], more: bool, covered: SlotSet) -> Part {
        let item = |key: &&str| Item { key: (*key).to_owned(), ..Item::default() };
        let items: Vec<_> = keys.iter().map(item).collect();
        let next = items.last().filter(|_| more).map(|item| item.key.clone());
        let page = Page { items, next, ..Page::default() };
        Part { page, covered, seen: Vec::new(), lag_ms: None, committed: true, found: None }
    }

    #[test]
    fn truncated_page_continues_after_its_last_key() {
        let mut page = part(&["a", "b", "c"], false, SlotSet::ALL).page;
        assert_eq!((truncate(&mut page, 3), page.next.as_deref()), (3, None));
        assert_eq!((truncate(&mut page, 2), page.next.as_deref()), (2, Some("b")));
        assert_eq!((truncate(&mut page, 0), page.next.as_deref()), (1, Some("a")));
    }

    #[test]
    fn pages_merge_in_order_and_go_on_where_every_group_is_complete() {
        let slots = |keys: &[&str]| keys.iter().map(|key| Slot::of(key.as_bytes())).collect();
        let ours: SlotSet = slots(&["a", "c", "e", "g"]);
        let theirs = SlotSet::ALL.without(&ours);
        let pages = || {
            vec![
                part(&["a", "c"], true, ours),
                // It had `c` when it was asked.
                part(&["b", "c", "d"], false, theirs),
            ]
        };
        let keys = |page: &Page| page.items.iter().map(|it| it.key.clone()).collect::<String>();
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
