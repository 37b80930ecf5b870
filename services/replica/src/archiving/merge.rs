//! Merges the responses of the groups of a sharded store. Its history is that of the first group.

use api::problem::Code;
use archive::lag::Lag;
use archive::{ChangesRequest, Checkpoint, Frame, Start};
use chassis::problem::Problem;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use replication::slots::{SlotSet, Table, check_coverage};

use super::format::{Content, Cursor, GroupData};
use super::{Frames, SERVICE};

/// Merges bases. Fails with `slot-moving` unless each slot has exactly one owner in their snapshots.
pub(crate) async fn bases(mut groups: Vec<Frames>) -> Result<Frames, Problem> {
    let mut first = Vec::new();
    let mut owners = Vec::new();
    for frames in &mut groups {
        let start = next(frames).await?;
        let part = next(frames).await?;
        let header = next(frames).await?;
        owners.push(owned_slots(&header).ok_or_else(malformed)?);
        if first.is_empty() {
            first.extend([start, part]);
        }
        first.push(header);
    }
    let owners: Vec<_> = owners.iter().map(|(group, slots)| (group.as_str(), *slots)).collect();
    check_coverage(&owners).map_err(|error| {
        Problem::new(Code::SlotMoving, format!("{error}; retry, and see GET /v1/slots"))
    })?;
    // The times of the bases are upper bounds of their writes.
    Ok(interleave(first, groups, u64::max))
}

fn owned_slots(header: &Frame) -> Option<(String, SlotSet)> {
    let Frame::Data(data) = header else { return None };
    let GroupData { group, content, .. } = postcard::from_bytes(data).ok()?;
    let Content::Header { table, .. } = content else { return None };
    Some((group, *Table::decode(&table?).ok()?.mine()))
}

/// Merges batches of changes after `cursor`. If one group needs a new base, the store does.
pub(crate) async fn changes(groups: Vec<Frames>, cursor: &[u8]) -> Result<Frames, Problem> {
    let archived_groups = Cursor::decode(cursor).unwrap_or_default().groups.len();
    let mut reason = (archived_groups > groups.len()).then(|| "a group was removed".to_owned());
    let mut start = None;
    let mut remaining = Vec::new();
    for mut frames in groups {
        let group_start = next(&mut frames).await?;
        start.get_or_insert(group_start);
        let second = next(&mut frames).await?;
        match second {
            Frame::NeedsBase(own) => reason = Some(own),
            frame => remaining.push(stream::iter([Ok(frame)]).chain(frames).boxed()),
        }
    }
    let start = start.ok_or_else(malformed)?;
    if let Some(reason) = reason {
        return Ok(needs_base(start, reason));
    }
    // The promise of the checkpoint must hold for every group.
    Ok(interleave(vec![start], remaining, u64::min))
}

/// Merges the batches of the groups that are available. The others keep their cursors, and lag. Returns
/// `None` if no group can continue the archive, or if the store has other groups than the archive.
pub(crate) async fn available_changes(
    groups: Vec<Frames>,
    group_count: usize,
    request: &ChangesRequest,
) -> Option<Frames> {
    let archived = Cursor::decode(&request.cursor).ok()?;
    if archived.groups.len() != group_count {
        return None;
    }
    let mut available = Vec::new();
    for mut frames in groups {
        let Ok(Frame::Start(_)) = next(&mut frames).await else { continue };
        match next(&mut frames).await {
            // A base needs every group, so this one lags until the others are back.
            Ok(Frame::NeedsBase(_)) | Err(_) => {}
            Ok(frame) => available.push(stream::iter([Ok(frame)]).chain(frames).boxed()),
        }
    }
    if available.is_empty() {
        return None;
    }
    // The first group may be unavailable. Each of the others has found its own history in the cursor.
    let start = Frame::Start(Start::new(SERVICE, request.history.clone(), Vec::new()));
    let frames = interleave(vec![start], available, u64::min).map(move |frame| match frame {
        Ok(Frame::Checkpoint(checkpoint)) => {
            with_lag(&checkpoint, &archived).map(Frame::Checkpoint)
        }
        other => other,
    });
    Some(frames.boxed())
}

