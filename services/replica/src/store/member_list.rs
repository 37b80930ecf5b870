//! The record with the [member list](replication::members), in an engine.

use std::sync::Arc;

use bytes::Bytes;
use replication::members::{KEY, MemberList};

use super::engine::{DecodedEntry, Engine, EngineError};

pub(crate) fn read(engine: &dyn Engine) -> Result<Option<MemberList>, EngineError> {
    Ok(engine.get(KEY)?.and_then(|record| MemberList::decode(&record.value)))
}

/// Removes the list from the state of a new history, to which the old members do not belong.
pub(crate) fn remove(engine: &dyn Engine) -> Result<(), EngineError> {
    if engine.get(KEY)?.is_none() {
        return Ok(());
    }
    let mutations = vec![(Bytes::from_static(KEY), None)];
    let entry = DecodedEntry { head: engine.applied().head, mutations, check: None };
    engine.apply(&[Arc::new(entry)]).map(drop)
}
