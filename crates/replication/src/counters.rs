//! What a role hands to the next: numbers that must not be given out twice.

use std::collections::VecDeque;

use crate::mutants::{self, Mutant};
use crate::{Index, IoToken};

/// What one role hands to the next, so that late reports and tokens of the former mean nothing to it.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) tokens: Tokens,
    pub(crate) sessions: u64,
}

/// Tokens on their way to the disk, and how far the log is once each is there.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    last: IoToken,
    pending: VecDeque<(IoToken, Index)>,
}

impl Tokens {
    pub(crate) fn next(&mut self, head: Index) -> IoToken {
        self.last = IoToken(self.last.0 + 1);
        self.pending.push_back((self.last, head));
        self.last
    }

    /// Where the durable log ends, if `token` is news.
    pub(crate) fn durable(&mut self, token: IoToken) -> Option<Index> {
        let mut durable = None;
        while let Some(&(pending, head)) = self.pending.front()
            && pending <= token
        {
            self.pending.pop_front();
            durable = Some(head);
        }
        durable
    }

    /// Writes on their way reach no further than `last`, because the log is cut there after them.
    pub(crate) fn clamp(&mut self, last: Index) {
        if mutants::is(Mutant::OldWritesCount) {
            return;
        }
        for (_, head) in &mut self.pending {
            *head = last.min(*head);
        }
    }

    /// The same numbering with nothing on its way.
    pub(crate) const fn emptied(&self) -> Self {
        Self { last: self.last, pending: VecDeque::new() }
    }

    /// Forgets writes that reached beyond `last` and were refused.
    pub(crate) fn take_back(&mut self, last: Index) {
        self.pending.retain(|(_, head)| *head <= last);
    }
}
