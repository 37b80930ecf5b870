//! The staged restore of a node that hosts further groups, each on some of the members.
//!
//! Each member imports its *share* of those groups with provisional voters. After the bootstrap, the
//! replicas of a group append the same last entries, which name the actual voters.

use bytes::Bytes;
use consensus::{Entry, EntryKind, GroupId, HardState, Index, Membership, Term};
use storage::Write;

/// Derives the start of a cluster from the staged snapshot and the initial members. It must be
/// deterministic. It returns `None` if the snapshot has an unknown format.
///
/// This item is internal to Quartet.
#[doc(hidden)]
pub type CompleteShares = fn(&[u8], &Membership) -> Option<ShareCompletion>;

/// The part of a restore that depends on the initial members.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Debug)]
pub struct ShareCompletion {
    pub(crate) snapshot: Bytes,
    term: Term,
    commands: Vec<Bytes>,
    /// The imported groups of all members.
    pub(crate) groups: Vec<ImportedGroup>,
}

/// A group that each of its members has imported.
#[derive(Debug)]
pub(crate) struct ImportedGroup {
    pub(crate) id: GroupId,
    pub(crate) last: Index,
    pub(crate) members: Membership,
}

impl ShareCompletion {
    /// `snapshot` is the state of the group that all nodes are members of. Each imported group gets
    /// `commands` in `term`, which must exceed the term of its imported entries.
    #[must_use]
    pub const fn new(snapshot: Bytes, term: Term, commands: Vec<Bytes>) -> Self {
        Self { snapshot, term, commands, groups: Vec::new() }
    }

    /// Adds a group with the index of its last imported entry, and its actual members.
    pub fn add_group(&mut self, id: GroupId, last: Index, members: Membership) {
        self.groups.push(ImportedGroup { id, last, members });
    }

    /// Returns the writes that complete a log which ends at `stored`. An interrupted start may have
    /// appended some of the entries.
    pub(crate) fn writes(&self, imported: &ImportedGroup, stored: Index) -> Vec<Write> {
        let group = imported.id;
        let term = self.term;
        let commands = self.commands.iter().map(|command| (EntryKind::Command, command.clone()));
        let mut index = imported.last;
        let mut writes = Vec::new();
        for (kind, payload) in commands.chain([(EntryKind::Membership, imported.members.encode())])
        {
            index = index.next();
            if index > stored {
                writes.push(Write::Append {
                    group,
                    entries: vec![Entry { term, index, kind, payload }],
                });
            }
        }
        let hard_state = HardState { term, commit: index, ..HardState::default() };
        writes.push(Write::HardState { group, hard_state });
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_completion_appends_only_missing_entries() {
        let commands = vec![Bytes::from_static(b"skip")];
        let completion =
            ShareCompletion { snapshot: Bytes::new(), term: Term(9), commands, groups: Vec::new() };
        let group =
            ImportedGroup { id: GroupId(2), last: Index(5), members: Membership::default() };
        for (stored, expected) in [(5, vec![6, 7]), (6, vec![7]), (7, vec![])] {
            let mut appended = Vec::new();
            for write in completion.writes(&group, Index(stored)) {
                if let Write::Append { entries, .. } = write {
                    appended.push(entries[0].index.0);
                }
            }
            assert_eq!(appended, expected);
        }
    }
}
