//! Recovery and reads for the in-memory Raft logs of simulated hosts.

use std::collections::VecDeque;
use std::sync::Arc;

use consensus::{Entry, EntryKind, Index, Membership, NodeId, TermRun};

/// Returns a membership with these voters and no host data.
pub fn membership_of(voters: impl IntoIterator<Item = NodeId>) -> Membership {
    Membership::of(voters.into_iter().map(|node| (node, Default::default())))
}

/// Returns the run-length encoded terms of consecutive entries.
pub fn term_runs<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> VecDeque<TermRun> {
    let mut runs: VecDeque<TermRun> = VecDeque::new();
    for entry in entries {
        if runs.back().is_none_or(|run| run.term != entry.term) {
            runs.push_back(TermRun { first: entry.index, term: entry.term });
        }
    }
    runs
}

/// Decodes the membership entries among `entries`, with their indexes.
///
/// # Panics
///
/// If a membership entry is malformed.
pub fn memberships<'a>(
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Vec<(Index, Arc<Membership>)> {
    let decode = |entry: &Entry| {
        let membership = Membership::decode(&entry.payload).expect("the membership entry is valid");
        (entry.index, Arc::new(membership))
    };
    entries.into_iter().filter(|entry| entry.kind == EntryKind::Membership).map(decode).collect()
}

/// Serves an [`Effect::Load`](consensus::Effect::Load) from the entries that `get` returns. Stops at
/// the first gap or at `max_bytes`, which the first entry may exceed.
pub fn read<'a>(
    from: Index,
    through: Index,
    max_bytes: usize,
    get: impl Fn(Index) -> Option<&'a Entry>,
) -> Vec<Entry> {
    let mut bytes = 0;
    let mut entries = Vec::new();
    for entry in (from.0..=through.0).map(Index).map_while(get) {
        bytes += entry.cost();
        if bytes > max_bytes && !entries.is_empty() {
            break;
        }
        entries.push(entry.clone());
    }
    entries
}
