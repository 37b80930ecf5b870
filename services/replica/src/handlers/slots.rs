//! `/v1/slots`: the slot table and slot moves, and the peer endpoints between groups.

use std::convert::Infallible;

use api::copy_progress::CopyList;
use api::problem::{Code, ProblemDetails};
use api::replica::{
    MOVE_SLOTS, MoveSlots, MovingSlots, SLOTS, SlotGroup, SlotMove, SlotRange, SlotTable,
};
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::{Json, Query};
use chassis::problem::{Problem, chain};
use chassis::routing::{get, post};
use futures_util::StreamExt as _;
use http::request::Parts;
use http::{HeaderValue, header};
use replication::slots::{self, Arrival, Holding, Slot, SlotSet, Table, balance};
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;

use super::Result;
use super::input::{self, parameter};
use crate::groups::Groups;
use crate::groups::rpc::{GroupError, GroupOp, GroupReply, GroupRequest, RPC_PATH};
use crate::migration::export::{EXPORT, ExportRequest, export};
use crate::peer::OUTBOUND_MAX;
use crate::replica::ReplicaHandle;

pub(super) fn router() -> Router<ReplicaHandle> {
    Router::new().route(SLOTS, get(slots)).route(MOVE_SLOTS, post(move_slots))
}

#[derive(Clone, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct SlotsQuery {
    /// Also return the slot of this key and the group that owns it.
    key: Option<String>,
}

/// The slot table, with the bytes left and the estimated time of the running moves.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(super) struct SlotTableResponse {
    #[serde(flatten)]
    table: SlotTable,
    #[serde(flatten)]
    copies: CopyList,
}

/// Get the slot table
///
/// Returns the owner of each hash slot and the moves in progress. The slot of a key is its CRC-16
/// (XMODEM) modulo 1,024. If the key contains a hash tag (`{...}`), only the tag is hashed. Any
/// node forwards a request to the group that owns the key.
#[utoipa::path(
    get, path = "/v1/slots", tag = "slots", params(SlotsQuery),
    responses((status = 200, body = SlotTableResponse, description = "The slot table."))
)]
pub(super) async fn slots(
    State(replica): State<ReplicaHandle>,
    Query(_): Query<SlotsQuery>,
    parts: Parts,
) -> Result<Json<SlotTableResponse>> {
    let key = parameter(parts.uri.query().unwrap_or_default(), "key")?;
    let slot = key.map(|key| Slot::of(&key));
    let SlotTableResponse { mut table, copies } = match &replica.shared.groups {
        Some(groups) => {
            groups.refresh().await;
            table(&replica, groups)
        }
        None => SlotTableResponse { table: unsharded_table(&replica), copies: CopyList::default() },
    };
    if let Some(slot) = slot {
        let number = slot.number();
        let range = table.ranges.iter().find(|range| (range.first..=range.last).contains(&number));
        table.group = range.map(|range| range.group.clone());
        table.slot = Some(number);
    }
    Ok(Json(SlotTableResponse { table, copies }))
}

/// Returns the table of an unsharded store.
fn unsharded_table(replica: &ReplicaHandle) -> SlotTable {
    let group = replica.shared.config.replication.group.clone();
    let primary = replica.primary_name();
    SlotTable {
        slots: slots::SLOTS,
        groups: vec![SlotGroup {
            name: group.clone(),
            count: slots::SLOTS.into(),
            primary,
            clearing: 0,
            problem: None,
        }],
        ranges: vec![SlotRange { first: 0, last: slots::SLOTS - 1, group, epoch: 0 }],
        ..SlotTable::default()
    }
}

/// Returns the runs of consecutive slots that have the same owner and epoch.
fn owned_ranges(groups: &Groups, own_table: &Table) -> Vec<SlotRange> {
    let mut ranges: Vec<SlotRange> = Vec::new();
    for (slot, holder) in groups.holders(own_table) {
        let Some((group, epoch)) = holder else { continue };
        let number = slot.number();
        match ranges.last_mut() {
            Some(range)
                if range.last + 1 == number && range.group == group && range.epoch == epoch =>
            {
                range.last = number;
            }
            _ => ranges.push(SlotRange { first: number, last: number, group, epoch }),
        }
    }
    ranges
}

