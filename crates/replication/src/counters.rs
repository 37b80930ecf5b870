//! I/O tokens and connection numbers. They survive role changes, so that no number is issued twice.

use std::collections::VecDeque;

use crate::mutants::{self, Mutant};
use crate::{Index, IoToken};

/// The counters that one role passes to the next, which can then ignore late reports and tokens.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) tokens: Tokens,
    pub(crate) sessions: u64,
}

/// The log writes in progress, and the last token that was issued.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    last: IoToken,
    pending: VecDeque<PendingWrite>,
}

#[derive(Debug)]
struct PendingWrite {
    token: IoToken,
    /// The last index that the write makes durable.
    head: Index,
}

impl Tokens {
    pub(crate) fn next(&mut self, head: Index) -> IoToken {
        self.last = IoToken(self.last.0 + 1);
        self.pending.push_back(PendingWrite { token: self.last, head });
        self.last
    }

    /// Completes the writes up to `token`. Returns the new durable index, or `None` if none was
    /// pending.
    pub(crate) fn durable(&mut self, token: IoToken) -> Option<Index> {
        let mut durable = None;
        while let Some(write) = self.pending.pop_front_if(|write| write.token <= token) {
            durable = Some(write.head);
        }
        durable
    }

    /// Caps the writes in progress at `last`, because a later truncation removes the rest.
    pub(crate) fn clamp(&mut self, last: Index) {
        if mutants::is(Mutant::OldWritesCount) {
            return;
        }
        for write in &mut self.pending {
            write.head = write.head.min(last);
        }
    }

    /// Returns a tracker that continues the numbering, without pending writes.
    pub(crate) const fn emptied(&self) -> Self {
        Self { last: self.last, pending: VecDeque::new() }
    }

    /// Drops the writes past `last`, which the log rejected.
    pub(crate) fn roll_back(&mut self, last: Index) {
        self.pending.retain(|write| write.head <= last);
    }
}
