//! The owner's part when this node's state may be wrong: nobody reads it, and another takes its place.
//!
//! The log has nothing to do with it. It is chained by hashes, so this node goes on confirming writes;
//! and the new state is brought up from it.

use std::sync::Arc;

use replication::Index;

use super::{Driver, Failure, Installed};
use crate::log::pins::Hold;
use crate::store::apply::Task;
use crate::store::engine::Engine;
use crate::view::Doubt;
use crate::write::WriteError;

impl Driver {
    /// Nobody reads this node's state from now on, also after a restart.
    pub(super) fn begin_to_doubt(&mut self, doubt: Doubt) {
        tracing::error!(%doubt, "node quarantined; rejecting reads");
        self.generations.distrust(true);
        self.doubt = Some(doubt);
    }

    /// Takes what was found out about `of`.
    pub(super) fn handle_found(&mut self, of: &Arc<dyn Engine>, doubt: Option<Doubt>) {
        match doubt {
            // It was replaced meanwhile, and the new one is complete when the log says so.
            _ if !Arc::ptr_eq(of, &self.engine) || self.doubt == Some(Doubt::Unfinished) => (),
            Some(doubt) => self.begin_to_doubt(doubt),
            None => self.end_doubt(),
        }
    }

    /// It is right by now.
    pub(super) fn end_doubt(&mut self) {
        if self.doubt.take().is_some() {
            tracing::info!("quarantine lifted; serving reads again");
            self.generations.distrust(false);
        }
    }

    /// A state of which part cannot be read gives way: to that of another member, or to what a node alone
    /// makes of its log. False if there is neither.
    pub(super) fn replace_damaged(&mut self, of: &Arc<dyn Engine>) -> Result<bool, Failure> {
        if !Arc::ptr_eq(of, &self.engine) || matches!(self.doubt, Some(Doubt::Wrong(_))) {
            return Ok(true);
        }
        let is_alone = self.config.replication.others(&self.node).is_empty();
        if is_alone && self.upkeep.first > Index(1) {
            return Ok(false);
        }
        self.begin_to_doubt(Doubt::Wrong(self.applied));
        if is_alone {
            let (name, empty) = self.generations.create(&self.config.replication.group)?;
            let (applied, hold) = (empty.applied(), self.holds.hold(Index::ZERO));
            self.handle_rebuilt(Installed { name, engine: Arc::new(empty), applied }, hold)?;
        }
        Ok(true)
    }

    /// Goes on serving what can be read.
    pub(super) fn get_stuck(&mut self) {
        self.is_stuck = true;
        self.fault = Some(WriteError::Damaged.to_string().into());
    }

    /// Takes a state of another member in place of the own one. What the log has beyond is carried out
    /// again; until then nobody reads.
    pub(super) fn handle_rebuilt(
        &mut self,
        installed: Installed,
        hold: Hold,
    ) -> Result<(), Failure> {
        let Installed { name, engine, applied } = installed;
        let at = applied.head.index();
        let has_the_rest = self.upkeep.first <= at.next() && at <= self.core.commit();
        if self.doubt.is_none() || !has_the_rest {
            self.upkeep.discard(&self.generations, &name, engine);
            return Ok(());
        }
        let former_name = self.generations.current()?;
        self.generations.choose(&name)?;
        let former = std::mem::replace(&mut self.engine, Arc::clone(&engine));
        self.upkeep.set_aside(former_name, former, at);
        self.hand_over_engine(Task::Rebuilt(engine))?;
        self.sent = self.sent.max(at);
        self.resyncs.rebuild += 1;
        self.doubt = Some(Doubt::Unfinished);
        self.rebuilding = Some(hold);
        Ok(())
    }

    /// The new state is as far as the former one was.
    pub(super) fn on_rebuilt(&mut self, through: Index) {
        self.on_applied(through);
        self.rebuilding = None;
        self.end_doubt();
    }
}
