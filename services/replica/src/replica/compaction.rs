//! The background job that returns the disk space of deleted keys.

use std::sync::Arc;
use std::time::Duration;

use chassis::jobs::Job;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use super::ReplicaHandle;
use crate::blocking;

const INTERVAL: Duration = Duration::from_secs(10);

/// Runs on every node. A shutdown waits for `tasks`, and so for a pass to release the engine.
pub(crate) async fn run(replica: ReplicaHandle, tasks: TaskTracker, job: Job) {
    loop {
        sleep(INTERVAL).await;
        // On a full disk, the apply thread reclaims the space.
        if replica.shared.disk.is_low() || replica.view().quarantine.is_some() {
            continue;
        }
        let engine = Arc::clone(&replica.view().engine);
        let target = Arc::clone(&engine);
        let token = tasks.token();
        job.start();
        let mut pass = std::pin::pin!(blocking::run(move || {
            let result = target.collect_garbage();
            drop((target, token));
            result
        }));
        let mut written = 0;
        let result = loop {
            if let Ok(result) = timeout(INTERVAL, &mut pass).await {
                break result;
            }
            let engine = Arc::clone(&engine);
            let bytes = blocking::run(move || engine.transient_bytes()).await;
            if std::mem::replace(&mut written, bytes) != bytes {
                job.progress();
            }
        };
        job.finish(&result.map_err(|error| replica.read_error(&engine, error)));
    }
}
