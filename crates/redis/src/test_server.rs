//! A server for tests, with one connection and a store in memory.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use replication::command::{Command, Record};

use crate::error::Result;
use crate::*;

#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) records: BTreeMap<Bytes, Record>,
    pub(crate) puts: BTreeMap<Bytes, Arc<AtomicU64>>,
    pub(crate) now_ms: u64,
    /// The time that passes between two commands of a batch.
    pub(crate) step_ms: u64,
    pub(crate) is_replica: bool,
    /// The group has members that cannot store element records.
    pub(crate) has_old_members: bool,
    pub(crate) has_own_thread: bool,
    pub(crate) moves_long_writes: bool,
    pub(crate) is_full: bool,
    /// The number of records that were read.
    pub(crate) reads: usize,
}

impl Store for Memory {
    fn time_ms(&self) -> (u64, u64) {
        (self.now_ms + 5_000, self.now_ms + 1_000_000)
    }

    fn advance_time(&mut self) {
        self.now_ms += self.step_ms;
    }

    fn is_writable(&self) -> bool {
        !self.is_replica
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn supports_elements(&self) -> bool {
        !self.has_old_members
    }

    fn has_own_thread(&self) -> bool {
        self.has_own_thread
    }

    fn moves_long_writes(&self) -> bool {
        self.moves_long_writes
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<Record>> {
        self.reads += 1;
        let (now_ms, _) = self.time_ms();
        Ok(self.records.get(key).filter(|record| record.is_live(now_ms)).cloned())
    }

    fn has_expired(&mut self, key: &Bytes) -> Result<bool> {
        let (now_ms, _) = self.time_ms();
        Ok(self.records.get(key).is_some_and(|record| !record.is_live(now_ms)))
    }

    fn list(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool)> {
        let from_start = self.records.range((start, Bound::Unbounded));
        let mut found = from_start.take_while(|(key, _)| key.starts_with(prefix));
        let page =
            found.by_ref().take(limit).map(|(key, record)| (key.clone(), record.clone())).collect();
        let has_more = found.next().is_some();
        Ok((page, has_more))
    }

    fn watch(&mut self, key: &Bytes) -> Arc<AtomicU64> {
        self.puts.entry(key.clone()).or_default().clone()
    }

    fn reserve(&mut self, _: usize) -> bool {
        true
    }
}

impl Memory {
    pub(crate) fn apply(&mut self, changes: Vec<replication::command::Change>) {
        for (key, record) in (Command::Write { changes }).mutations(Default::default()) {
            if let Some(record) = record {
                self.watch(&key).fetch_add(1, Relaxed);
                self.records.insert(key, record);
            } else {
                self.records.remove(&key);
            }
        }
    }
}

/// A token is `ROLES PREFIX...`.
pub(crate) struct Tokens;

impl Node for Tokens {
    fn authenticate(&mut self, token: &[u8]) -> Result<Access> {
        let words: Vec<_> = String::from_utf8_lossy(token).split(' ').map(str::to_owned).collect();
        let (roles, prefixes) = words.split_first().expect("a split yields at least one word");
        Ok(Access::new(roles.contains('r'), roles.contains('w'), prefixes))
    }

    fn topology(&self) -> Topology {
        Topology::default()
    }
}

pub(crate) struct Server {
    pub(crate) store: Memory,
    pub(crate) shared: Shared,
    pub(crate) session: Session,
    pub(crate) input: BytesMut,
    /// The messages of all commands so far.
    pub(crate) messages: Vec<Message>,
}

pub(crate) fn open_session() -> Session {
    Session::new(1, Some(Access::new(true, true, &[])))
}

impl Server {
    /// The clock advances by `step` whenever it is read.
    pub(crate) fn with_clock(step: Duration) -> Self {
        #[expect(clippy::disallowed_methods, reason = "an instant has no other constructor")]
        let start = Instant::now();
        let reads = AtomicU64::default();
        let clock = move || start + step * reads.fetch_add(1, Relaxed) as u32;
        let shared = Shared::new(clock, 7, Some(Duration::from_millis(250)))
            .with_command_timeout(Duration::from_secs(1));
        Self {
            store: Memory::default(),
            shared,
            session: open_session(),
            input: BytesMut::new(),
            messages: Vec::new(),
        }
    }

    pub(crate) fn new() -> Self {
        Self::with_clock(Duration::ZERO)
    }

    /// Returns the replies, with spaces for line ends.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> String {
        self.input.extend(bytes);
        let mut replies = Vec::new();
        while let Some(batch) = self.session.next_batch(&mut self.input, &mut Tokens) {
            let mut done = 0;
            while done < batch.names().len() {
                let output = batch.run(done, &mut self.store, &self.shared);
                self.store.has_own_thread = output.needs_own_thread || output.has_long_write;
                done += output.count;
                replies.extend(output.replies);
                self.store.apply(output.changes);
                self.messages.extend(output.messages);
            }
        }
        String::from_utf8_lossy(&replies).trim_end().replace("\r\n", " ")
    }

    /// Sends inline commands, separated by semicolons, as one pipeline.
    pub(crate) fn send(&mut self, commands: &str) -> String {
        self.feed(format!("{}\r\n", commands.replace(';', "\n")).as_bytes())
    }

    pub(crate) fn call(&mut self, arguments: &[&str]) -> String {
        let mut request = Vec::new();
        Reply::Array(arguments.iter().map(Reply::text).collect())
            .encode(Protocol::Resp2, &mut request);
        self.feed(&request)
    }

    pub(crate) fn eval(&mut self, script: &str) -> String {
        self.call(&["eval", script, "0"])
    }

    pub(crate) const fn records(&self) -> &BTreeMap<Bytes, Record> {
        &self.store.records
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in `{}`", &text[..text.len().min(300)]);
}
