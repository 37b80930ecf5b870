//! `/v1/slots`: which group has which keys, and how that is changed. Also what groups ask each other.

use std::convert::Infallible;

use api::problem::{Code, ProblemDetails};
use api::replica::{
    MOVE_SLOTS, MoveSlots, MovingSlots, SLOTS, SlotGroup, SlotMove, SlotRange, SlotTable,
};
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use chassis::extract::{Json, Query};
use chassis::problem::Problem;
use futures_util::StreamExt as _;
use http::request::Parts;
use http::{HeaderValue, header};
use replication::slots::{self, Arrival, Holding, Slot, SlotSet, Table, balance};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;

use super::input;
use super::kv::parameter;
use crate::groups::{ASK, Asked, EXPORT, Groups, Question, Told, Wanted};
use crate::migration::export;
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

/// Get the slot table
///
/// Returns the owner of each hash slot and the moves in progress. The slot of a key is its CRC-16
/// (XMODEM) modulo 1,024. If the key contains a hash tag (`{...}`), only the tag is hashed. Any
/// node forwards a request to the group that owns the key.
#[utoipa::path(
    get, path = "/v1/slots", tag = "slots", params(SlotsQuery),
    responses((status = 200, body = SlotTable, description = "The slot table."))
)]
pub(super) async fn slots(
    State(replica): State<ReplicaHandle>,
    Query(_): Query<SlotsQuery>,
    parts: Parts,
) -> Result<Json<SlotTable>, Problem> {
    let key = parameter(parts.uri.query().unwrap_or_default(), "key")?;
    let slot = key.map(|key| Slot::of(&key));
    let mut table = match &replica.shared.groups {
        Some(groups) => {
            groups.look().await;
            table(&replica, groups)
        }
        None => alone(&replica),
    };
    table.slot = slot.map(Slot::number);
    let range = table
        .ranges
        .iter()
        .find(|range| table.slot.is_some_and(|slot| (range.first..=range.last).contains(&slot)));
    table.group = range.map(|range| range.group.clone());
    Ok(Json(table))
}

/// One group has everything.
fn alone(replica: &ReplicaHandle) -> SlotTable {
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

fn table(replica: &ReplicaHandle, groups: &Groups) -> SlotTable {
    let own = replica.view().slots.clone().unwrap_or_default();
    let mut ranges: Vec<SlotRange> = Vec::new();
    for (slot, holder) in groups.holders(&own) {
        let Some((group, epoch)) = holder else { continue };
        let number = slot.number();
        match ranges.last_mut() {
            Some(range)
                if range.last + 1 == number && (&range.group, range.epoch) == (&group, epoch) =>
            {
                range.last = number;
            }
            _ => ranges.push(SlotRange { first: number, last: number, group, epoch }),
        }
    }
    let (mut all, mut moves) = (Vec::new(), Vec::new());
    for group in groups.all() {
        let known = groups.known(&group.name);
        let is_own = group.name == groups.me();
        let table = match &known {
            _ if is_own => own.clone(),
            Some(known) => known.table.clone(),
            None => Default::default(),
        };
        let mut progress = known.as_ref().and_then(|known| known.progress.clone());
        progress = if is_own { groups.progress().or(progress) } else { progress };
        let of_group = ranges.iter().filter(|range| range.group == group.name);
        all.push(SlotGroup {
            name: group.name.clone(),
            count: of_group.map(|range| u32::from(range.last - range.first) + 1).sum(),
            primary: match is_own {
                true => replica.primary_name(),
                false => known.and_then(|known| known.primary),
            },
            clearing: table.litter().len(),
            problem: progress.as_ref().and_then(|progress| progress.problem.clone()),
        });
        moves.extend(table.arrivals().iter().map(|arrival| {
            let records = progress.as_ref().filter(|it| it.id == arrival.id).map(|it| it.records);
            SlotMove { records, ..planned(arrival, &group.name) }
        }));
    }
    SlotTable { slots: slots::SLOTS, groups: all, ranges, moves, slot: None, group: None }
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
            description = "The slots are already moving, or the store is not sharded."),
        (status = 503, body = ProblemDetails, description = "A group has no primary.")
    )
)]
pub(super) async fn move_slots(
    State(replica): State<ReplicaHandle>,
    Json(request): Json<MoveSlots>,
) -> Result<Json<MovingSlots>, Problem> {
    let Some(groups) = &replica.shared.groups else {
        let detail = "this store has only one replication group; to shard it, list all groups in \
         replication.groups on every node";
        return Err(Problem::new(Code::Conflict, detail));
    };
    groups.look().await;
    let moves = match request {
        MoveSlots { cancel: true, slots: None, to: None, rebalance: false, adopt: false } => {
            for group in groups.all() {
                replica.ask_group(&group.name, Question::Refuse).await?;
            }
            Vec::new()
        }
        MoveSlots { adopt: true, slots: None, to: None, rebalance: false, cancel: false } => {
            return adopt(&replica, groups).await;
        }
        MoveSlots { rebalance: true, slots: None, to: None, cancel: false, adopt: false } => {
            balance(&holdings(&replica, groups))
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
            let theirs = holdings(&replica, groups).into_iter().filter(|it| it.group != to);
            let wanted = theirs.map(|it| (it.group, to.clone(), it.slots.common(&slots)));
            wanted.filter(|(.., slots)| !slots.is_empty()).collect()
        }
        _ => {
            return Err(input::invalid(
                "set `slots` and `to`, such as {\"slots\":\"0-99\",\"to\":\"b\"}, or send \
                 exactly one of {\"rebalance\":true}, {\"cancel\":true} and {\"adopt\":true}",
            ));
        }
    };
    begin(&replica, groups, moves).await
}

