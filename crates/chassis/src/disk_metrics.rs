//! Metrics of the file system that holds a service's data directory.

use std::path::Path;

use telemetry::metrics::Registry;

/// Registers the size and the free space of the file system, which are read at each scrape.
pub fn observe(data_dir: &Path, metrics: &Registry) {
    let free_bytes = metrics.gauge(
        "storage_filesystem_free_bytes",
        "Space that the service can still use on the file system of its data directory.",
    );
    let size_bytes = metrics.gauge(
        "storage_filesystem_size_bytes",
        "Size of the file system that holds the data directory.",
    );
    let data_dir = data_dir.to_owned();
    metrics.before_encoding(move || match storage::internal::disk_space(&data_dir) {
        Ok(space) => {
            free_bytes.set_count(space.available);
            size_bytes.set_count(space.total);
        }
        Err(error) => tracing::debug!(%error, "cannot measure the free disk space"),
    });
}
