//! Reads the input of `restore`, and checks the order of its frames, their history and the target time.
//!
//! The service checks what only it understands: that its entries are consecutive, that each checkpoint's
//! cursor matches the entries before it, and whether an entry is beyond the target.

use std::io::{ErrorKind, Read};

use bytes::Bytes;

use crate::{Checkpoint, DecodeError, Frame, Start, Target, VERSION, format_time};

/// The number of ancestors that a cluster remembers.
const MAX_ANCESTORS: usize = 64;

/// The reason why the input of a restore cannot be replayed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// A frame is unreadable.
    #[error(transparent)]
    Decode(DecodeError),
    /// The input ends without its last frame.
    #[error("the archive stream is incomplete: it ends without its last frame")]
    Truncated,
    /// The protocol version is unknown.
    #[error("the archive has version {0}, but this release supports only up to {VERSION}")]
    Version(u32),
    /// The archive is that of another service.
    #[error("the archive belongs to the service {found:?}, not to the {expected}")]
    Service {
        /// The service that restores.
        expected: String,
        /// The service that wrote the archive.
        found: String,
    },
    /// Changes do not belong to the base.
    #[error("the archive mixes clusters: the base has the history {base:?}, and changes {found:?}")]
    History {
        /// The history of the base.
        base: String,
        /// The history of the changes.
        found: String,
    },
    /// The frames are out of order.
    #[error("the archive stream is out of order: expected {0}")]
    Order(&'static str),
    /// Entries are missing. The service describes them.
    #[error("the archive has a gap: {0}")]
    Gap(String),
    /// The base already contains writes after the target.
    #[error("cannot restore to {target}: the base backup is newer, at {base}; use an older base")]
    BeforeBase {
        /// The requested target.
        target: Target,
        /// The time or position of the base.
        base: String,
    },
    /// The input ends before the target.
    #[error("cannot restore to {target}: the archive ends before it, at {end}")]
    AfterEnd {
        /// The requested target.
        target: Target,
        /// The time or position of the last checkpoint.
        end: String,
    },
}

/// An element of a base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaseItem {
    /// The start of the part with this name.
    Part(String),
    /// Data of the current part.
    Data(Bytes),
}

/// An element of the changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Log entries in the service's format.
    Data(Bytes),
    /// The end of a batch.
    Checkpoint(Checkpoint),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    BeforeParts,
    InPart,
    BetweenBatches,
    InBatch,
    Finished,
}

/// The reader of a restore's input. Call [`next_base`](Self::next_base) until it returns `None`, and then
/// [`next_change`](Self::next_change). It holds one frame in memory.
#[derive(Debug)]
pub struct Replay<R> {
    input: R,
    start: Start,
    target: Target,
    phase: Phase,
    checkpoint: Checkpoint,
}

impl<R: Read> Replay<R> {
    /// Reads the first frame, and checks that `service` wrote it.
    pub fn open(mut input: R, service: &str, target: Target) -> Result<Self, ReplayError> {
        let Frame::Start(start) = read_frame(&mut input)? else {
            return Err(ReplayError::Order("the start of a base backup"));
        };
        check_origin(&start, service)?;
        let checkpoint = Checkpoint::new(0, String::new(), Bytes::new());
        Ok(Self { input, start, target, phase: Phase::BeforeParts, checkpoint })
    }

    /// Returns the origin of the base.
    pub const fn start(&self) -> &Start {
        &self.start
    }

    /// Returns the target of the restore.
    pub const fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the [ancestors](Start::ancestors) of the restored cluster.
    pub fn ancestors(&self) -> Vec<String> {
        let mut ancestors = self.start.ancestors.clone();
        ancestors.push(self.start.history.clone());
        ancestors.split_off(ancestors.len().saturating_sub(MAX_ANCESTORS))
    }

    /// Returns the last checkpoint that was read. It is empty until the base has ended.
    pub const fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Returns the next element of the base, or `None` after its end. Fails if the base is newer than
    /// a target time.
    pub fn next_base(&mut self) -> Result<Option<BaseItem>, ReplayError> {
        if !matches!(self.phase, Phase::BeforeParts | Phase::InPart) {
            return Ok(None);
        }
        match read_frame(&mut self.input)? {
            Frame::Part { name, .. } => {
                self.phase = Phase::InPart;
                Ok(Some(BaseItem::Part(name)))
            }
            Frame::Data(data) if self.phase == Phase::InPart => Ok(Some(BaseItem::Data(data))),
            Frame::Checkpoint(checkpoint) if self.phase == Phase::InPart => {
                if self.target.excludes_time(checkpoint.time_ms) {
                    let base = format_time(checkpoint.time_ms);
                    return Err(ReplayError::BeforeBase { target: self.target.clone(), base });
                }
                self.end_response(checkpoint)?;
                Ok(None)
            }
            _ => Err(ReplayError::Order("a part of the base backup")),
        }
    }

    /// Returns the next element of the changes. Returns `None` after a checkpoint that has reached a
    /// target time, and at the end of the input. Fails if the input ends before a target time, unless
    /// only lagging groups do.
    ///
    /// The service may stop earlier. If it has not reached a target position at the end, it fails with
    /// [`position_after_end`](Self::position_after_end).
    pub fn next_change(&mut self) -> Result<Option<Change>, ReplayError> {
        while self.phase != Phase::Finished {
            match (self.phase, read_frame(&mut self.input)?) {
                (Phase::BetweenBatches, Frame::Start(start)) => self.start_batch(start)?,
                (Phase::BetweenBatches, Frame::End) => self.finish()?,
                (Phase::InBatch, Frame::Operation(_)) => {}
                (Phase::InBatch, Frame::Data(data)) => return Ok(Some(Change::Data(data))),
                (Phase::InBatch, Frame::Checkpoint(checkpoint)) => {
                    self.end_response(checkpoint.clone())?;
                    if matches!(self.target, Target::Time(until) if checkpoint.time_ms >= until) {
                        self.phase = Phase::Finished;
                    }
                    return Ok(Some(Change::Checkpoint(checkpoint)));
                }
                (_, Frame::NeedsBase(reason)) => {
                    return Err(ReplayError::Gap(reason.escape_debug().to_string()));
                }
                _ => return Err(ReplayError::Order("a batch of changes")),
            }
        }
        Ok(None)
    }

