//! Overflow queue for inputs that did not fit into the apply task's inbox.

use std::collections::{BTreeMap, VecDeque};

use consensus::GroupId;

use crate::apply::ApplyInput;

/// A FIFO queue that merges the commits of each group, so that their number is bounded by the
/// number of groups.
#[derive(Default)]
pub(super) struct Backlog {
    inputs: VecDeque<ApplyInput>,
    /// The number of inputs popped so far, which is the sequence number of the first queued one.
    popped_count: usize,
    /// The sequence number of each group's mergeable commit.
    commits: BTreeMap<GroupId, usize>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    pub(super) fn push(&mut self, input: ApplyInput) {
        let number = self.popped_count + self.inputs.len();
        match input {
            ApplyInput::Commit { group, through, mut waiters } => {
                let at = self.commits.get(&group).map(|number| number - self.popped_count);
                if let Some(ApplyInput::Commit { through: queued, waiters: others, .. }) =
                    at.and_then(|at| self.inputs.get_mut(at))
                {
                    *queued = through;
                    others.append(&mut waiters);
                    return;
                }
                self.commits.insert(group, number);
                self.inputs.push_back(ApplyInput::Commit { group, through, waiters });
            }
            // Later commits may overtake a read, which then only sees newer state.
            ApplyInput::Callback { .. } => self.inputs.push_back(input),
            // A commit must not overtake a snapshot installation.
            other => {
                self.commits.remove(&other.group());
                self.inputs.push_back(other);
            }
        }
    }

    pub(super) fn pop(&mut self) -> Option<ApplyInput> {
        let input = self.inputs.pop_front()?;
        if self.commits.get(&input.group()) == Some(&self.popped_count) {
            self.commits.remove(&input.group());
        }
        self.popped_count += 1;
        Some(input)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::{Index, SnapshotMeta, Ticket};

    use super::*;
    use crate::apply::UnsavedSnapshot;
    use crate::state_machine::FetchedSnapshot;

    fn commit(group: u64, through: u64) -> ApplyInput {
        let group = GroupId(group);
        let through = Index(through);
        ApplyInput::Commit { group, through, waiters: Vec::new() }
    }

    fn callback(group: u64) -> ApplyInput {
        ApplyInput::Callback { group: GroupId(group), from: Index(1), callback: Box::new(|| ()) }
    }

    fn install(group: u64) -> ApplyInput {
        let snapshot = SnapshotMeta {
            index: Index(9),
            term: consensus::Term(1),
            membership: std::sync::Arc::default(),
        };
        let file = UnsavedSnapshot {
            ticket: Ticket(1),
            snapshot,
            body: FetchedSnapshot::Memory(Bytes::new()),
        };
        ApplyInput::Install { group: GroupId(group), file }
    }

    fn popped(backlog: &mut Backlog) -> Option<(u64, &'static str, u64)> {
        Some(match backlog.pop()? {
            ApplyInput::Commit { group, through, .. } => (group.0, "commit", through.0),
            ApplyInput::Callback { group, .. } => (group.0, "callback", 0),
            other => (other.group().0, "other", 0),
        })
    }

    fn all(backlog: &mut Backlog) -> Vec<(u64, &'static str, u64)> {
        std::iter::from_fn(|| popped(backlog)).collect()
    }

    #[test]
    fn commits_of_one_group_merge_across_other_inputs() {
        let mut backlog = Backlog::default();
        for through in 1..=100 {
            for group in 1..=3 {
                backlog.push(commit(group, through));
            }
        }
        backlog.push(callback(1));
        backlog.push(commit(1, 101));
        let expected =
            [(1, "commit", 101), (2, "commit", 100), (3, "commit", 100), (1, "callback", 0)];
        assert_eq!(all(&mut backlog), expected);
    }

    #[test]
    fn commit_does_not_overtake_snapshot() {
        let mut backlog = Backlog::default();
        for input in
            [commit(1, 5), install(1), commit(2, 1), commit(1, 10), commit(1, 11), commit(2, 2)]
        {
            backlog.push(input);
        }
        let expected = [(1, "commit", 5), (1, "other", 0), (2, "commit", 2), (1, "commit", 11)];
        assert_eq!(all(&mut backlog), expected);
    }

    #[test]
    fn commit_does_not_merge_into_popped_commit() {
        let mut backlog = Backlog::default();
        backlog.push(commit(1, 1));
        backlog.push(commit(2, 1));
        assert_eq!(popped(&mut backlog), Some((1, "commit", 1)));
        backlog.push(commit(1, 2));
        backlog.push(commit(2, 2));
        assert_eq!(all(&mut backlog), [(2, "commit", 2), (1, "commit", 2)]);
        assert!(backlog.is_empty());
    }
}
