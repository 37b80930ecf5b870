//! Full scan that checks the stored records against their incremental digest.

use std::ops::Bound;

use chassis::problem::chain;
use replication::digest::{Sum, of_record};
use tokio_util::sync::CancellationToken;

use super::engine::{Engine, EngineError};

/// Scans every record and returns whether they match the stored digest. Blocks for a second per GiB
/// or more.
pub(crate) fn matches_digest(engine: &dyn Engine) -> Result<bool, EngineError> {
    matches_digest_until(engine, &CancellationToken::new())
}

/// Like [`matches_digest`], but ends early when `cancel` is cancelled. The result is then meaningless.
pub(crate) fn matches_digest_until(
    engine: &dyn Engine,
    cancel: &CancellationToken,
) -> Result<bool, EngineError> {
    match scan(engine, cancel) {
        // An unreadable record counts as a mismatch.
        Err(error) if error.is_corruption() => {
            tracing::error!(error = chain(&error), "stored state is unreadable");
            Ok(false)
        }
        result => result,
    }
}

fn scan(engine: &dyn Engine, cancel: &CancellationToken) -> Result<bool, EngineError> {
    let snapshot = engine.snapshot()?;
    let mut sum = Sum::default();
    for record in snapshot.records(Bound::Unbounded).take_while(|_| !cancel.is_cancelled()) {
        let (key, record) = record?;
        sum = sum.plus(of_record(&key, &record));
    }
    Ok(sum == snapshot.root())
}
