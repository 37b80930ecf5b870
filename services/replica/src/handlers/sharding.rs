//! With several groups: which one answers, and what versions and sessions mean there. With one, all of this
//! is nothing.

use std::collections::BTreeMap;
use std::time::Instant;

use api::problem::Code;
use api::replica::{Position as WirePosition, SNAPSHOT};
use axum::response::Response;
use bytes::Bytes;
use chassis::problem::Problem;
use http::HeaderMap;
use http::request::Parts;
use replication::Position;
use replication::command::Change;
use replication::slots::{Mark, Slot, SlotSet, Table, is_foreign};

use super::forward::pass_to;
use super::input::{self, encode};
use crate::forward::Forward;
use crate::replica::ReplicaHandle;
use crate::replica::status::{from_wire, position};
use crate::write::{Condition, Write};

/// The slot of a key, if that matters.
pub(super) fn slot(replica: &ReplicaHandle, key: &[u8]) -> Option<Slot> {
    replica.shared.groups.as_ref().map(|_| Slot::of(key))
}

/// Finds the one slot of a write, and reads its versions as this group keeps them.
pub(super) fn prepare(replica: &ReplicaHandle, mut write: Write) -> Result<Write, Problem> {
    let Some(mark) = replica.mark() else { return Ok(write) };
    let changed = write.changes.iter().map(|change| match change {
        Change::Put { key, .. } | Change::Delete { key } => key,
    });
    let mut keys = changed.chain(write.compares.iter().map(|(key, _)| key));
    // Without the byte for its space.
    let slot_of = |key: &Bytes| Slot::of(key.get(1..).unwrap_or_default());
    let first = keys.next();
    write.slot = first.map(slot_of);
    if let Some(first) = first
        && let Some(other) = keys.find(|key| Some(slot_of(key)) != write.slot)
    {
        return Err(cross_slot(&first[1..], &other[1..]));
    }
    for (_, condition) in &mut write.compares {
        if let Condition::AnyOf(versions) | Condition::NoneOf(versions) = condition {
            keep(Some(mark), versions);
        }
    }
    Ok(write)
}

fn cross_slot(first: &[u8], other: &[u8]) -> Problem {
    let (ours, others) = (Slot::of(first).number(), Slot::of(other).number());
    let (one, another) = (String::from_utf8_lossy(first), String::from_utf8_lossy(other));
    let detail = format!(
        "all keys of a batch must be in one hash slot, but `{one}` is in slot {ours} and \
         `{another}` is in slot {others}; give related keys the same hash tag, such as \
         `{{user7}}/name` and `{{user7}}/mail`"
    );
    let slots = serde_json::json!({ encode(first): ours, encode(other): others });
    Problem::new(Code::CrossSlot, detail).with("slots", slots)
}

/// Versions as users send them. One without a mark is from the time before there were several groups, and
/// could be anybody's: it matches nothing.
pub(super) fn keep(mark: Option<Mark>, versions: &mut Vec<Position>) {
    let Some(mark) = mark else { return };
    versions.retain(|version| is_foreign(*version));
    versions.iter_mut().for_each(|version| *version = mark.take(*version));
}

/// A place in this group's history, written with the mark of the group, as in the version of a write,
/// or without.
pub(super) fn place(replica: &ReplicaHandle, at: WirePosition) -> Result<Position, Problem> {
    let Some(mark) = replica.mark() else { return Ok(from_wire(at)) };
    let place = mark.take(from_wire(at));
    if is_foreign(place) {
        let detail = format!(
            "position {at} belongs to another replication group; select that group with ?group="
        );
        return Err(input::invalid(&detail));
    }
    Ok(place)
}

/// Where this group's snapshot is, whichever node is asked.
pub(super) fn snapshot(replica: &ReplicaHandle) -> String {
    match &replica.shared.groups {
        Some(groups) => format!("{SNAPSHOT}?group={}", encode(groups.me().as_bytes())),
        None => SNAPSHOT.to_owned(),
    }
}

