//! The latest slow commands of a node, for `SLOWLOG`.
//!
//! **Invariant:** no entry has a token or a password. `AUTH`, `HELLO` and the commands that the session
//! rejects are never logged.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use mutex::Mutex;

use crate::ITEM_BYTES;
use crate::access::{Access, Context};
use crate::reply::Reply;

/// As in Redis, an entry has at most this many arguments, with this many bytes of each.
const MAX_ARGUMENTS: usize = 32;
const MAX_ARGUMENT_BYTES: usize = 128;
/// Maximum size of all entries, whatever `slowlog-max-len` allows.
const MAX_LOG_BYTES: usize = 4 << 20;

/// A command that has reached the threshold.
#[derive(Debug)]
pub(crate) struct SlowCommand {
    context: Arc<Context>,
    unix_seconds: u64,
    duration: Duration,
    arguments: Vec<Reply>,
}

impl SlowCommand {
    pub(crate) fn new(
        context: &Arc<Context>,
        words: &[&[u8]],
        wall_ms: u64,
        duration: Duration,
    ) -> Self {
        let kept = if words.len() > MAX_ARGUMENTS { MAX_ARGUMENTS - 1 } else { words.len() };
        let mut arguments: Vec<_> = words[..kept].iter().copied().map(shorten).collect();
        if words.len() > kept {
            arguments
                .push(Reply::text(format_args!("... ({} more arguments)", words.len() - kept)));
        }
        Self { context: Arc::clone(context), unix_seconds: wall_ms / 1000, duration, arguments }
    }
}

/// Copies the start of `word`. A slice would keep the whole request in memory.
fn shorten(word: &[u8]) -> Reply {
    let (start, rest) = word.split_at(word.len().min(MAX_ARGUMENT_BYTES));
    let mut text = start.to_vec();
    if !rest.is_empty() {
        text.extend_from_slice(format!("... ({} more bytes)", rest.len()).as_bytes());
    }
    Reply::Bulk(Bytes::from(text))
}

struct Entry {
    context: Arc<Context>,
    reply: Reply,
    bytes: usize,
}

#[derive(Default)]
struct Entries {
    newest_first: VecDeque<Entry>,
    bytes: usize,
    next_id: i64,
}

pub(crate) struct SlowLog {
    /// `slowlog-log-slower-than`. A negative value turns the log off.
    pub(crate) threshold_us: AtomicI64,
    /// `slowlog-max-len`
    pub(crate) max_len: AtomicI64,
    entries: Mutex<Entries>,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            threshold_us: AtomicI64::new(10_000),
            max_len: AtomicI64::new(128),
            entries: Mutex::default(),
        }
    }
}

impl SlowLog {
    pub(crate) fn is_slow(&self, duration: Duration) -> bool {
        u128::try_from(self.threshold_us.load(Relaxed))
            .is_ok_and(|threshold_us| duration.as_micros() >= threshold_us)
    }

    pub(crate) fn add(&self, command: SlowCommand, address: &str, client_name: &[u8]) {
        let SlowCommand { context, unix_seconds, duration, arguments } = command;
        let mut entries = self.entries.lock();
        let reply = Reply::Array(vec![
            Reply::Integer(entries.next_id),
            Reply::Integer(unix_seconds.cast_signed()),
            Reply::Integer(duration.as_micros() as i64),
            Reply::Array(arguments),
            Reply::text(address),
            shorten(client_name),
        ]);
        let prefix_bytes: usize =
            context.access.prefixes.iter().map(|prefix| prefix.len() + ITEM_BYTES).sum();
        let bytes = reply.bytes() + prefix_bytes;
        entries.next_id += 1;
        entries.bytes += bytes;
        entries.newest_first.push_front(Entry { context, reply, bytes });
        let max_len = self.max_len.load(Relaxed) as usize;
        while (entries.newest_first.len() > max_len || entries.bytes > MAX_LOG_BYTES)
            && let Some(oldest) = entries.newest_first.pop_back()
        {
            entries.bytes -= oldest.bytes;
        }
    }

    /// Returns the newest `count` entries that `access` controls.
    pub(crate) fn newest(&self, access: &Access, count: usize) -> Vec<Reply> {
        let entries = self.entries.lock();
        let visible =
            entries.newest_first.iter().filter(|entry| access.controls(&entry.context.access));
        visible.take(count).map(|entry| entry.reply.clone()).collect()
    }

    pub(crate) fn count(&self, access: &Access) -> usize {
        let entries = self.entries.lock();
        entries.newest_first.iter().filter(|entry| access.controls(&entry.context.access)).count()
    }

    /// Removes the entries that `access` controls.
    pub(crate) fn reset(&self, access: &Access) {
        let mut entries = self.entries.lock();
        entries.newest_first.retain(|entry| !access.controls(&entry.context.access));
        entries.bytes = entries.newest_first.iter().map(|entry| entry.bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_shortened_and_bounded_in_bytes() {
        let log = SlowLog::default();
        log.max_len.store(i64::MAX, Relaxed);
        let context = Arc::new(Context::default());
        let word = [b'x'; 130];
        for _ in 0..2000 {
            let command = SlowCommand::new(&context, &[&word[..]; 40], 0, Duration::ZERO);
            assert_eq!(command.arguments[0], Reply::text("x".repeat(128) + "... (2 more bytes)"));
            assert_eq!(command.arguments[31..], [Reply::text("... (9 more arguments)")]);
            log.add(command, "", b"");
        }
        let bytes: usize = log.newest(&context.access, usize::MAX).iter().map(Reply::bytes).sum();
        assert!((MAX_LOG_BYTES / 2..=MAX_LOG_BYTES).contains(&bytes));
    }
}
