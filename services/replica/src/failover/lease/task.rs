//! The lease task: renews the lease on the primary, and competes for it when there is no primary.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use chassis::progress::{Cause, Progress};
use chassis::{Context, StartError};
use replication::Epoch;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::holder::LeaseHolder;
use super::key::{KeyState, LeaseKey};
use super::{Lease, LeaseState, LeaseTiming};
use crate::config::{Failover, Settings};
use crate::failover::promotion::{ElectionOutlook, Promotion};
use crate::membership::{Membership, own_member};
use crate::peer::is_refused;
use crate::view::{NodeStatus, RoleState, View};

/// Time limit of a promotion, after which other members may try.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Rounds to wait for a more up-to-date member to campaign by itself.
const YIELD_ROUNDS: u32 = 3;
/// Time for which a primary that lost its majority campaigns only on request. A node that can
/// dial the members but cannot be dialed would otherwise win again.
const RESIGNATION_PAUSE: Duration = Duration::from_secs(30);

/// The state of this node, as it concerns the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeState {
    Primary,
    /// Connected to a primary.
    Following,
    /// A replica without a primary.
    NoPrimary,
    /// Replication has halted or the state is quarantined, so this node should not campaign.
    Halted,
}

impl NodeState {
    fn of(view: &View) -> Self {
        match view.role_state {
            _ if view.fault.is_some() => Self::Halted,
            RoleState::Primary { .. } => Self::Primary,
            // It becomes the primary only on request, if it has entries that the others lack.
            RoleState::Replica { connected: false, .. } if view.quarantine.is_some() => {
                Self::Halted
            }
            RoleState::Replica { connected: true, .. } => Self::Following,
            RoleState::Replica { .. } => Self::NoPrimary,
        }
    }

    /// Resolves when the node is in another state.
    async fn ended(
        self,
        views: watch::Receiver<Arc<View>>,
        mut status: watch::Receiver<NodeStatus>,
    ) {
        // The status has all fields that the state depends on, but the view may be newer.
        if status.wait_for(|_| Self::of(&views.borrow()) != self).await.is_err() {
            // The driver has stopped, and the lease task is about to.
            std::future::pending::<()>().await;
        }
    }
}

pub(crate) struct LeaseTask {
    key: LeaseKey,
    membership: Membership,
    promotion: Promotion,
    view: watch::Receiver<Arc<View>>,
    status: watch::Receiver<NodeStatus>,
    clock: Clock,
    holder: LeaseHolder,
    /// The latest epoch that this task has observed.
    epoch: Epoch,
    /// The time at which this node lost its primary.
    no_primary_since: Option<Instant>,
    /// Rounds in which a more up-to-date member did not campaign.
    yielded_rounds: u32,
    progress: Progress,
    /// The time at which this task first observed the current epoch as its primary.
    primary_since: Option<(Epoch, Instant)>,
    /// The end of the [`RESIGNATION_PAUSE`].
    resigned_until: Option<Instant>,
}

impl LeaseTask {
    /// Returns the task and the handle to its state, if this node uses a lease.
    pub(crate) fn configured(
        context: &Context<Settings>,
        promotion: &Promotion,
        membership: &Membership,
        view: &watch::Receiver<Arc<View>>,
        status: &watch::Receiver<NodeStatus>,
    ) -> Result<Option<(Self, Lease)>, StartError> {
        let replication = &context.config.replication;
        // A follower is not a member: it must neither take the lease nor campaign.
        if replication.failover != Failover::Lease || replication.follows() {
            return Ok(None);
        }
        let coordinator = context.config.lease_coordinator();
        let Some(etcd) = coordinator.client(context)? else {
            return Ok(None);
        };
        let url = own_member(context).url;
        let key = LeaseKey::new(
            etcd,
            replication.lease_key(),
            &context.node,
            url,
            LeaseTiming { ttl: replication.lease_ttl() },
            context.clock.clone(),
        );
        let (state, lease) = watch::channel(LeaseState::default());
        let epoch = view.borrow().epoch;
        let task = Self {
            holder: LeaseHolder::new(Arc::clone(&key.node), state),
            key,
            membership: membership.clone(),
            promotion: promotion.clone(),
            view: view.clone(),
            status: status.clone(),
            clock: context.clock.clone(),
            epoch,
            no_primary_since: None,
            yielded_rounds: 0,
            progress: context.progress().clone(),
            primary_since: None,
            resigned_until: None,
        };
        Ok(Some((task, Lease { state: lease })))
    }

    /// Runs until the node drains, then releases the lease so that another member can take over.
    pub(crate) async fn run(mut self, draining: CancellationToken) {
        draining.run_until_cancelled(self.run_loop()).await;
        self.release().await;
    }

