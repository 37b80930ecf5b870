//! Reads the messages of a queue.

use chassis::payload;
use consensus::Index;
use messaging::frame::{self, Record};
use messaging::ids::MessageId;
use messaging::queue::QueuedMessage;
use raft_node::{Entry, Group};

use super::batch::reserve_records;
use super::{MAX_RESPONSE_BYTES, count_fitting, locations, reserve_fitting};
use crate::error::LogError;
use crate::storage::entry_cache::EntryCache;
use crate::storage::state_machine::QueueMachine;

/// Maximum size of one read from the log.
const READ_BYTES: usize = 1 << 20;
/// Estimated overhead of an entry beyond its records, used only to size reads.
const ENTRY_BYTES: usize = 256;

/// Reads messages of a queue, in the given order. Their large bodies are [shared](payload).
pub(crate) async fn read_queued(
    group: &Group<QueueMachine>,
    messages: &[(MessageId, &QueuedMessage)],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let bytes = paced_bytes(messages);
    let permit = if bytes > 0 { Some(cache.read_window.admit(bytes).await) } else { None };
    let mut records = read_current(group, messages, cache).await?;
    for record in records.iter_mut().filter(|record| payload::is_large(record.body.len())) {
        record.body = payload::copy(&record.body);
    }
    if let Some(permit) = permit {
        permit.succeed();
    }
    Ok(records)
}

/// Reads the first messages that fit into one response, and reserves memory for them.
pub(crate) async fn read_for_response(
    group: &Group<QueueMachine>,
    messages: &[(MessageId, &QueuedMessage)],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let size = |(_, stored): &(MessageId, &QueuedMessage)| stored.size.total();
    let messages = &messages[..count_fitting(messages.iter().map(size)).min(messages.len())];
    if paced_bytes(messages) == 0 {
        return read_queued(group, &messages[..reserve_fitting(messages, size)?], cache).await;
    }
    // Only the read shows whether another response has already reserved a body.
    let mut records = read_queued(group, messages, cache).await?;
    records.truncate(reserve_records(&records, |record| record)?);
    Ok(records)
}

/// Returns the size of the messages if one of them has a large body, and otherwise 0.
fn paced_bytes(messages: &[(MessageId, &QueuedMessage)]) -> u64 {
    let sizes = || messages.iter().map(|(_, stored)| stored.size);
    let has_large_body = sizes().any(|size| payload::is_large(size.body as usize));
    if has_large_body { sizes().map(|size| size.total()).sum() } else { 0 }
}

/// Follows the messages that were relocated after their lookup, if compaction has already deleted their
/// old entries.
async fn read_current(
    group: &Group<QueueMachine>,
    messages: &[(MessageId, &QueuedMessage)],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let stored: Vec<_> = messages.iter().map(|(_, stored)| *stored).collect();
    match read_located(group, &stored, cache).await {
        Err(LogError::Unreadable { source: None }) => {
            Box::pin(read_relocated(group, messages, cache)).await
        }
        result => result,
    }
}

async fn read_relocated(
    group: &Group<QueueMachine>,
    messages: &[(MessageId, &QueuedMessage)],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let earlier: Vec<_> = messages.iter().map(|(id, stored)| (*id, **stored)).collect();
    let look_up = move |machine: &mut QueueMachine| {
        let current = earlier.iter().map(|(id, stored)| machine.state.get(*id).unwrap_or(*stored));
        current.collect::<Vec<_>>()
    };
    let current = group.local(look_up).await?;
    let stored: Vec<_> = current.iter().collect();
    read_located(group, &stored, cache).await
}

async fn read_located(
    group: &Group<QueueMachine>,
    messages: &[&QueuedMessage],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let mut indexes: Vec<Index> = messages.iter().map(|stored| stored.index).collect();
    indexes.sort_unstable();
    indexes.dedup();
    let bytes: u64 = messages.iter().map(|stored| stored.size.total()).sum();
    let entries = read_entries(group, &indexes, bytes as usize, cache).await?;
    if entries.len() < indexes.len() {
        return Box::pin(copy_queued(group, messages, &indexes, cache)).await;
    }
    if let [one] = &entries[..]
        && 2 * bytes < one.payload.len() as u64
    {
        // The rest of the batch is likely to be read next.
        cache.insert(group.id(), one);
    }
    let record = |stored: &&QueuedMessage| {
        let position = entries.binary_search_by_key(&stored.index, |entry| entry.index).ok()?;
        frame::record(&entries[position].payload, stored.at as usize, stored.size)
    };
    messages
        .iter()
        .map(|stored| record(stored).ok_or(LogError::Unreadable { source: None }))
        .collect()
}

/// Reads messages whose log entries are too large to be in memory together, by copying them out.
async fn copy_queued(
    group: &Group<QueueMachine>,
    messages: &[&QueuedMessage],
    mut indexes: &[Index],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let mut records = vec![None; messages.len()];
    while !indexes.is_empty() {
        let entries = read_entries(group, indexes, READ_BYTES, cache).await?;
        indexes = &indexes[entries.len()..];
        for (stored, record) in messages.iter().zip(&mut records) {
            if let Ok(position) = entries.binary_search_by_key(&stored.index, |entry| entry.index) {
                let payload = &entries[position].payload;
                let shared = frame::record(payload, stored.at as usize, stored.size);
                *record = shared.map(|shared| locations::detach_body(shared, payload));
            }
        }
    }
    records.into_iter().collect::<Option<_>>().ok_or(LogError::Unreadable { source: None })
}

/// Reads the entries at these ascending indexes, or only a prefix if they exceed twice the size of
/// a response. Adjacent entries are read together.
async fn read_entries(
    group: &Group<QueueMachine>,
    indexes: &[Index],
    bytes: usize,
    cache: &EntryCache,
) -> Result<Vec<Entry>, LogError> {
    let mut found: Vec<Entry> = Vec::with_capacity(indexes.len());
    let mut retained = 0;
    while let Some(next) = indexes.get(found.len())
        && retained <= 2 * MAX_RESPONSE_BYTES
    {
        if let Some(entry) = cache.get(group.id(), *next) {
            retained += entry.payload.len() as u64;
            found.push(entry);
            continue;
        }
        let adjacent =
            indexes[found.len()..].windows(2).take_while(|pair| pair[0].next() == pair[1]).count();
        let budget =
            if adjacent == 0 { 1 } else { (bytes + adjacent * ENTRY_BYTES).min(READ_BYTES) };
        let entries = group.read(*next, budget).await?.entries;
        let before = found.len();
        for entry in entries {
            if indexes.get(found.len()) == Some(&entry.index) {
                retained += entry.payload.len() as u64;
                found.push(entry);
            }
        }
        if found.len() == before {
            return Err(LogError::Unreadable { source: None });
        }
    }
    Ok(found)
}
