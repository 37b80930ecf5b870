//! The background job that removes tombstones and old versions from the storage engine.

use std::sync::Arc;

use chassis::jobs::Job;
use tokio::time::{sleep, timeout};

use super::ReplicaHandle;
use crate::blocking;
use crate::store::background;
use crate::store::engine::fjall::GARBAGE_INTERVAL;

/// Runs on every node.
pub(crate) async fn run(replica: ReplicaHandle, job: Job) {
    loop {
        sleep(GARBAGE_INTERVAL).await;
        // On a full disk, the apply thread reclaims the space.
        if replica.shared.disk.is_low() || replica.view().quarantine.is_some() {
            continue;
        }
        let engine = Arc::clone(&replica.view().engine);
        let target = Arc::clone(&engine);
        job.start();
        let mut pass =
            std::pin::pin!(background::scan("collect_garbage", move || target.collect_garbage()));
        let mut written = 0;
        let result = loop {
            if let Ok(result) = timeout(GARBAGE_INTERVAL, &mut pass).await {
                break result;
            }
            let engine = Arc::clone(&engine);
            let bytes = blocking::run("measure_compaction", move || engine.transient_bytes()).await;
            if std::mem::replace(&mut written, bytes) != bytes {
                job.progress();
            }
        };
        job.finish(&result.map_err(|error| replica.read_error(&engine, error)));
    }
}
