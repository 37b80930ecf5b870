//! Identifies the writes that a failover discards.
//!
//! When a former primary rejoins, it drops the entries that the new history lacks. No quorum
//! acknowledged them, but clients may have received `async` or `semi` acknowledgements. The caller
//! therefore saves them for an operator first: everything after `last` before an
//! [`crate::Effect::Truncate`], and the entries selected by [`is_discarded`] before it installs a
//! snapshot.

use crate::command::{Change, Command, Space, UnknownCommand};
use crate::mutants::{self, Mutant};
use crate::{Entry, Epochs, Index, Position};

/// Returns the user changes in a discarded entry, in order and including deletes. Keys keep their
/// namespace prefix.
///
/// Internal changes (expiry, digests, idempotency keys) are omitted.
pub fn changes(entry: &Entry) -> Result<Vec<Change>, UnknownCommand> {
    let Command::Write { changes } = Command::decode(entry.position, &entry.command)? else {
        return Ok(Vec::new());
    };
    let by_user = |change: &Change| {
        let (Change::Put { key, .. } | Change::Delete { key }) = change;
        key.first() == Some(&(Space::User as u8))
    };
    Ok(changes.into_iter().filter(by_user).collect())
}

/// Returns true if installing a snapshot at `at`, whose history has these `epochs`, discards the
/// local entry at `position`.
///
/// Epoch and index identify an entry, so the result is exact up to `at`. Later entries count as
/// discarded, although the primary may send them again: a false report is better than a silent
/// loss.
#[must_use]
pub fn is_discarded(position: Position, epochs: &Epochs, at: Index) -> bool {
    if mutants::is(Mutant::OnlyTheTailIsKept) {
        return at < position.index;
    }
    at < position.index || epochs.at(position.index).is_some_and(|epoch| epoch != position.epoch)
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::given_up;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Epoch, Head};

    #[test]
    fn changes_include_deletes_and_omit_internal_records() {
        let put = |space: Space| Change::Put {
            key: space.key(b"a"),
            value: Bytes::from_static(b"1"),
            content_type: None,
            expires_at_ms: None,
        };
        let delete = Change::Delete { key: Space::User.key(b"b") };
        let all = vec![put(Space::User), delete.clone(), put(Space::Request)];
        let entry = Head::genesis("g").extend(Epoch(1), Command::Write { changes: all }.encode());
        assert_eq!(changes(&entry).unwrap(), [put(Space::User), delete]);
        let begin = Head::genesis("g").extend(Epoch(1), Command::Begin.encode());
        assert_eq!(changes(&begin).unwrap(), []);
    }

    #[test]
    fn snapshot_epochs_identify_discarded_entries() {
        let at = |epoch, index| Position { epoch: Epoch(epoch), index: Index(index) };
        let mut epochs = Epochs::default();
        for position in [at(1, 1), at(3, 4)] {
            epochs.push(position);
        }
        let is_discarded = |position| is_discarded(position, &epochs, Index(6));
        assert!(!is_discarded(at(1, 3)) && !is_discarded(at(3, 5)));
        assert!(is_discarded(at(1, 4)) && is_discarded(at(2, 6)) && is_discarded(at(1, 7)));
    }
}
