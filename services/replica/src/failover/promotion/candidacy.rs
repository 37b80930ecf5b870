//! Tracks whether this node is campaigning, so that other members defer to it.
//!
//! Each promise waits for an fsync. Meanwhile the group has no primary, and other members would
//! start competing campaigns. This is only an optimization: safety rests on the promises alone.

use std::time::{Duration, Instant};

use tokio::sync::watch;

/// Time for which others defer to a campaign. It is limited because the candidate's disk may hang.
const PRECEDENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The start time of this node's current campaign. Clones share it.
#[derive(Clone, Default)]
pub(super) struct CampaignState(watch::Sender<Option<Instant>>);

/// Ends the campaign when dropped.
pub(super) struct CampaignGuard<'a>(&'a CampaignState);

impl CampaignState {
    pub(super) fn begin(&self, now: Instant) -> CampaignGuard<'_> {
        self.0.send_replace(Some(now));
        CampaignGuard(self)
    }

    pub(super) fn has_precedence(&self, now: Instant) -> bool {
        self.0.borrow().is_some_and(|since| now < since + PRECEDENCE_TIMEOUT)
    }
}

impl Drop for CampaignGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use chassis::clock::Clock;

    use super::*;

    #[test]
    fn stalled_or_ended_campaign_loses_precedence() {
        let campaign = CampaignState::default();
        let now = Clock::default().now();
        let run = campaign.begin(now);
        assert!(campaign.has_precedence(now + PRECEDENCE_TIMEOUT / 2));
        assert!(!campaign.has_precedence(now + PRECEDENCE_TIMEOUT));
        drop(run);
        assert!(!campaign.has_precedence(now));
    }
}
