//! Metrics of a service's write-ahead log, and the readiness check of its disk.

use storage::Wal;
use telemetry::metrics::Registry;

use crate::health::Health;

/// Registers the metrics of `wal` and the check `disk`, which fails while the disk is full. The
/// service then rejects new entries, but still serves reads, acknowledgements and deletes.
pub fn observe(wal: &Wal, metrics: &Registry, health: &Health) {
    let log = wal.clone();
    health.probe("disk", move || {
        if log.stats().disk_full {
            Err("the disk is full; writes are rejected until space is freed".into())
        } else {
            Ok(())
        }
    });
    let fsyncs = metrics.counter("storage_fsyncs", "WAL fsync calls that a write waited for.");
    let batches = metrics.counter("storage_batches", "Write batches made durable in the WAL.");
    let entries = metrics.counter("storage_entries", "Entries appended to the WAL.");
    let accepted = metrics.counter("storage_accepted_bytes", "Payload bytes appended to the WAL.");
    let written = metrics.counter("storage_written_bytes", "Bytes written to WAL segment files.");
    let rewritten = metrics.counter(
        "storage_rewritten_bytes",
        "Live bytes rewritten to cold segments by WAL compaction.",
    );
    let fsync_seconds =
        metrics.gauge("storage_last_fsync_seconds", "Duration of the most recent WAL fsync.");
    let disk_bytes = metrics.gauge("storage_disk_bytes", "Disk space used by all WAL segments.");
    let live_bytes =
        metrics.gauge("storage_live_bytes", "Bytes of WAL entries that are still readable.");
    let queue_bytes = metrics.gauge("storage_queue_bytes", "Bytes queued for writing to the WAL.");
    let wal = wal.clone();
    metrics.before_encoding(move || {
        let stats = wal.stats();
        fsyncs.catch_up(stats.fsyncs);
        batches.catch_up(stats.batches);
        entries.catch_up(stats.appended_entries);
        accepted.catch_up(stats.appended_bytes);
        written.catch_up(stats.written_bytes);
        rewritten.catch_up(stats.rewritten_bytes);
        fsync_seconds.set(stats.last_fsync.as_secs_f64());
        disk_bytes.set_count(stats.disk_bytes);
        live_bytes.set_count(stats.live_bytes);
        queue_bytes.set_count(stats.queue_bytes);
    });
}
