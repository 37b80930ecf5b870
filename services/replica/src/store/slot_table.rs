//! The record with the group's [slot table](Table), in an engine.

use std::sync::Arc;

use bytes::Bytes;
use replication::command::{Record, Space};
use replication::slots::Table;

use super::engine::{DecodedEntry, Engine, EngineError};

/// Returns the key under which the slot table is stored.
pub(crate) fn table_key() -> Bytes {
    Space::Slots.key(b"table")
}

/// [Suspends](Table::suspend) the table in the state of a new history. A group without a readable table
/// owns no slots.
pub(crate) fn suspend(engine: &dyn Engine) -> Result<(), EngineError> {
    let Some(record) = engine.get(&table_key())? else { return Ok(()) };
    let Ok(table) = Table::decode(&record.value) else { return Ok(()) };
    let record = Record { value: table.suspend().encode().into(), ..record };
    let mutations = vec![(table_key(), Some(record))];
    let entry = DecodedEntry { head: engine.applied().head, mutations, check: None };
    engine.apply(&[Arc::new(entry)]).map(drop)
}