/// Has the first group begin anew with what no group has.
async fn adopt(replica: &ReplicaHandle, groups: &Groups) -> Result<Json<MovingSlots>, Problem> {
    let all = replica.survey().await?.into_iter().map(|(_, answer)| answer.table);
    let all: Vec<_> = all.collect();
    let lost = Table::lost(&all);
    if !lost.is_empty() {
        replica.ask_group(&groups.all()[0].name, Question::Adopt { all }).await?;
    }
    Ok(Json(MovingSlots { moves: Vec::new(), adopted: lost.to_string() }))
}

/// What each group has.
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

async fn begin(
    replica: &ReplicaHandle,
    groups: &Groups,
    moves: Vec<(String, String, SlotSet)>,
) -> Result<Json<MovingSlots>, Problem> {
    let mut begun = Vec::new();
    for group in groups.all() {
        let to_group = moves.iter().filter(|(_, to, _)| *to == group.name);
        let arrival = |(from, _, slots): &(String, String, SlotSet)| Arrival {
            id: rand::random(),
            from: from.clone(),
            slots: *slots,
            unwanted: false,
        };
        let arrivals: Vec<_> = to_group.map(arrival).collect();
        begun.extend(arrivals.iter().map(|arrival| planned(arrival, &group.name)));
        if !arrivals.is_empty() {
            replica.ask_group(&group.name, Question::Expect { arrivals }).await?;
        }
    }
    match moves.iter().find(|(_, to, _)| groups.get(to).is_none()) {
        Some((_, to, _)) => Err(crate::groups::AskError::NoGroup(to.clone()).into()),
        None => Ok(Json(MovingSlots { moves: begun, ..MovingSlots::default() })),
    }
}

/// What other groups reach.
pub(super) fn peer_router(replica: ReplicaHandle, tasks: TaskTracker) -> Router {
    let ask = Router::new().route(ASK, post(answer)).with_state(replica.clone());
    Router::new().route(EXPORT, post(records)).with_state((replica, tasks)).merge(ask)
}

async fn answer(State(replica): State<ReplicaHandle>, Json(asked): Json<Asked>) -> Json<Told> {
    Json(replica.answer_group(asked).await)
}

/// Records of slots that are on their way to the group that asks.
async fn records(
    State((replica, tasks)): State<(ReplicaHandle, TaskTracker)>,
    Json(wanted): Json<Wanted>,
) -> Response {
    let (frames, body) = mpsc::channel(OUTBOUND_MAX);
    tasks.spawn(async move {
        if let Err(error) = export(replica, wanted, frames).await {
            tracing::info!(
                error = crate::chain(&error),
                "slot export to another group was interrupted"
            );
        }
    });
    let body = Body::from_stream(ReceiverStream::new(body).map(Ok::<Bytes, Infallible>));
    let binary = HeaderValue::from_static("application/octet-stream");
    ([(header::CONTENT_TYPE, binary)], body).into_response()
}