/// Returns the table of a sharded store. The other groups appear as of the last refresh.
fn table(replica: &ReplicaHandle, groups: &Groups) -> SlotTableResponse {
    let own = replica.view().slots.clone().unwrap_or_default();
    let ranges = owned_ranges(groups, &own);
    let mut all = Vec::new();
    let mut moves = Vec::new();
    let mut copies = Vec::new();
    for group in groups.all() {
        let cached = groups.cached(&group.name);
        let is_own = group.name == groups.me();
        let table = match &cached {
            _ if is_own => own.clone(),
            Some(cached) => cached.table.clone(),
            None => Default::default(),
        };
        let mut progress = cached.as_ref().and_then(|cached| cached.progress.clone());
        if is_own && let Some(local_progress) = replica.import_progress(groups) {
            progress = Some(local_progress);
        }
        let owned = ranges.iter().filter(|range| range.group == group.name);
        all.push(SlotGroup {
            name: group.name.clone(),
            count: owned.map(|range| u32::from(range.last - range.first) + 1).sum(),
            primary: if is_own {
                replica.primary_name()
            } else {
                cached.and_then(|cached| cached.primary)
            },
            clearing: table.litter().len(),
            problem: progress.as_ref().and_then(|progress| progress.problem.clone()),
        });
        for arrival in table.arrivals() {
            let mut slot_move = planned(arrival, &group.name);
            if let Some(progress) = &progress
                && progress.id == arrival.id
            {
                slot_move.records = Some(progress.records);
            }
            moves.push(slot_move);
        }
        if let Some(progress) = progress {
            copies.extend(progress.copies);
        }
    }
    let table =
        SlotTable { slots: slots::SLOTS, groups: all, ranges, moves, slot: None, group: None };
    SlotTableResponse { table, copies: copies.into() }
}

fn planned(arrival: &Arrival, to: &str) -> SlotMove {
    SlotMove {
        from: arrival.from.clone(),
        to: to.to_owned(),
        slots: arrival.slots.to_string(),
        count: arrival.slots.len(),
        records: None,
    }
}

/// Move slots
///
/// Moves slots between groups while their keys are in use. The response is sent once the moves are
/// durably scheduled; they then continue through failures. `GET /v1/slots` reports their progress.
/// Writes to a slot pause briefly while its ownership is transferred, but do not fail.
#[utoipa::path(
    post, path = "/v1/slots/move", tag = "slots",
    request_body(
        content = MoveSlots,
        description = "The slots to move and their destination, or one of the other actions.",
        example = json!({"rebalance": true})
    ),
    responses(
        (status = 200, body = MovingSlots, description = "The moves are scheduled."),
        (status = 400, body = ProblemDetails,
            description = "The slot list or the group name is invalid."),
        (status = 409, body = ProblemDetails,
            description = "The slots are already moving or have no owner, or the store is not \
                           sharded."),
        (status = 503, body = ProblemDetails, description = "A group has no primary.")
    )
)]
pub(super) async fn move_slots(
    State(replica): State<ReplicaHandle>,
    Json(request): Json<MoveSlots>,
) -> Result<Json<MovingSlots>> {
    let Some(groups) = &replica.shared.groups else {
        let detail = "this store has only one replication group; to shard it, list all groups in \
         replication.groups on every node";
        return Err(Problem::new(Code::Conflict, detail));
    };
    groups.refresh().await;
    let moves = match request {
        MoveSlots { cancel: true, slots: None, to: None, rebalance: false, adopt: false } => {
            for group in groups.all() {
                replica.request_group(&group.name, GroupOp::Cancel).await?;
            }
            Vec::new()
        }
        MoveSlots { adopt: true, slots: None, to: None, rebalance: false, cancel: false } => {
            return adopt(&replica, groups).await;
        }
        MoveSlots { rebalance: true, slots: None, to: None, cancel: false, adopt: false } => {
            let moves = balance(&holdings(&replica, groups));
            moves.into_iter().map(|(from, to, slots)| RequestedMove { from, to, slots }).collect()
        }
        MoveSlots {
            slots: Some(slots),
            to: Some(to),
            rebalance: false,
            cancel: false,
            adopt: false,
        } => {
            let slots: SlotSet =
                slots.parse().map_err(|error| input::invalid(&format!("{error}")))?;
            let holdings = holdings(&replica, groups);
            check_owned(&slots, &holdings)?;
            moves_to(&to, &slots, holdings)
        }
        _ => {
            return Err(input::invalid(
                "set `slots` and `to`, such as {\"slots\":\"0-99\",\"to\":\"b\"}, or send \
                 exactly one of {\"rebalance\":true}, {\"cancel\":true} and {\"adopt\":true}",
            ));
        }
    };
    schedule_moves(&replica, groups, moves).await
}

/// A move of slots between two groups that is not scheduled yet.
struct RequestedMove {
    from: String,
    to: String,
    slots: SlotSet,
}

/// Rejects a move that would leave out some of `slots`, because no group is known to own them.
fn check_owned(slots: &SlotSet, holdings: &[Holding]) -> Result<()> {
    let unowned = holdings.iter().fold(*slots, |rest, holding| rest.without(&holding.slots));
    if unowned.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "no group is known to own the slots {unowned}, which may be moving; check GET /v1/slots \
         and retry"
    );
    Err(Problem::new(Code::Conflict, detail))
}

