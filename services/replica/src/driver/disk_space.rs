//! Frees disk space when it runs low: shortens the log and has the engine compact its tables.

use super::{Driver, Result};
use crate::store::apply::ApplyTask;

/// Ticks between the end of one reclamation and the start of the next.
const PAUSE_TICKS: u32 = 10;

/// Paces [`ApplyTask::Reclaim`].
#[derive(Default)]
pub(super) struct Reclamation {
    is_running: bool,
    idle_ticks: u32,
}

impl Reclamation {
    pub(super) const fn finished(&mut self) {
        self.is_running = false;
        self.idle_ticks = 0;
    }
}

impl Driver {
    /// Runs on every tick.
    pub(super) fn manage_disk_space(&mut self) -> Result<()> {
        let wal = self.log.wal();
        self.disk.measure(&*self.engine, self.tail.bytes() as u64, wal.stats().disk_full);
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
