//! The store of a batch that uses no keys.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use replication::command::Record;

use super::Store;
use crate::error::Result;

/// An empty store that accepts no changes.
pub(crate) struct NoStore;

impl Store for NoStore {
    fn time_ms(&self) -> (u64, u64) {
        (0, 0)
    }

    fn is_writable(&self) -> bool {
        false
    }

    fn get(&mut self, _: &Bytes) -> Result<Option<Record>> {
        Ok(None)
    }

    fn list(
        &mut self,
        _: &Bytes,
        _: Bound<Bytes>,
        _: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool)> {
        Ok((Vec::new(), false))
    }

    fn watch(&mut self, _: &Bytes) -> Arc<AtomicU64> {
        Arc::default()
    }

    fn reserve(&mut self, _: usize) -> bool {
        true
    }
}