/// Returns one move for each other group that owns some of `slots`.
fn moves_to(destination: &str, slots: &SlotSet, holdings: Vec<Holding>) -> Vec<RequestedMove> {
    let mut moves = Vec::new();
    for holding in holdings {
        let moving = holding.slots.intersection(slots);
        if holding.group != destination && !moving.is_empty() {
            moves.push(RequestedMove {
                from: holding.group,
                to: destination.to_owned(),
                slots: moving,
            });
        }
    }
    moves
}

/// Makes the first group take over the slots that no group owns.
async fn adopt(replica: &ReplicaHandle, groups: &Groups) -> Result<Json<MovingSlots>> {
    let mut all = Vec::new();
    let mut restored = SlotSet::default();
    for (name, state) in replica.collect_tables().await? {
        let claimed = state.claim.map(|claim| claim.slots).unwrap_or_default();
        restored = restored.union(&claimed);
        all.push(state.table);
        // The other restored groups keep their slots.
        if name != groups.first() && !claimed.is_empty() {
            all.push(Table::owning(&claimed, &[]));
        }
    }
    let lost = Table::lost(&all).without(&restored);
    if !lost.is_empty() {
        replica.request_group(&groups.all()[0].name, GroupOp::Adopt { all }).await?;
    }
    Ok(Json(MovingSlots { moves: Vec::new(), adopted: lost.to_string() }))
}

/// Returns the slots of each group.
fn holdings(replica: &ReplicaHandle, groups: &Groups) -> Vec<Holding> {
    let own = replica.view().slots.clone().unwrap_or_default();
    let holders = groups.holders(&own);
    let holding = |group: &crate::groups::Group| {
        let is_holder = |holder: &Option<(String, u64)>| {
            holder.as_ref().is_some_and(|(name, _)| *name == group.name)
        };
        let slots = holders.iter().filter(|(_, holder)| is_holder(holder)).map(|(slot, _)| *slot);
        Holding { group: group.name.clone(), slots: slots.collect() }
    };
    groups.all().iter().map(holding).collect()
}

/// Logs each move as an import of its destination group.
async fn schedule_moves(
    replica: &ReplicaHandle,
    groups: &Groups,
    moves: Vec<RequestedMove>,
) -> Result<Json<MovingSlots>> {
    let mut scheduled = Vec::new();
    for group in groups.all() {
        let to_group = moves.iter().filter(|requested| requested.to == group.name);
        let arrival = |requested: &RequestedMove| Arrival {
            id: rand::random(),
            from: requested.from.clone(),
            slots: requested.slots,
            unwanted: false,
        };
        let arrivals: Vec<_> = to_group.map(arrival).collect();
        scheduled.extend(arrivals.iter().map(|arrival| planned(arrival, &group.name)));
        if !arrivals.is_empty() {
            replica.request_group(&group.name, GroupOp::ScheduleImports { arrivals }).await?;
        }
    }
    match moves.iter().find(|requested| groups.get(&requested.to).is_none()) {
        Some(requested) => Err(GroupError::NoGroup(requested.to.clone()).into()),
        None => Ok(Json(MovingSlots { moves: scheduled, ..MovingSlots::default() })),
    }
}

/// The peer routes that other groups call.
pub(super) fn peer_router(replica: ReplicaHandle, tasks: TaskTracker) -> Router {
    let rpc_router = Router::new().route(RPC_PATH, post(rpc)).with_state(replica.clone());
    Router::new().route(EXPORT, post(records)).with_state((replica, tasks)).merge(rpc_router)
}

async fn rpc(
    State(replica): State<ReplicaHandle>,
    Json(request): Json<GroupRequest>,
) -> Json<GroupReply> {
    Json(replica.handle_group_request(request).await)
}

/// Streams the records of slots that are moving to the calling group.
async fn records(
    State((replica, tasks)): State<(ReplicaHandle, TaskTracker)>,
    Json(request): Json<ExportRequest>,
) -> Response {
    let (frames, body) = mpsc::channel(OUTBOUND_MAX);
    tasks.spawn_for_request("export_slots", async move {
        if let Err(error) = export(replica, request, frames).await {
            tracing::info!(error = chain(&error), "slot export to another group was interrupted");
        }
    });
    let body = Body::from_stream(ReceiverStream::new(body).map(Ok::<Bytes, Infallible>));
    let binary = HeaderValue::from_static("application/octet-stream");
    ([(header::CONTENT_TYPE, binary)], body).into_response()
}
