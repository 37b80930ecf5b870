//! Re-encrypts records after a rotation of the sealing key, and deletes unused ones.

use std::sync::Arc;
use std::time::Duration;

use client::etcd::Compare;

use super::error::AcmeError;
use super::issuer::Issuer;
use super::record::Record;
use super::store::PREFIX;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A change of a record causes no sweep. During a rotation the gateways disagree on the first
/// secret, and would otherwise keep re-encrypting each other's writes.
const SWEEP_INTERVAL_MS: u64 = 3_600_000;

pub(super) async fn run(issuer: Arc<Issuer>) {
    let mut previous_secrets = issuer.secrets.load_full();
    let mut next_sweep_ms = 0;
    loop {
        let secrets = issuer.secrets.load_full();
        if secrets != previous_secrets {
            previous_secrets = secrets;
            next_sweep_ms = 0;
        }
        // Writes with the previous secret reach the mirror in the meantime.
        tokio::time::sleep(POLL_INTERVAL).await;
        let now_ms = issuer.clock.unix_ms();
        if now_ms >= next_sweep_ms && issuer.store.is_available() {
            match sweep(&issuer, now_ms).await {
                Ok(true) => next_sweep_ms = now_ms + SWEEP_INTERVAL_MS,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot update the ACME records; retrying"),
            }
        }
    }
}

/// Returns false if a record changed concurrently, so that the sweep must run again.
async fn sweep(issuer: &Issuer, now_ms: u64) -> Result<bool, AcmeError> {
    let secrets = issuer.secrets.load_full();
    let mut is_complete = true;
    for entry in issuer.store.list(PREFIX) {
        let Some(mut record) = Record::decode(&entry.value) else { continue };
        if record.keep_until_ms.is_some_and(|time| time < now_ms) {
            is_complete &= issuer.store.delete(&entry).await?;
        } else if let Some(sealed) = secrets.reseal(&entry.key, &record.sealed) {
            let unchanged = Compare::unchanged(entry.key.as_str(), entry.revision);
            record.key = entry.key;
            record.sealed = sealed;
            is_complete &= issuer.store.write(&record, Some(unchanged)).await?;
        }
    }
    if is_complete && secrets.is_rotating() {
        tracing::info!("ACME records are encrypted with the first sealing key");
    }
    Ok(is_complete)
}
