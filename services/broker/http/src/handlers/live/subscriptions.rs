//! The list of the subscriptions to live subjects on all brokers.

use std::sync::Arc;

use axum::extract::State;
use broker_core::Broker;
use broker_core::directory::NodeId;
use broker_core::live::ListEntry;
use chassis::Caller;
use chassis::extract::{Json, Query};
use chassis::paging::{self, BoundedPageParameters, Paged};
use chassis::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::handlers::settings;

const DEFAULT_PAGE_ITEMS: u32 = 100;
const MAX_PAGE_ITEMS: u32 = 1_000;

/// The query of [`list`], whose OpenAPI description explains the parameters.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ListQuery {
    prefix: String,
    limit: Option<u32>,
    cursor: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct LiveSubscriptionList {
    subscriptions: Vec<LiveSubscription>,
}

/// The subscriptions of one broker that have the same pattern and queue group.
#[derive(Serialize, ToSchema)]
struct LiveSubscription {
    pattern: String,
    /// The queue group, or null.
    group: Option<String>,
    /// The broker to which the subscribers are connected.
    broker: String,
    subscribers: u32,
}

/// List the subscriptions to live subjects
///
/// Returns the subscriptions of REST and NATS clients on this broker and on those that it reaches.
/// All inboxes of a broker appear as the one pattern `_INBOX.>`.
#[utoipa::path(get, path = "/v1/live/subscriptions", tag = "live",
    operation_id = "list_live_subscriptions",
    params(
        ("prefix" = Option<String>, Query,
            description = "Lists only the patterns that start with this text."),
        BoundedPageParameters),
    responses(
        (status = 200, body = Paged<LiveSubscriptionList>,
            description = "The subscriptions, ordered by pattern, group and broker.")))]
pub(super) async fn list(
    State(broker): State<Arc<Broker>>,
    Query(query): Query<ListQuery>,
    caller: Caller,
) -> Result<Json<Paged<LiveSubscriptionList>>, Problem> {
    let limit = settings::count("limit", query.limit, DEFAULT_PAGE_ITEMS, MAX_PAGE_ITEMS)?;
    let after = if query.cursor.is_empty() { None } else { Some(parse_cursor(&query.cursor)?) };
    let listing = broker.live.list(&caller, &query.prefix, after.as_ref(), limit);
    let cursor = listing.entries.last().filter(|_| listing.truncated).map(cursor);
    let subscriptions = listing.entries.into_iter().map(|entry| LiveSubscription {
        broker: broker_name(&broker, entry.broker),
        pattern: entry.pattern,
        group: entry.group,
        subscribers: entry.members,
    });
    Ok(Json(Paged::new(LiveSubscriptionList { subscriptions: subscriptions.collect() }, cursor)))
}

fn broker_name(broker: &Broker, node: NodeId) -> String {
    if node == broker.node.id() {
        return broker.node.name.to_string();
    }
    let peers = broker.live_links.peers();
    let peers = peers.borrow();
    let peer = peers.iter().find(|peer| peer.node == node);
    peer.map_or_else(|| node.to_string(), |peer| peer.name.to_string())
}

/// Encodes the position of an entry. A pattern and a group contain no spaces.
fn cursor(entry: &ListEntry) -> String {
    let group = entry.group.as_deref().unwrap_or_default();
    paging::encode(format!("{} {group} {}", entry.pattern, entry.broker.0).as_bytes())
}

fn parse_cursor(cursor: &str) -> Result<ListEntry, Problem> {
    let position = String::from_utf8(paging::decode(cursor)?).unwrap_or_default();
    let [pattern, group, broker] = position.split(' ').collect::<Vec<_>>()[..] else {
        return Err(paging::invalid_cursor());
    };
    Ok(ListEntry {
        pattern: pattern.to_owned(),
        group: (!group.is_empty()).then(|| group.to_owned()),
        broker: NodeId(broker.parse().map_err(|_invalid| paging::invalid_cursor())?),
        members: 0,
    })
}
