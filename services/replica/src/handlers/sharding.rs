//! Request routing by hash slot, and the group tags on versions. In an unsharded store these
//! functions change nothing.

use api::problem::Code;
use api::replica::{Position as WirePosition, SNAPSHOT};
use axum::response::Response;
use bytes::Bytes;
use chassis::problem::Problem;
use replication::Position;
use replication::slots::{GroupTag, Slot, SlotSet, Table, is_foreign};

use super::Result;
use super::forward::{send_to_group, to_response};
use super::input::{self, Call, encode};
use crate::encoding::from_wire;
use crate::forward::Forwarder;
use crate::groups::Group;
use crate::replica::ReplicaHandle;
use crate::write::{Condition, Write};

/// Returns the slot of a key in a sharded store.
pub(super) fn slot(replica: &ReplicaHandle, key: &[u8]) -> Option<Slot> {
    replica.shared.groups.as_ref().map(|_| Slot::of(key))
}

/// Sets the single slot of a write, and converts its conditions to stored versions.
pub(super) fn prepare(replica: &ReplicaHandle, mut write: Write) -> Result<Write> {
    let Some(tag) = replica.tag() else { return Ok(write) };
    write.slot = common_slot(&write)?;
    for (_, condition) in &mut write.compares {
        if let Condition::AnyOf(versions) | Condition::NoneOf(versions) = condition {
            to_stored_versions(Some(tag), versions);
        }
    }
    Ok(write)
}

fn common_slot(write: &Write) -> Result<Option<Slot>> {
    let keys = write.action.keys().chain(write.compares.iter().map(|(key, _)| key));
    // Skip the key space byte.
    let mut keys = keys.map(|key| key.get(1..).unwrap_or_default());
    let Some(first) = keys.next() else { return Ok(None) };
    let slot = Slot::of(first);
    match keys.find(|key| Slot::of(key) != slot) {
        Some(other) => Err(cross_slot(first, other)),
        None => Ok(Some(slot)),
    }
}

fn cross_slot(first: &[u8], other: &[u8]) -> Problem {
    let first_slot = Slot::of(first).number();
    let other_slot = Slot::of(other).number();
    let first_key = String::from_utf8_lossy(first);
    let other_key = String::from_utf8_lossy(other);
    let detail = format!(
        "all keys of a batch must be in one hash slot, but `{first_key}` is in slot {first_slot} \
         and `{other_key}` is in slot {other_slot}; give related keys the same hash tag, such as \
         `{{user7}}/name` and `{{user7}}/mail`"
    );
    let slots = serde_json::json!({ encode(first): first_slot, encode(other): other_slot });
    Problem::new(Code::CrossSlot, detail).with("slots", slots)
}

/// Converts clients' versions to stored ones. An untagged version predates sharding and could
/// belong to any group, so it matches nothing.
pub(super) fn to_stored_versions(tag: Option<GroupTag>, versions: &mut Vec<Position>) {
    let Some(tag) = tag else { return };
    versions.retain(|version| is_foreign(*version));
    for version in versions {
        *version = tag.take(*version);
    }
}

/// Converts a position in this group's history, with or without the group's tag.
pub(super) fn local_position(replica: &ReplicaHandle, at: WirePosition) -> Result<Position> {
    let Some(tag) = replica.tag() else { return Ok(from_wire(at)) };
    let local = tag.take(from_wire(at));
    if is_foreign(local) {
        let detail = format!(
            "position {at} belongs to another replication group; select that group with ?group="
        );
        return Err(input::invalid(&detail));
    }
    Ok(local)
}

/// Returns the path of this group's snapshot, valid on any node.
pub(super) fn snapshot(replica: &ReplicaHandle) -> String {
    match &replica.shared.groups {
        Some(groups) => format!("{SNAPSHOT}?group={}", encode(groups.me().as_bytes())),
        None => SNAPSHOT.to_owned(),
    }
}

/// Returns the slots that this group has owned continuously since its table was `before`.
pub(super) fn covered(replica: &ReplicaHandle, before: &Table) -> SlotSet {
    let view = replica.view();
    let Some(now) = &view.slots else { return SlotSet::default() };
    let owned_both_times = before.mine().intersection(now.mine());
    // A slot that has left and returned in between has a new epoch.
    owned_both_times.iter().filter(|slot| before.epoch(*slot) == now.epoch(*slot)).collect()
}

/// Forwards the request to the group that owns `slot`. Returns `None` if that is this group.
pub(super) async fn forward_to_owner(
    call: Call<'_>,
    slot: Option<Slot>,
    body: &(dyn Fn() -> Bytes + Sync),
) -> Option<Result<Response>> {
    match other_owner(call, slot?).transpose()? {
        Ok(group) => {
            chassis::rate_limit::charge_at_peer(&call.parts.extensions);
            Some(Box::pin(send_to_group(call, group, body())).await.map(to_response))
        }
        Err(problem) => Some(Err(problem)),
    }
}

/// Returns the group that owns `slot`, or `None` if that is this group.
pub(super) fn other_owner(call: Call<'_>, slot: Slot) -> Result<Option<&Group>> {
    let Call { replica, parts, .. } = call;
    let view = replica.view();
    let Some(groups) = &replica.shared.groups else { return Ok(None) };
    let Some(table) = &view.slots else { return Ok(None) };
    if table.owns(slot) {
        return Ok(None);
    }
    let number = slot.number();
    let moving = |detail: String| Err(Problem::new(Code::SlotMoving, detail).with("slot", number));
    if Forwarder::is_forwarded(&parts.headers) {
        let me = groups.me();
        return moving(format!("group `{me}` does not currently own slot {number}; retry shortly"));
    }
    let Some(holder) = groups.holder(slot, table) else {
        return moving(format!(
            "no group is known to own slot {number}; check GET /v1/slots and retry"
        ));
    };
    // If the owner is this group, this node's table is only stale.
    Ok(groups.get(&holder).filter(|group| group.name != groups.me()))
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Index};

    use super::*;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: Index(index) }
    }

    #[test]
    fn untagged_version_matches_nothing() {
        let a = GroupTag::of("a");
        let b = GroupTag::of("b");
        let mut versions = vec![at(1, 5), a.put(at(1, 6)), b.put(at(1, 7))];
        to_stored_versions(None, &mut versions);
        assert_eq!(versions.len(), 3);
        to_stored_versions(Some(a), &mut versions);
        assert_eq!(versions, [at(1, 6), b.put(at(1, 7))]);
    }
}