/// Adds the groups of `archived` that a checkpoint lacks.
fn with_lag(checkpoint: &Checkpoint, archived: &Cursor) -> Result<Checkpoint, Problem> {
    let mut cursor = Cursor::decode(&checkpoint.cursor).map_err(|_invalid| malformed())?;
    let mut time_ms = checkpoint.time_ms;
    let mut lagging = Vec::new();
    for old in &archived.groups {
        if cursor.groups.iter().all(|new| new.group != old.group) {
            time_ms = time_ms.min(old.time_ms());
            lagging.push(old.lagging());
            cursor.groups.push(old.clone());
        }
    }
    let mut merged = Checkpoint::new(time_ms, String::new(), cursor.encode());
    merged.lag = Lag::new(checkpoint.time_ms, lagging);
    Ok(merged)
}

/// Returns the batch of changes in `frames`, unless the store's history is not that of the archive.
pub(crate) async fn expect_history(mut frames: Frames, history: &str) -> Result<Frames, Problem> {
    let Frame::Start(start) = next(&mut frames).await? else { return Err(malformed()) };
    if start.history != history {
        let reason = format!("the store now has the history {}", start.history);
        return Ok(needs_base(Frame::Start(start), reason));
    }
    Ok(stream::iter([Ok(Frame::Start(start))]).chain(frames).boxed())
}

fn needs_base(start: Frame, reason: String) -> Frames {
    stream::iter([start, Frame::NeedsBase(reason), Frame::End]).map(Ok).boxed()
}

/// Returns `first`, the data and operations of `groups` as they arrive, and their common checkpoint.
fn interleave(first: Vec<Frame>, groups: Vec<Frames>, merge_times: fn(u64, u64) -> u64) -> Frames {
    let merger = Merger {
        unfinished: groups.len(),
        frames: stream::select_all(groups),
        merge_times,
        time_ms: None,
        cursor: Cursor::default(),
    };
    let merged = stream::try_unfold(Some(merger), |merger| async move {
        let Some(mut merger) = merger else { return Ok(None) };
        let frame = merger.next().await?;
        let is_last = matches!(frame, Frame::Checkpoint(_));
        Ok(Some((frame, (!is_last).then_some(merger))))
    });
    stream::iter(first).map(Ok).chain(merged).chain(stream::iter([Ok(Frame::End)])).boxed()
}

struct Merger {
    frames: stream::SelectAll<Frames>,
    /// The number of groups whose `End` has not arrived.
    unfinished: usize,
    merge_times: fn(u64, u64) -> u64,
    time_ms: Option<u64>,
    cursor: Cursor,
}

impl Merger {
    async fn next(&mut self) -> Result<Frame, Problem> {
        while self.unfinished > 0 {
            match self.frames.try_next().await?.ok_or_else(malformed)? {
                frame @ (Frame::Data(_) | Frame::Operation(_)) => return Ok(frame),
                Frame::Checkpoint(Checkpoint { time_ms, cursor, .. }) => {
                    let cursor = Cursor::decode(&cursor).map_err(|_invalid| malformed())?;
                    self.cursor.groups.extend(cursor.groups);
                    let earlier = self.time_ms.unwrap_or(time_ms);
                    self.time_ms = Some((self.merge_times)(earlier, time_ms));
                }
                Frame::End => self.unfinished -= 1,
                _ => return Err(malformed()),
            }
        }
        let time_ms = self.time_ms.ok_or_else(malformed)?;
        let cursor = self.cursor.encode();
        Ok(Frame::Checkpoint(Checkpoint::new(time_ms, String::new(), cursor)))
    }
}

async fn next(frames: &mut Frames) -> Result<Frame, Problem> {
    frames.try_next().await?.ok_or_else(malformed)
}

/// Returns the error for a response of another node that is incomplete or out of order.
pub(crate) fn malformed() -> Problem {
    Problem::new(Code::NoLeader, "the primary of a group has sent an incomplete response; retry")
}