    /// Returns the error for a target position that precedes the base.
    pub fn position_before_base(&self) -> ReplayError {
        let base = format!("position {}", self.checkpoint.position.escape_debug());
        ReplayError::BeforeBase { target: self.target.clone(), base }
    }

    /// Returns the error for a target position that the input has not reached.
    pub fn position_after_end(&self) -> ReplayError {
        let end = format!("position {}", self.checkpoint.position.escape_debug());
        ReplayError::AfterEnd { target: self.target.clone(), end }
    }

    fn start_batch(&mut self, start: Start) -> Result<(), ReplayError> {
        check_origin(&start, &self.start.service)?;
        if start.history != self.start.history {
            let base = self.start.history.clone();
            return Err(ReplayError::History { base, found: start.history });
        }
        self.phase = Phase::InBatch;
        Ok(())
    }

    fn end_response(&mut self, checkpoint: Checkpoint) -> Result<(), ReplayError> {
        if read_frame(&mut self.input)? != Frame::End {
            return Err(ReplayError::Order("the end of a response after its checkpoint"));
        }
        // Clocks differ between nodes, and the promise of an earlier checkpoint stays valid.
        let time_ms = checkpoint.time_ms.max(self.checkpoint.time_ms);
        self.checkpoint = Checkpoint { time_ms, ..checkpoint };
        self.phase = Phase::BetweenBatches;
        Ok(())
    }

    fn finish(&mut self) -> Result<(), ReplayError> {
        if matches!(self.target, Target::Time(until_ms) if until_ms > self.checkpoint.newest_ms()) {
            let end = format_time(self.checkpoint.newest_ms());
            return Err(ReplayError::AfterEnd { target: self.target.clone(), end });
        }
        self.phase = Phase::Finished;
        Ok(())
    }
}

fn read_frame(input: &mut impl Read) -> Result<Frame, ReplayError> {
    crate::read(input).map_err(|error| match error {
        DecodeError::Io(error) if error.kind() == ErrorKind::UnexpectedEof => {
            ReplayError::Truncated
        }
        error => ReplayError::Decode(error),
    })
}

fn check_origin(start: &Start, service: &str) -> Result<(), ReplayError> {
    if start.version > VERSION {
        return Err(ReplayError::Version(start.version));
    }
    if start.service != service {
        let found = start.service.clone();
        return Err(ReplayError::Service { expected: service.to_owned(), found });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(history: &str, body: Vec<Frame>, time_ms: u64) -> Vec<Frame> {
        let start = Start {
            version: VERSION,
            service: "replica".to_owned(),
            history: history.to_owned(),
            ancestors: Vec::new(),
        };
        let checkpoint = Checkpoint::new(time_ms, String::new(), Bytes::new());
        [vec![Frame::Start(start)], body, vec![Frame::Checkpoint(checkpoint), Frame::End]].concat()
    }

    /// A base at the time 10, and batches that end at 20 and 30.
    fn archive(last_history: &str) -> Vec<Frame> {
        let part = Frame::Part { name: "state".to_owned(), is_reusable: false };
        let base = response("a", vec![part, Frame::Data("base".into())], 10);
        let first = response("a", vec![Frame::Data("first".into())], 20);
        let second = response(last_history, vec![Frame::Data("second".into())], 30);
        [base, first, second, vec![Frame::End]].concat()
    }

    fn changes(frames: &[Frame], target: Target) -> Result<Vec<Bytes>, ReplayError> {
        let input: Vec<u8> = frames.iter().flat_map(crate::encode).collect();
        let mut replay = Replay::open(&input[..], "replica", target)?;
        while replay.next_base()?.is_some() {}
        let mut changes = Vec::new();
        while let Some(change) = replay.next_change()? {
            if let Change::Data(data) = change {
                changes.push(data);
            }
        }
        Ok(changes)
    }

    #[test]
    fn replay_stops_at_first_checkpoint_that_reaches_target() {
        let frames = archive("a");
        assert_eq!(changes(&frames, Target::Time(20)).unwrap(), ["first"]);
        assert_eq!(changes(&frames, Target::Time(21)).unwrap(), ["first", "second"]);
        assert_eq!(changes(&frames, Target::Latest).unwrap(), ["first", "second"]);
    }

    #[test]
    fn target_outside_archive_is_rejected() {
        let frames = archive("a");
        assert!(matches!(changes(&frames, Target::Time(9)), Err(ReplayError::BeforeBase { .. })));
        assert!(matches!(changes(&frames, Target::Time(31)), Err(ReplayError::AfterEnd { .. })));
    }

    #[test]
    fn changes_of_another_history_are_rejected() {
        assert!(matches!(changes(&archive("b"), Target::Latest), Err(ReplayError::History { .. })));
    }

    #[test]
    fn every_prefix_of_input_is_rejected() {
        let frames = archive("a");
        for len in 0..frames.len() {
            let outcome = changes(&frames[..len], Target::Latest);
            assert!(matches!(outcome, Err(ReplayError::Truncated)), "{len} frames");
        }
    }
}
