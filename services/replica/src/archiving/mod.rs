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
pub(crate) mod import;
pub(crate) mod merge;
pub(crate) mod restore;

use api::problem::Code;
use archive::{Frame, Start};
use chassis::problem::Problem;
use futures_util::stream::BoxStream;
use replication::Hash;
use replication::command::Record;

use crate::store::ancestors;

const SERVICE: &str = "replica";

/// A response. An error aborts it.
pub(crate) type Frames = BoxStream<'static, Result<Frame, Problem>>;

/// Returns the first frame of a group's response.
fn start(history: Hash, ancestors: Option<Record>) -> Frame {
    Frame::Start(Start::new(SERVICE, history.to_string(), ancestors::decode(ancestors)))
}

fn no_history() -> Problem {
    Problem::new(Code::NoLeader, "the group has not committed its first entry; retry shortly")
}
