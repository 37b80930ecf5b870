//! Full scan that checks the stored records against their incremental digest.

use std::ops::Bound;

use chassis::problem::chain;
use replication::digest::{Sum, of_record};

use super::engine::{Engine, EngineError};

/// Scans every record and returns whether they match the stored digest. Blocks for a second per GiB
/// or more.
pub(crate) fn matches_digest(engine: &dyn Engine) -> Result<bool, EngineError> {
    match scan(engine) {
        // An unreadable record counts as a mismatch.
        Err(error) if error.is_corruption() => {
            tracing::error!(error = chain(&error), "stored state is unreadable");
            Ok(false)
        }
        result => result,
    }
}

fn scan(engine: &dyn Engine) -> Result<bool, EngineError> {
    let snapshot = engine.snapshot()?;
    let mut sum = Sum::default();
    for record in snapshot.records(Bound::Unbounded) {
        let (key, record) = record?;
        sum = sum.plus(of_record(&key, &record));
    }
    Ok(sum == snapshot.root())
}
