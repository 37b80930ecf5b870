//! `SENTINEL FAILOVER`, which starts the replica's own switchover.
//!
//! As in Redis, the reply means that the failover has started. The client learns the result from the
//! event `+switch-master`, or by asking for the primary.

use std::sync::Arc;

use api::auth::Role;
use chassis::Caller;
use redis::{Error, Topology};
use runtime::Spawn as _;

use super::Server;
use crate::failover::promotion::PromotionError;

impl Server {
    pub(super) fn start_failover(
        self: &Arc<Self>,
        caller: &Caller,
        topology: &Topology,
    ) -> Result<(), Error> {
        if caller.may_all(Role::Admin).is_err() {
            return Err(Error::new("NOPERM a failover needs the role `admin` without prefixes"));
        }
        let Ok(in_progress) = Arc::clone(&self.failover_lock).try_lock_owned() else {
            return Err(Error::new("INPROG Failover already in progress"));
        };
        let has_majority = topology.reachable_voters > topology.voters / 2;
        if topology.voters < 2 || !has_majority {
            return Err(Error::new("NOGOODSLAVE No suitable replica to promote"));
        }
        if !self.replica.shared.promotion.elects() {
            return Err(Error::new(format_args!("NOGOODSLAVE {}", PromotionError::NotElecting)));
        }
        tracing::info!(token = caller.name(), "a Redis client has requested a failover");
        let server = Arc::clone(self);
        let primary = topology.primary.clone();
        self.tasks.spawn_for_request_until("redis_failover", self.stop.clone(), async move {
            let deadline = server.replica.deadline_or_default(None);
            match server.replica.shared.promotion.replace(primary.as_deref(), deadline).await {
                Ok(primary) => tracing::info!(primary, "the requested failover is complete"),
                Err(error) => tracing::warn!(%error, "the requested failover has failed"),
            }
            drop(in_progress);
        });
        Ok(())
    }
}
