//! Frees disk space when it runs low: shortens the log and has the engine compact its tables.

use super::{Driver, Result};
use crate::store::apply::ApplyTask;

/// Ticks between the end of one reclamation and the start of the next.
const PAUSE_TICKS: u32 = 10;
/// Lower limit on the size of the entries between two measurements in one tick.
const MEASURE_BYTES_MIN: u64 = 512 * 1024;

/// Paces [`ApplyTask::Reclaim`] and the measurements of the disk.
#[derive(Default)]
pub(super) struct Reclamation {
    is_running: bool,
    idle_ticks: u32,
    /// Size of the entries that the node may append before it measures the disk again.
    bytes_until_measurement: u64,
}

impl Reclamation {
    pub(super) const fn finished(&mut self) {
        self.is_running = false;
        self.idle_ticks = 0;
    }
}

impl Driver {
    /// Counts an appended entry. The writes of one tick can be larger than the free space, so the node
    /// also measures the disk when they may have used it up.
    pub(super) fn count_against_disk_space(&mut self, bytes: usize) {
        let left = &mut self.reclamation.bytes_until_measurement;
        *left = left.saturating_sub(bytes as u64);
        if *left == 0 && !self.disk.is_low() {
            self.measure_disk_space();
        }
    }

    fn measure_disk_space(&mut self) {
        let is_log_full = self.log.wal().stats().disk_full;
        self.disk.measure(&*self.engine, self.tail.bytes() as u64, is_log_full);
        self.reclamation.bytes_until_measurement = self.disk.room_for_puts().max(MEASURE_BYTES_MIN);
    }

    /// Runs on every tick.
    pub(super) fn manage_disk_space(&mut self) -> Result<()> {
        self.measure_disk_space();
        let wal = self.log.wal();
        wal.keep_free(self.disk.engine_minimum());
        if self.disk.is_starved() {
            wal.shrink_to_reserve();
        }
        let reclamation = &mut self.reclamation;
        reclamation.idle_ticks = reclamation.idle_ticks.saturating_add(1);
        let is_due = !reclamation.is_running && reclamation.idle_ticks >= PAUSE_TICKS;
        if self.disk.is_tight() {
            // The log can be compacted only as far as the engine is durable.
            self.checkpoint(is_due && self.disk.is_low());
            self.compact()?;
        }
        if is_due {
            self.disk.restore_reserve();
            if self.disk.is_low() {
                self.log.wal().shrink();
            }
            self.reclamation.is_running = self.apply.try_send(ApplyTask::Reclaim).is_ok();
        }
        Ok(())
    }
}
