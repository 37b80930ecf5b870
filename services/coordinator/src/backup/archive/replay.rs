//! Rebuilds the store from a base and the entries after it.

use std::io::{self, Read};

use archive::{BaseItem, Change, Replay, ReplayError, Target};
use bytes::{Buf as _, BytesMut};
use consensus::{Entry, Index, Term};

use super::{ArchivedEntry, Cursor, PART, SERVICE};
use crate::backup::{BackupError, CHECKSUM_BYTES, MAGIC};
use crate::state_machine::apply_entry;
use crate::store::{DecodeError, Revision, Store, TimedCommand};

#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreReplayError {
    #[error(transparent)]
    Input(#[from] ReplayError),
    #[error("invalid --until-position {0:?}: a position of the coordinator is a revision")]
    Position(String),
    #[error("revision {0} does not exist: an earlier restore has skipped it")]
    SkippedRevision(Revision),
    #[error("the base backup has the unknown part {0:?}; run the release that wrote it")]
    Part(String),
    #[error("cannot read the base backup")]
    Base(#[from] BackupError),
    #[error("the archive has malformed data")]
    Malformed(#[from] postcard::Error),
    #[error("cannot replay log entry {index}")]
    Entry { index: u64, source: DecodeError },
}

/// The state at the target of a restore.
pub(crate) struct Replayed {
    pub(crate) store: Store,
    /// The time up to which `store` has every write.
    pub(crate) time_ms: u64,
}

/// Replays the frames in `input` up to `target`. A revision is reached directly after the write that
/// created it.
pub(crate) fn replay(input: impl Read, target: Target) -> Result<Replayed, StoreReplayError> {
    let until = target.position().map(parse_revision).transpose()?;
    let mut input = Replay::open(input, SERVICE, target)?;
    let store = read_base(&mut input)?;
    let base = input.checkpoint();
    let index = Cursor::decode(&base.cursor)?.index;
    let mut state = Replayer { store, index, time_ms: base.time_ms };
    if until.is_some_and(|until| state.store.revision() > until) {
        return Err(input.position_before_base().into());
    }
    while until.is_none_or(|until| state.store.revision() < until) {
        match input.next_change()? {
            Some(Change::Data(data)) => {
                if state.apply(&data, input.target(), until)? == Progress::Reached {
                    break;
                }
            }
            Some(Change::Checkpoint(checkpoint)) => {
                state.expect_next(Cursor::decode(&checkpoint.cursor)?.index.saturating_add(1))?;
                state.time_ms = state.time_ms.max(checkpoint.time_ms);
            }
            None if until.is_some() => return Err(input.position_after_end().into()),
            None => break,
        }
    }
    if let Some(until) = until.filter(|until| state.store.revision() != *until) {
        return Err(StoreReplayError::SkippedRevision(until));
    }
    let time_ms =
        if let Target::Time(until_ms) = input.target() { *until_ms } else { state.time_ms };
    Ok(Replayed { store: state.store, time_ms })
}

fn parse_revision(text: &str) -> Result<Revision, StoreReplayError> {
    text.parse().map(Revision).map_err(|_invalid| StoreReplayError::Position(text.to_owned()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Continue,
    Reached,
}

struct Replayer {
    store: Store,
    /// The last applied entry.
    index: u64,
    time_ms: u64,
}

impl Replayer {
    fn apply(
        &mut self,
        data: &[u8],
        target: &Target,
        until: Option<Revision>,
    ) -> Result<Progress, StoreReplayError> {
        for entry in postcard::from_bytes::<Vec<ArchivedEntry>>(data)? {
            let ArchivedEntry { index, term, time_ms, command } = entry;
            self.expect_next(index)?;
            if target.excludes_time(time_ms) {
                return Ok(Progress::Reached);
            }
            if let Some(command) = command {
                // The state machine panics at a command of a newer release.
                TimedCommand::decode(&command)
                    .map_err(|source| StoreReplayError::Entry { index, source })?;
                let entry = Entry::command(Term(term), Index(index), command);
                apply_entry(&mut self.store, &entry, |_, _| {});
            }
            self.index = index;
            self.time_ms = time_ms;
            if until.is_some_and(|until| self.store.revision() >= until) {
                return Ok(Progress::Reached);
            }
        }
        Ok(Progress::Continue)
    }

    fn expect_next(&self, index: u64) -> Result<(), ReplayError> {
        if index.checked_sub(1) == Some(self.index) {
            return Ok(());
        }
        Err(ReplayError::Gap(format!("log entry {} is followed by entry {index}", self.index)))
    }
}

/// Decodes the store while it arrives. The frames have checksums, so that of the backup is not needed.
fn read_base(input: &mut Replay<impl Read>) -> Result<Store, StoreReplayError> {
    match input.next_base()? {
        Some(BaseItem::Part(name)) if name == PART => {}
        Some(BaseItem::Part(name)) => return Err(StoreReplayError::Part(name)),
        _ => return Err(ReplayError::Order("a part of the base backup").into()),
    }
    let mut part = PartReader { input, unread: BytesMut::new(), failure: None };
    let store = decode_backup(&mut part);
    while part.next_chunk() {
        part.unread.clear();
    }
    match part.failure {
        Some(failure) => Err(failure),
        None => Ok(store?),
    }
}

fn decode_backup(mut file: impl Read) -> Result<Store, BackupError> {
    let mut magic = [0; MAGIC.len()];
    if file.read_exact(&mut magic).is_err() || magic != *MAGIC {
        return Err(BackupError::Foreign);
    }
    Ok(Store::decode_from(file).map_err(|_unreadable| BackupError::Checksum)??)
}

/// The data of the base's only part, without the backup's checksum, which the store would decode as
/// its optional last field. A failure appears as the end of the data.
struct PartReader<'a, R> {
    input: &'a mut Replay<R>,
    unread: BytesMut,
    failure: Option<StoreReplayError>,
}

impl<R: Read> PartReader<'_, R> {
    /// Returns false at the end of the part.
    fn next_chunk(&mut self) -> bool {
        if self.failure.is_some() {
            return false;
        }
        match self.input.next_base() {
            Ok(Some(BaseItem::Data(data))) => self.unread.extend_from_slice(&data),
            Ok(Some(BaseItem::Part(name))) => self.failure = Some(StoreReplayError::Part(name)),
            Ok(None) => return false,
            Err(error) => self.failure = Some(error.into()),
        }
        self.failure.is_none()
    }
}

impl<R: Read> Read for PartReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.len() <= CHECKSUM_BYTES && self.next_chunk() {}
        let len = buffer.len().min(self.unread.len().saturating_sub(CHECKSUM_BYTES));
        self.unread.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use archive::Frame;
    use bytes::Bytes;

    use super::*;
    use crate::backup::archive::start;
    use crate::backup::write_file;

    /// Returns the input of a restore that has only a base, in frames of `frame_bytes`.
    fn base_of(store: &Store, frame_bytes: usize) -> Vec<u8> {
        let mut file = Vec::new();
        write_file(store, &mut file).unwrap();
        let part = Frame::Part { name: PART.to_owned(), is_reusable: false };
        let mut frames = vec![Frame::Start(start(store)), part];
        frames.extend(file.chunks(frame_bytes).map(Bytes::copy_from_slice).map(Frame::Data));
        let checkpoint = Cursor::of_base(store, Index(1), 0).checkpoint();
        frames.extend([Frame::Checkpoint(checkpoint), Frame::End, Frame::End]);
        frames.iter().flat_map(archive::encode).collect()
    }

    /// About one checksum in 16 is also a valid list of cluster IDs.
    #[test]
    fn checksum_of_base_is_not_decoded_as_ancestors() {
        for cluster_id in 1..=200 {
            let mut original = Store::default();
            original.renew_ids(cluster_id);
            let mut restored = original.clone();
            restored.record_ancestor();
            for store in [original, restored] {
                for frame_bytes in [1, CHECKSUM_BYTES, 1000] {
                    let input = base_of(&store, frame_bytes);
                    let replayed = replay(input.as_slice(), Target::Latest).unwrap();
                    assert_eq!(replayed.store.ancestors(), store.ancestors());
                }
            }
        }
    }
}
