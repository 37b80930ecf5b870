//! The replica's side of continuous backups: see the `archive` crate and
//! `docs/design/point-in-time-recovery.md`.
//!
//! The primary of each group produces the frames of a whole response, and the node that the archiver has
//! called merges them.
//!
//! - `format`: the contents of `Data` frames and cursors.
//! - `base`, `changes`: the responses of one group.
//! - `merge`: the response of the whole store.
//! - `restore`: replays an archive into new data directories.

pub(crate) mod base;
pub(crate) mod changes;
mod format;
pub(crate) mod merge;
pub(crate) mod restore;

use api::problem::Code;
use archive::{Frame, Start};
use bytes::Bytes;
use chassis::problem::Problem;
use futures_util::stream::BoxStream;
use replication::Hash;
use replication::command::{Record, Space};

const SERVICE: &str = "replica";

/// A response. An error aborts it.
pub(crate) type Frames = BoxStream<'static, Result<Frame, Problem>>;

/// Returns the key under which a restore stores the group's ancestors, as a JSON list.
fn ancestors_key() -> Bytes {
    Space::Slots.key(b"ancestors")
}

/// Returns the first frame of a group's response.
fn start(history: Hash, ancestors: Option<Record>) -> Frame {
    let ancestors = ancestors.and_then(|record| serde_json::from_slice(&record.value).ok());
    Frame::Start(Start::new(SERVICE, history.to_string(), ancestors.unwrap_or_default()))
}

fn no_history() -> Problem {
    Problem::new(Code::NoLeader, "the group has not committed its first entry; retry shortly")
}
