//! Copies a large collection or a stream to a temporary key, and then renames it.
//!
//! **Invariant:** the key's own name never has a part of the copy. The temporary key has a TTL at all
//! times, so an interrupted import leaves nothing behind permanently.

use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use redis::Reply;

use super::connection::{Command, Connection, KeyRejected, command, expect_success};
use super::entry::{Entry, ValueType};
use super::parts::{self, Element, Part, Sink, number, size_of_elements};
use crate::commands::IncompleteArgs;
use crate::output::count;

/// The temporary key expires this long after its last write.
const STAGING_TTL: Duration = Duration::from_secs(600);
/// The temporary key starts with this much of the name, so that a token's prefix covers it.
const MAX_NAME_BYTES: usize = redis::MAX_KEY_BYTES - 64;
/// Follows the name in a temporary key, and precedes a random number.
const NAME_MARKER: &str = ":quartet-import:";
const RANDOM_DIGITS: usize = 16;
/// The limits of one transaction, for which the other writers of the replica wait.
const MAX_WRITE_ELEMENTS: usize = 256;
const MAX_WRITE_BYTES: usize = 512 << 10;

/// The treatment of a key that has the name when the copy is complete.
#[derive(Clone, Copy)]
pub(super) enum ExistingKey {
    Replace,
    Keep,
}

/// The result of a copy.
pub(super) enum Outcome {
    /// `orphan_count` pending entries were left out, because their entries no longer exist.
    Copied { orphan_count: u64 },
    /// The length of the source has changed during the copy, which was therefore discarded.
    SourceChanged,
    /// Another client has created the key, and it was kept.
    KeyExists,
}

/// A temporary key in the replica.
struct StagingKey<'a> {
    target: &'a mut Connection,
    name: Bytes,
    value_type: &'static ValueType,
    incomplete: IncompleteArgs,
    orphan_count: u64,
}

/// Returns true for a temporary key, such as one that an interrupted import has left.
pub(super) fn is_temporary(key: &[u8]) -> bool {
    key[..key.len().saturating_sub(RANDOM_DIGITS)].ends_with(NAME_MARKER.as_bytes())
}

/// Copies `key`, of which `entry` has the type and the TTL.
pub(super) async fn copy(
    source: &mut Connection,
    target: &mut Connection,
    key: &Bytes,
    entry: &Entry,
    existing: ExistingKey,
    incomplete: IncompleteArgs,
) -> anyhow::Result<Outcome> {
    let suffix = format!("{NAME_MARKER}{:0RANDOM_DIGITS$x}", rand::random::<u64>());
    let name = [&key[..key.len().min(MAX_NAME_BYTES)], suffix.as_bytes()].concat().into();
    let mut staging =
        StagingKey { target, name, value_type: entry.value_type, incomplete, orphan_count: 0 };
    let outcome = staging.fill_and_rename(source, key, entry, existing).await;
    // After any other error, the import ends, and the connection may be unusable.
    let is_discarded = match &outcome {
        Ok(outcome) => !matches!(outcome, Outcome::Copied { .. }),
        Err(error) => error.is::<KeyRejected>(),
    };
    if is_discarded {
        staging.target.pipeline(&[command("DEL", [staging.name])]).await?;
    }
    outcome
}

async fn length(server: &mut Connection, key: &Bytes, entry: &Entry) -> anyhow::Result<Reply> {
    let reply = server.read_page(command(entry.value_type.length_command, [key.clone()])).await?;
    expect_success(reply)
}

