//! Sharding: the assignment of hash slots to replication groups.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Reads the slot table.
pub const SLOTS: &str = "/v1/slots";
/// Moves slots to another group.
pub const MOVE_SLOTS: &str = "/v1/slots/move";

/// Assignment of hash slots to replication groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlotTable {
    /// Total number of slots; always 1,024.
    pub slots: u16,
    /// All configured groups.
    pub groups: Vec<SlotGroup>,
    /// Slot ranges and their owners, in slot order. Slots that currently have no owner are omitted.
    pub ranges: Vec<SlotRange>,
    /// Slot moves that are running or queued.
    pub moves: Vec<SlotMove>,
    /// With `?key=`, the slot of that key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u16>,
    /// With `?key=`, the group that owns that key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// A replication group and its share of the slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlotGroup {
    /// Name of the group.
    pub name: String,
    /// Number of slots that the group owns.
    pub count: u32,
    /// Name of the group's primary; null if the serving node does not know it.
    pub primary: Option<String>,
    /// Number of slots that the group does not own but whose records it has yet to delete.
    #[serde(default)]
    pub clearing: u32,
    /// Error that is blocking the group's slot moves, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A range of consecutive slots with the same owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlotRange {
    /// First slot of the range.
    pub first: u16,
    /// Last slot of the range, inclusive.
    pub last: u16,
    /// Name of the group that owns the range.
    pub group: String,
    /// Ownership epoch, incremented each time that the slots are assigned. It is 0 in an unsharded
    /// store.
    pub epoch: u64,
}

/// A move of slots between two groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlotMove {
    /// Name of the source group.
    pub from: String,
    /// Name of the destination group.
    pub to: String,
    /// The slots, as numbers and ranges such as `0-511,700`.
    pub slots: String,
    /// Number of slots.
    pub count: u32,
    /// Number of records copied so far; omitted until the move starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<u64>,
}

/// Request to change the slot assignment. Set `slots` and `to`, or exactly one of `rebalance`,
/// `cancel` and `adopt`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MoveSlots {
    /// Slots to move, as numbers and ranges from 0 to 1023, such as `0-511,700`. Slots that the
    /// destination already owns are skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<String>,
    /// Name of the destination group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Distribute the slots evenly over all groups, moving as few as possible.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rebalance: bool,
    /// Cancel all running and queued moves. Slots that have already been transferred stay with
    /// their new owner.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cancel: bool,
    /// Assign all ownerless slots, without keys, to the first group. Use it after a group has
    /// permanently lost its data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub adopt: bool,
}

/// The slot moves that a request started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MovingSlots {
    /// The new moves; empty if no slot has to move.
    pub moves: Vec<SlotMove>,
    /// With `adopt`, the slots that were assigned to the first group; omitted if there were none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub adopted: String,
}
