//! The replies that are not complete, and those that wait behind them, in the order of their requests.

use std::collections::VecDeque;
use std::future::{pending, ready};

use futures_util::future::BoxFuture;

use super::reply::{Content, Reply};

#[derive(Default)]
pub(super) struct ReplyQueue {
    entries: VecDeque<Entry>,
    /// The sum of the entries' `bytes`.
    bytes: usize,
    blocking_entries: usize,
}

struct Entry {
    reply: BoxFuture<'static, Reply>,
    /// The size of a reply that is already encoded.
    bytes: usize,
    is_blocking: bool,
}

impl ReplyQueue {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the size of the encoded replies that wait.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn is_blocked(&self) -> bool {
        self.blocking_entries > 0
    }

    pub(super) fn push_back(&mut self, content: Content) {
        let entry = self.count(content);
        self.entries.push_back(entry);
    }

    pub(super) fn push_front(&mut self, content: Content) {
        let entry = self.count(content);
        self.entries.push_front(entry);
    }

    /// Creates an entry, and adds it to the totals.
    fn count(&mut self, content: Content) -> Entry {
        let entry = match content {
            Content::Deferred(reply) => Entry { reply, bytes: 0, is_blocking: false },
            Content::Blocking(reply) => Entry { reply, bytes: 0, is_blocking: true },
            Content::Encoded(encoded) => {
                let bytes = encoded.len();
                let reply = Box::pin(ready(Reply::new(Content::Encoded(encoded))));
                Entry { reply, bytes, is_blocking: false }
            }
        };
        self.bytes += entry.bytes;
        self.blocking_entries += usize::from(entry.is_blocking);
        entry
    }

    fn uncount(&mut self, entry: &Entry) {
        self.bytes -= entry.bytes;
        self.blocking_entries -= usize::from(entry.is_blocking);
    }

    /// Waits for the oldest reply, or forever if there is none. It is cancel-safe.
    pub(super) async fn next(&mut self) -> Reply {
        let Some(oldest) = self.entries.front_mut() else { return pending().await };
        let reply = (&mut oldest.reply).await;
        if let Some(entry) = self.entries.pop_front() {
            self.uncount(&entry);
        }
        reply
    }

    /// Drops the blocking replies, and those that must not be sent before them.
    pub(super) fn cancel_blocking(&mut self) {
        while self.is_blocked()
            && let Some(entry) = self.entries.pop_back()
        {
            self.uncount(&entry);
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