impl StagingKey<'_> {
    async fn fill_and_rename(
        &mut self,
        source: &mut Connection,
        key: &Bytes,
        entry: &Entry,
        existing: ExistingKey,
    ) -> anyhow::Result<Outcome> {
        parts::read(source, key, entry, self).await?;
        // This also detects a temporary key that was evicted or deleted halfway.
        let copied_length = length(self.target, &self.name, entry).await?;
        let is_missing = copied_length == Reply::Integer(0) && self.value_type.name != "stream";
        if is_missing || copied_length != length(source, key, entry).await? {
            return Ok(Outcome::SourceChanged);
        }
        if self.orphan_count > 0 && !self.incomplete.is_allowed() {
            bail!(KeyRejected(format!(
                "it has {} of deleted entries; acknowledge them, or pass --allow-incomplete",
                count(self.orphan_count, "pending ID")
            )));
        }
        let set_ttl = match entry.remaining_ttl() {
            Some(ttl) => command("PEXPIRE", [self.name.clone(), number(ttl.as_millis().max(1))]),
            None => command("PERSIST", [self.name.clone()]),
        };
        let rename = match existing {
            ExistingKey::Replace => command("RENAME", [self.name.clone(), key.clone()]),
            ExistingKey::Keep => command("RENAMENX", [self.name.clone(), key.clone()]),
        };
        let transaction = [command("MULTI", []), set_ttl, rename, command("EXEC", [])];
        let replies = self.execute(&transaction).await?;
        Ok(match replies.last().and_then(Reply::items) {
            Some([_, Reply::Integer(0)]) => Outcome::KeyExists,
            Some([_, _]) => Outcome::Copied { orphan_count: self.orphan_count },
            _ => bail!("the reply to EXEC is invalid"),
        })
    }

    /// Sends transactions, and fails with the first error in them.
    async fn execute(&mut self, transactions: &[Command]) -> anyhow::Result<Vec<Reply>> {
        let replies = self.target.write_key(transactions).await?;
        for reply in &replies {
            for result in reply.items().unwrap_or(std::slice::from_ref(reply)) {
                if matches!(result, Reply::Error(_)) {
                    expect_success(result.clone())?;
                }
            }
        }
        Ok(replies)
    }

    /// Adds a transaction of `commands`, which also renews the TTL.
    fn add_transaction(&self, pipeline: &mut Vec<Command>, commands: &[Command]) {
        pipeline.push(command("MULTI", []));
        pipeline.extend_from_slice(commands);
        pipeline.push(command("EXPIRE", [self.name.clone(), number(STAGING_TTL.as_secs())]));
        pipeline.push(command("EXEC", []));
    }

    fn write_commands(&self, elements: &[Element]) -> Vec<Command> {
        let write = |elements: &[Element]| {
            let mut write = command(self.value_type.write_command, [self.name.clone()]);
            write.extend(elements.iter().flatten().cloned());
            write
        };
        // XADD takes only one entry.
        let per_command = if self.value_type.name == "stream" { 1 } else { MAX_WRITE_ELEMENTS };
        elements.chunks(per_command).map(write).collect()
    }
}

/// Returns the number of leading elements that fit into one transaction, at least 1.
fn write_length(elements: &[Element]) -> usize {
    let mut length = elements.len().min(MAX_WRITE_ELEMENTS);
    while length > 1 && size_of_elements(&elements[..length]) > MAX_WRITE_BYTES {
        length /= 2;
    }
    length
}

impl Sink for StagingKey<'_> {
    async fn accept(&mut self, part: Part) -> anyhow::Result<()> {
        let mut pipeline = Vec::new();
        let commands = match part {
            Part::Elements(elements) => {
                let mut remaining = elements.as_slice();
                while !remaining.is_empty() {
                    let written =
                        remaining.split_off(..write_length(remaining)).unwrap_or_default();
                    self.add_transaction(&mut pipeline, &self.write_commands(written));
                    // The replica's memory budget may have space for only one large element.
                    if size_of_elements(written) > MAX_WRITE_BYTES {
                        self.execute(&pipeline).await?;
                        pipeline.clear();
                    }
                }
                return self.execute(&pipeline).await.map(drop);
            }
            Part::StreamState(state) => state.commands(&self.name),
            Part::Group(group) => group.commands(&self.name),
            Part::Pending(page) => {
                self.orphan_count += page.orphan_count;
                page.commands(&self.name)
            }
        };
        for transaction in commands.chunks(MAX_WRITE_ELEMENTS) {
            pipeline.clear();
            self.add_transaction(&mut pipeline, transaction);
            self.execute(&pipeline).await?;
        }
        Ok(())
    }
}