    async fn run_loop(&mut self) {
        loop {
            let node_state = NodeState::of(&self.view.borrow());
            let (observed, pause) = match node_state {
                NodeState::Primary if self.has_lost_majority() => self.resign().await,
                _ if self.progress.is_stalled_by(Cause::Disk) => self.abstain().await,
                NodeState::NoPrimary if self.resigned_until > Some(self.clock.now()) => {
                    self.abstain().await
                }
                // It keeps any lease until it follows its successor, so that no rival campaigns.
                NodeState::NoPrimary if self.promotion.is_stopping() => {
                    (None, self.key.timing.renew_interval())
                }
                NodeState::Primary => self.lead().await,
                NodeState::Following => self.follow().await,
                NodeState::NoPrimary => self.seek().await,
                NodeState::Halted => self.abstain().await,
            };
            self.wait(node_state, observed, pause).await;
        }
    }

    /// Waits for `pause`, or until this node's state or the `observed` key changes. Meanwhile, a
    /// primary renews its lease.
    async fn wait(&mut self, node_state: NodeState, observed: Option<KeyState>, pause: Duration) {
        let is_primary = node_state == NodeState::Primary;
        let may_be_superseded = is_primary && self.has_disconnected_replica();
        // A primary that abstains keeps a lease only until it may release it.
        let must_renew = is_primary && self.holder.has_lease() && !self.must_abstain();
        let key_changed = async {
            match observed {
                Some(observed) => self.key.changed(&observed).await,
                None => std::future::pending().await,
            }
        };
        // Disconnected replicas may follow a successor that will never contact this node.
        let check_epoch = async {
            if may_be_superseded {
                self.promotion.step_down_if_superseded().await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = node_state.ended(self.view.clone(), self.status.clone()) => (),
            () = self.holder.renew_until_lost(&self.key), if must_renew => (),
            () = key_changed => (),
            () = check_epoch => (),
            () = tokio::time::sleep(pause) => (),
        }
    }

    /// Returns whether a stalled disk or a recent resignation keeps this node from leading.
    fn must_abstain(&self) -> bool {
        self.progress.is_stalled_by(Cause::Disk) || self.resigned_until > Some(self.clock.now())
    }

    fn has_disconnected_replica(&self) -> bool {
        match &self.view.borrow().role_state {
            RoleState::Primary { replicas, .. } => {
                replicas.iter().any(|(_, progress)| !progress.connected)
            }
            RoleState::Replica { .. } => false,
        }
    }

    /// A stall may date from before the election, so a new primary first gets time to connect.
    fn has_lost_majority(&mut self) -> bool {
        let view = self.view.borrow();
        let now = self.clock.now();
        self.primary_since.take_if(|(epoch, _)| *epoch != view.epoch);
        let (_, since) = *self.primary_since.get_or_insert((view.epoch, now));
        !view.is_connected()
            && now >= since + 2 * self.key.timing.ttl
            && self.progress.is_stalled_by(Cause::Quorum)
    }

    /// Steps down, like a Raft leader with CheckQuorum. This also releases a connected minority.
    async fn resign(&mut self) -> (Option<KeyState>, Duration) {
        tracing::warn!("primary has no majority; stepping down and releasing the lease");
        self.promotion.step_down();
        self.resigned_until = Some(self.clock.now() + RESIGNATION_PAUSE);
        self.abstain().await
    }

    /// Leaves the lease to the other members.
    async fn abstain(&mut self) -> (Option<KeyState>, Duration) {
        self.release().await;
        self.no_primary_since = None;
        (None, self.key.timing.renew_interval())
    }

    /// Takes the lease once it is free. [`Self::wait`] renews it.
    async fn lead(&mut self) -> (Option<KeyState>, Duration) {
        self.reset_search();
        let interval = self.key.timing.renew_interval();
        if self.holder.has_lease() {
            return (None, interval);
        }
        match self.acquire().await {
            Ok(observed) => (observed, interval),
            Err(error) => {
                self.holder.publish_error(&error);
                (None, interval / 2)
            }
        }
    }

    /// Acquires the lease. Returns the key's state if another node holds it.
    async fn acquire(&mut self) -> Result<Option<KeyState>, client::Error> {
        let observed = self.key.read().await?;
        self.holder.publish_holder(&observed);
        let is_free = self.is_free(&observed).await;
        if !is_free {
            return Ok(Some(observed));
        }
        let Some(held) = self.key.take(&observed, is_free).await? else {
            return Ok(Some(observed));
        };
        tracing::info!(key = self.key.name, "acquired the primary lease");
        self.holder.adopt(held);
        self.holder.publish_validity();
        Ok(None)
    }

    /// Releases any lease that this node held as the primary, and reads the current holder.
    async fn follow(&mut self) -> (Option<KeyState>, Duration) {
        self.reset_search();
        if self.holder.has_lease() {
            self.release().await;
        }
        tokio::select! {
            read = self.key.read() => match read {
                Ok(observed) => self.holder.publish_holder(&observed),
                Err(error) => self.holder.publish_error(&error),
            },
            // A slow coordinator must not delay the search for a primary.
            () = NodeState::Following.ended(self.view.clone(), self.status.clone()) => (),
        }
        (None, self.key.timing.ttl)
    }

    fn reset_search(&mut self) {
        self.resigned_until = None;
        self.epoch = self.view.borrow().epoch;
        self.no_primary_since = None;
        self.yielded_rounds = 0;
    }

    /// Runs one round of the search for a primary.
    async fn seek(&mut self) -> (Option<KeyState>, Duration) {
        let now = self.clock.now();
        let late_at = *self.no_primary_since.get_or_insert(now) + 2 * self.key.timing.ttl;
        let epoch = self.view.borrow().epoch;
        if self.epoch != epoch {
            // The candidate that was promised this epoch is about to lead.
            self.epoch = epoch;
            return (None, Self::jittered(self.key.timing.renew_interval()));
        }
        match self.seek_lease(now >= late_at).await {
            Ok(Some(taken)) => (Some(taken), self.key.timing.renew_interval()),
            Ok(None) => (None, Self::jittered(self.key.timing.renew_interval() / 2)),
            Err(error) => {
                self.holder.publish_error(&error);
                if self.clock.now() >= late_at {
                    // By now, a lease that cannot be renewed has expired.
                    self.promotion.find_primary().await;
                    self.epoch = self.view.borrow().epoch;
                }
                (None, Self::jittered(self.key.timing.ttl))
            }
        }
    }

    /// Campaigns if the lease is free and no member is more up to date. Returns the key's state if
    /// the lease is taken.
    ///
    /// A primary that reaches the coordinator but no quorum would renew forever, so a majority that
    /// has long been without a primary preempts its lease.
    async fn seek_lease(&mut self, is_late: bool) -> Result<Option<KeyState>, client::Error> {
        let observed = self.key.read().await?;
        self.holder.publish_holder(&observed);
        let is_free = self.is_free(&observed).await;
        if !is_free && !is_late {
            return Ok(Some(observed));
        }
        match self.promotion.outlook().await {
            ElectionOutlook::Open => self.campaign(&observed, is_free).await?,
            ElectionOutlook::Behind(member) => self.yield_to(&member).await,
            ElectionOutlook::HasPrimary | ElectionOutlook::Unknown(_) => (),
        }
        Ok((!is_free).then_some(observed))
    }

    /// Returns whether the key has no holder that could still be a primary.
    async fn is_free(&mut self, observed: &KeyState) -> bool {
        let Some(holder) = observed.leased_by() else { return true };
        if *holder == self.key.node {
            // Left from before a restart, or from a request whose response was lost.
            return true;
        }
        let roster = self.membership.roster();
        match roster.find(holder) {
            // The lease of an exited process need not expire first.
            Some(member) => is_refused(&member.peer_url, self.key.timing.shortcut_timeout()).await,
            None => false,
        }
    }

    /// Acquires the lease, then runs an election.
    async fn campaign(&mut self, observed: &KeyState, is_free: bool) -> Result<(), client::Error> {
        let epoch = self.view.borrow().epoch;
        let Some(held) = self.key.take(observed, is_free).await? else {
            tracing::debug!("another member acquired the primary lease first");
            return Ok(());
        };
        self.holder.adopt(held);
        if self.view.borrow().epoch != epoch {
            // An election would depose the candidate that was promised this epoch in the meantime.
            self.release().await;
            return Ok(());
        }
        self.holder.publish_validity();
        let former = observed.holder.as_deref();
        tracing::info!(former, "group has no primary; acquired the lease and starting an election");
        if let Err(error) = self.promotion.run_election(self.clock.now() + PROMOTION_TIMEOUT).await
        {
            tracing::info!(%error, "election failed; releasing the lease");
            self.release().await;
        }
        self.epoch = self.view.borrow().epoch;
        Ok(())
    }

    /// Waits for a more up-to-date member to campaign, then asks it to: it may be unable to reach
    /// the coordinator.
    async fn yield_to(&mut self, member: &str) {
        self.yielded_rounds += 1;
        if self.yielded_rounds > YIELD_ROUNDS {
            self.yielded_rounds = 0;
            let result = self
                .promotion
                .switch_over(Some(member), self.clock.now() + PROMOTION_TIMEOUT)
                .await;
            if let Err(error) = result {
                tracing::info!(member, %error, "cannot promote the most up-to-date member");
            }
        }
    }

    /// Adds jitter, so that members do not act in lockstep.
    fn jittered(pause: Duration) -> Duration {
        pause.mul_f64(rand::random_range(0.5..1.0))
    }

    async fn release(&mut self) {
        self.holder.release(&self.key).await;
    }
}
