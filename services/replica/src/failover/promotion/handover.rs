//! Moves the primary role away from a node whose disk is stalled or full.
//!
//! The primary stays unless a majority is healthy, so a fault that all members share causes no
//! elections. Nothing here waits for the local disk or the driver.

use std::time::Duration;

use chassis::jobs::Job;
use chassis::progress::{Cause, Progress};
use tokio::time::sleep;

use super::{Promotion, Result};
use crate::config::Role;
use crate::store::disk_space::DiskSpace;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a switchover from a stalled primary waits for the successor to catch up.
const STALLED_GRACE: Duration = Duration::from_secs(1);

/// The signals that show whether this node can persist writes.
#[derive(Clone)]
pub(crate) struct DiskHealth {
    pub(crate) progress: Progress,
    pub(crate) space: DiskSpace,
}

impl DiskHealth {
    pub(super) fn is_impaired(&self) -> bool {
        self.space.is_low() || self.progress.is_stalled_by(Cause::Disk)
    }
}

impl Promotion {
    /// Runs the job `switchover`.
    pub(crate) async fn leave_impaired_disk(self, job: Job) {
        loop {
            // An attempt pauses the writes that still work, such as deletes.
            let has_failed = job.run(self.switch_over_if_impaired()).await.is_err();
            sleep(if has_failed { 4 * CHECK_INTERVAL } else { CHECK_INTERVAL }).await;
        }
    }

    async fn switch_over_if_impaired(&self) -> Result<()> {
        if self.view.borrow().role != Role::Primary || !self.disk.is_impaired() {
            return Ok(());
        }
        let epoch = self.view.borrow().epoch;
        let statuses = self.poll_members().await;
        let healthy = statuses.iter().filter(|status| !status.is_impaired && !status.is_filling);
        let is_majority = healthy.clone().count() > self.members.others().div_ceil(2);
        // A blocked driver remains the primary of its epoch after it has been replaced.
        let is_replaced = statuses.iter().any(|status| status.epoch > epoch);
        if !is_majority || is_replaced {
            return Ok(());
        }
        let Some(successor) = healthy.max_by_key(|status| status.last) else { return Ok(()) };
        let to = self.members.name(successor.member);
        tracing::warn!(to, "the primary's disk is stalled or full; switching over");
        self.switch_over(Some(&to), self.clock.now() + SWITCHOVER_TIMEOUT).await.map(drop)
    }

    /// Resolves when a switchover to `to` should stop waiting for this node's disk: during a stall,
    /// or after half of `limit` if `to` has every entry. The election is safe at any time, but the
    /// pending writes end with an unknown outcome.
    pub(super) async fn disk_blocks_switchover(&self, to: &str, limit: Duration) {
        let stalled = async {
            sleep(STALLED_GRACE).await;
            self.disk.progress.stalled_by(Cause::Disk).await;
        };
        let overtaken = async {
            sleep(limit / 2).await;
            let member = self.members.roster().find(to)?.id;
            let mut views = self.view.clone();
            let has_all = views.wait_for(|view| view.durable_on(member) >= Some(view.head.index()));
            has_all.await.ok().map(drop)
        };
        tokio::select! {
            () = stalled => (),
            Some(()) = overtaken => (),
        }
    }
}
