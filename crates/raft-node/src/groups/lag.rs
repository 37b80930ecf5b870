//! The lag of a local replica behind the other members. `driver::lag` detects that of a follower.

use consensus::Index;
use tokio::time::Duration;

use super::Group;
use super::group::LEADER_TIMEOUT;
use crate::error::QueryError;
use crate::state_machine::StateMachine;

/// Interval at which [`Group::lagged_for`] checks a replica that lags.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl<M: StateMachine> Group<M> {
    /// Returns `Some` while this replica is known to lag behind its leader, so that proposals and
    /// linearizable reads would wait for its catch-up. The value is the time for which it has known
    /// of a committed entry that it has not applied.
    ///
    /// A replica without a leader does not lag, because no other one is known to be ahead.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        let target = (*self.catch_up.borrow())?;
        let applied = *self.applied.borrow();
        if applied >= target.newest {
            return None;
        }
        let leadership = *self.leadership.borrow();
        if leadership.leader.is_none() || leadership.term != target.term {
            return None;
        }
        Some(if applied >= target.oldest { Duration::ZERO } else { target.oldest_since.elapsed() })
    }

    /// Resolves when the [lag](Self::lag) has reached `limit`. Stays pending if the group stops.
    pub async fn lagged_for(&self, limit: Duration) {
        let mut targets = self.catch_up.clone();
        loop {
            targets.mark_unchanged();
            if self.lag().is_some_and(|lag| lag >= limit) {
                return;
            }
            let applied = *self.applied.borrow();
            let is_behind = targets.borrow().is_some_and(|target| target.newest > applied);
            if is_behind {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else if targets.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Waits until this leader has applied every entry that it has reported as committed.
    ///
    /// The followers can commit and apply an entry before the leader has synced it, and one of them
    /// then acknowledges the write. Unlike [`barrier`](Self::barrier), this call sends no message,
    /// and therefore does not confirm the leadership.
    ///
    /// # Errors
    ///
    /// Fails if the wait takes 5 s, or if this node stops leading during it.
    pub async fn catch_up_with_followers(&self) -> Result<(), QueryError> {
        let index = self.announced_commit.get();
        if *self.applied.borrow() >= index {
            return Ok(());
        }
        // Boxed to keep the slow path out of this future.
        Box::pin(self.wait_as_leader_for(index)).await
    }

    async fn wait_as_leader_for(&self, index: Index) -> Result<(), QueryError> {
        let mut applied = self.applied.clone();
        let mut leadership = self.leadership.clone();
        tokio::select! {
            biased;
            reached = applied.wait_for(|applied| *applied >= index) => {
                reached.map(drop).map_err(|_| QueryError::Stopped)
            }
            deposed = leadership.wait_for(|now| !now.is_here) => {
                Err(QueryError::NotLeader { leader: deposed.ok().and_then(|now| now.leader) })
            }
            () = tokio::time::sleep(LEADER_TIMEOUT) => Err(QueryError::NotLeader { leader: None }),
        }
    }
}