/// The session's token after an answer of this group that showed it up to `own`.
pub(super) fn session(replica: &ReplicaHandle, asked: &HeaderMap, own: Position) -> String {
    let Some(groups) = &replica.shared.groups else { return position(own).text() };
    let view = replica.view();
    // A write that another group had carried out before.
    let own = if is_foreign(own) { view.visible } else { own };
    let mut tokens = input::tokens(asked).unwrap_or_default();
    // Who goes on to a node that has not heard of it must not be shown what was there before the move.
    let seen = view.slots.iter().flat_map(|table| table.seen());
    tokens.extend(seen.map(|(group, at)| Mark::of(group).put(at)));
    tokens.retain(|token| Mark::on(*token) != Some(groups.mark()));
    tokens.push(groups.mark().put(own));
    join(groups.all().iter().map(|group| Mark::of(&group.name)), tokens)
}

/// The newest token of each of these groups.
pub(super) fn join(groups: impl Iterator<Item = Mark>, tokens: Vec<Position>) -> String {
    let mut newest: BTreeMap<Mark, Position> =
        groups.map(|mark| (mark, Position::default())).collect();
    for token in tokens {
        if let Some(known) = Mark::on(token).and_then(|mark| newest.get_mut(&mark)) {
            *known = token.max(*known);
        }
    }
    let known = newest.into_values().filter(|token| is_foreign(*token));
    let tokens: Vec<_> = known.map(|token| position(token).to_string()).collect();
    tokens.join(",")
}

/// The slots that were this group's from when its table was `before` until now.
pub(super) fn covered(replica: &ReplicaHandle, before: &Table) -> SlotSet {
    let view = replica.view();
    let Some(now) = &view.slots else { return SlotSet::default() };
    let both = before.mine().common(now.mine());
    both.iter().filter(|slot| before.epoch(*slot) == now.epoch(*slot)).collect()
}

/// Has another group answer, if that has the slot. Nothing if this node's group has it, as far as it knows.
pub(super) async fn elsewhere(
    replica: &ReplicaHandle,
    slot: Option<Slot>,
    (parts, body): (&Parts, &(dyn Fn() -> Bytes + Sync)),
    until: Instant,
) -> Option<Result<Response, Problem>> {
    let (groups, slot) = (replica.shared.groups.as_ref()?, slot?);
    let table = replica.view().slots.clone()?;
    if table.owns(slot) {
        return None;
    }
    let moving = |detail: String| {
        Some(Err(Problem::new(Code::SlotMoving, detail).with("slot", slot.number())))
    };
    if Forward::is_passed_on(&parts.headers) {
        let (number, me) = (slot.number(), groups.me());
        return moving(format!("group `{me}` does not currently own slot {number}; retry shortly"));
    }
    let Some(holder) = groups.holder(slot, &table) else {
        let number = slot.number();
        return moving(format!(
            "no group is known to own slot {number}; check GET /v1/slots and retry"
        ));
    };
    // Of this one: the primary knows more than this node.
    let group = groups.get(&holder).filter(|group| group.name != groups.me())?;
    let primary = groups.known(&holder).and_then(|known| known.primary);
    let node = primary.as_deref().or_else(|| group.forward.any())?;
    let passing = Box::pin(pass_to(replica, (&group.forward, node), (parts, body()), until));
    let answer = passing.await;
    if matches!(&answer, Err(problem) if problem.code() == Code::NoLeader) {
        groups.forget_primary(&holder);
    }
    Some(answer)
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Index};

    use super::*;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: Index(index) }
    }

    #[test]
    fn a_session_keeps_the_newest_of_each_group_and_nothing_else() {
        let (a, b, gone) = (Mark::of("a"), Mark::of("b"), Mark::of("gone"));
        let tokens = vec![a.put(at(1, 5)), b.put(at(1, 7)), a.put(at(2, 3)), gone.put(at(9, 9))];
        let joined = join([a, b].into_iter(), tokens);
        let mut parts: Vec<_> = joined.split(',').map(str::to_owned).collect();
        let mut wanted = [a.put(at(2, 3)), b.put(at(1, 7))].map(|it| position(it).to_string());
        parts.sort();
        wanted.sort();
        assert_eq!(parts, wanted);
    }

    #[test]
    fn a_version_of_before_there_were_groups_matches_nothing() {
        let (a, b) = (Mark::of("a"), Mark::of("b"));
        let mut versions = vec![at(1, 5), a.put(at(1, 6)), b.put(at(1, 7))];
        keep(None, &mut versions);
        assert_eq!(versions.len(), 3);
        keep(Some(a), &mut versions);
        assert_eq!(versions, [at(1, 6), b.put(at(1, 7))]);
    }
}
