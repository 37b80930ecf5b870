//! Quarantine: stops reads while the state may be wrong, and swaps in a rebuilt engine.
//!
//! The log is protected by its hash chain and stays valid. The node therefore keeps acknowledging
//! writes, and replays the log into the new engine.

use std::sync::Arc;

use replication::Index;

use super::{Driver, Result};
use crate::log::pins::LogPin;
use crate::store::apply::ApplyTask;
use crate::store::engine::Engine;
use crate::store::engine::generations::InstalledSnapshot;
use crate::view::Quarantine;
use crate::write::WriteError;

impl Driver {
    /// Stops serving reads, also after a restart.
    pub(super) fn start_quarantine(&mut self, quarantine: Quarantine) {
        tracing::error!(%quarantine, "node quarantined; rejecting reads");
        self.generations.set_quarantined(true);
        self.pause.cancel();
        self.quarantine = Some(quarantine);
    }

    /// Applies the result of a divergence check of `target`.
    pub(super) fn handle_verdict(
        &mut self,
        target: &Arc<dyn Engine>,
        quarantine: Option<Quarantine>,
    ) {
        // Ignore a verdict about a replaced engine. A rebuild ends when its replay finishes.
        if !Arc::ptr_eq(target, &self.engine) || self.quarantine == Some(Quarantine::Rebuilding) {
            return;
        }
        match quarantine {
            Some(quarantine) => self.start_quarantine(quarantine),
            None => self.end_quarantine(),
        }
    }

    pub(super) fn end_quarantine(&mut self) {
        if self.quarantine.take().is_some() {
            tracing::info!("quarantine lifted; serving reads again");
            self.generations.set_quarantined(false);
        }
    }

    /// Replaces a corrupt engine with another member's snapshot or, on a single node, by replaying
    /// the whole log. Returns false if neither is possible.
    pub(super) fn replace_corrupt(&mut self, target: &Arc<dyn Engine>) -> Result<bool> {
        if !Arc::ptr_eq(target, &self.engine)
            || matches!(self.quarantine, Some(Quarantine::Corrupt(_)))
        {
            return Ok(true);
        }
        let is_alone = self.membership.roster().other_voters().next().is_none();
        // A replay that has failed would fail again.
        if is_alone && (self.maintenance.first > Index(1) || self.rebuilding.is_some()) {
            return Ok(false);
        }
        self.start_quarantine(Quarantine::Corrupt(self.applied));
        if is_alone {
            let (name, empty) = self.generations.create(&self.config.replication.group)?;
            let applied = empty.applied();
            let log_pin = self.pins.pin(Index::ZERO);
            self.handle_rebuilt(
                InstalledSnapshot { name, engine: Arc::new(empty), applied },
                log_pin,
            )?;
        }
        Ok(true)
    }

    /// Rejects writes but keeps serving the keys that are readable.
    pub(super) fn mark_unrecoverable(&mut self) {
        self.is_unrecoverable = true;
        self.fault = Some(WriteError::Corrupt.to_string().into());
    }

    /// Switches to a rebuilt engine. The quarantine lasts until the log has been replayed into it.
    pub(super) fn handle_rebuilt(
        &mut self,
        installed: InstalledSnapshot,
        log_pin: LogPin,
    ) -> Result<()> {
        let at = installed.applied.head.index();
        let can_replay = self.maintenance.first <= at.next() && at <= self.core.commit();
        if self.quarantine.is_none() || !can_replay {
            self.generations.discard(installed);
            return Ok(());
        }
        let InstalledSnapshot { name, engine, .. } = installed;
        let former_name = self.generations.current();
        self.make_current(&name, &*engine)?;
        let former = std::mem::replace(&mut self.engine, Arc::clone(&engine));
        self.maintenance.retire_engine(former_name, former, at);
        self.switch_engine(ApplyTask::Rebuilt(engine))?;
        self.sent = self.sent.max(at);
        self.resyncs.rebuild += 1;
        self.quarantine = Some(Quarantine::Rebuilding);
        self.rebuilding = Some(log_pin);
        Ok(())
    }

    pub(super) fn on_rebuilt(&mut self, through: Index) {
        self.on_applied(through);
        self.rebuilding = None;
        self.end_quarantine();
    }
}
