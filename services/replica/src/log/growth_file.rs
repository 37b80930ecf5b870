//! The file `log-growth`, which keeps the log's compaction points across restarts.
//!
//! The file has an XXH3-64 of the record (8 bytes, little endian), and then the record in postcard.
//! It is overwritten in place and never synced. It is only a hint: without it, a node estimates
//! the sizes from the WAL and treats the log as new.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use chassis::clock::Clock;
use replication::Index;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use crate::blocking;

const VERSION: u8 = 1;

/// The size and the age of the log at one index.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct StoredPoint {
    pub(crate) index: Index,
    /// Total bytes appended up to `index`. Only differences between points are meaningful.
    pub(crate) bytes: u64,
    pub(crate) age_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct GrowthRecord {
    version: u8,
    /// The wall clock time at which the points had their ages.
    saved_at_ms: u64,
    points: Vec<StoredPoint>,
}

/// The growth file of a data directory.
#[derive(Clone)]
pub(crate) struct GrowthFile {
    path: PathBuf,
    clock: Clock,
}

impl GrowthFile {
    pub(crate) fn new(data_dir: &Path, clock: Clock) -> Self {
        Self { path: data_dir.join("log-growth"), clock }
    }

    /// Returns the stored points with their current ages; none if the file is missing or damaged.
    pub(crate) fn load(&self) -> Vec<StoredPoint> {
        let Some(mut record) = self.read_record() else { return Vec::new() };
        let elapsed_ms = self.clock.unix_ms().saturating_sub(record.saved_at_ms);
        for point in &mut record.points {
            point.age_ms = point.age_ms.saturating_add(elapsed_ms);
        }
        record.points
    }

    fn read_record(&self) -> Option<GrowthRecord> {
        let content = fs::read(&self.path).ok()?;
        let (checksum, body) = content.split_first_chunk()?;
        // The end of a longer, earlier record may follow.
        let (record, rest) = postcard::take_from_bytes::<GrowthRecord>(body).ok()?;
        let encoded = &body[..body.len() - rest.len()];
        let is_intact = xxh3_64(encoded) == u64::from_le_bytes(*checksum);
        (is_intact && record.version == VERSION).then_some(record)
    }

    /// Saves each update of `points`, until its sender is dropped.
    pub(crate) async fn record(self, mut points: watch::Receiver<Vec<StoredPoint>>) {
        let mut is_failing = false;
        while points.changed().await.is_ok() {
            let record = GrowthRecord {
                version: VERSION,
                saved_at_ms: self.clock.unix_ms(),
                points: points.borrow_and_update().clone(),
            };
            let file = self.clone();
            let saved = blocking::run("save_log_growth", move || file.save(&record)).await;
            if let Err(error) = &saved
                && !is_failing
            {
                let path = self.path.display();
                tracing::warn!(%path, %error, "cannot record the age of the log; retrying");
            }
            is_failing = saved.is_err();
        }
    }

    fn save(&self, record: &GrowthRecord) -> io::Result<()> {
        let encoded = postcard::to_stdvec(record).map_err(io::Error::other)?;
        let checksum = xxh3_64(&encoded).to_le_bytes();
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(false).open(&self.path)?;
        file.write_all(&[&checksum[..], &encoded[..]].concat())
    }
}
