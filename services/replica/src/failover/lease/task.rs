//! The task that keeps the lease while this node leads, and seeks it when nobody does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use chassis::{Context, StartError};
use replication::Epoch;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::key::{Held, Holder, Key, Seen, name};
use super::{Known, Lease, Terms};
use crate::config::{Config, Failover, Member};
use crate::failover::promotion::{Promotion, Prospect};
use crate::peer::refuses;
use crate::view::{Side, View};

/// How long a promotion may take before others try.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Rounds in which a member that has more may come forward by itself.
const ROUNDS_LEFT: u32 = 3;

/// What this node is, as far as the lease is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Situation {
    Leads,
    /// The log streams from a primary.
    Follows,
    /// Neither.
    Alone,
    /// It has stopped following for good, or its state may be wrong: others should lead.
    Halted,
}

impl Situation {
    fn of(view: &View) -> Self {
        match view.side {
            _ if view.fault.is_some() => Self::Halted,
            Side::Primary { .. } => Self::Leads,
            // It leads only if it has what the others lack, and they ask it to.
            Side::Replica { connected: false, .. } if view.doubt.is_some() => Self::Halted,
            Side::Replica { connected: true, .. } => Self::Follows,
            Side::Replica { .. } => Self::Alone,
        }
    }
}

/// The task.
pub(crate) struct Keeper {
    key: Key,
    others: Vec<Member>,
    promotion: Promotion,
    view: watch::Receiver<Arc<View>>,
    clock: Clock,
    known: watch::Sender<Known>,
    held: Option<Held>,
    /// The newest epoch that this node knew when it last had a primary.
    epoch: Epoch,
    /// Since when it has none.
    alone_since: Option<Instant>,
    /// Rounds in which another member had more than this one and did not come forward.
    behind: u32,
}

impl Keeper {
    /// The task and what it lets others know, if the group's primary needs a lease.
    pub(crate) fn configured(
        context: &Context<Config>,
        promotion: &Promotion,
        view: &watch::Receiver<Arc<View>>,
    ) -> Result<Option<(Self, Lease)>, StartError> {
        let replication = &context.config.replication;
        // A follower is not a member: it must neither take the lease nor campaign.
        if replication.failover != Failover::Lease || replication.follows() {
            return Ok(None);
        }
        let coordinator = context.config.lease_coordinator();
        let Some(etcd) = chassis::coordinator(&coordinator)? else { return Ok(None) };
        let own = replication.members.iter().find(|member| member.name == context.node);
        let url = own.map(|member| member.url.clone()).unwrap_or_default();
        let key = Key {
            etcd,
            name: name(&replication.group),
            holder: Holder { node: context.node.as_str().into(), url },
            terms: Terms { ttl: replication.lease_ttl() },
            clock: context.clock.clone(),
        };
        let (known, lease) = watch::channel(Known::default());
        let epoch = view.borrow().epoch;
        let keeper = Self {
            key,
            others: replication.others(&context.node),
            promotion: promotion.clone(),
            view: view.clone(),
            clock: context.clock.clone(),
            known,
            held: None,
            epoch,
            alone_since: None,
            behind: 0,
        };
        Ok(Some((keeper, Lease { known: lease })))
    }

    /// Runs until told to stop. `draining` ends this node's claim: the others take over as soon as it
    /// serves them no more.
    pub(crate) async fn run(mut self, draining: CancellationToken) {
        draining.run_until_cancelled(self.keep()).await;
        self.forget();
        if let Some(held) = self.held.take() {
            self.key.release(held).await;
        }
    }

    async fn keep(&mut self) {
        loop {
            let situation = Situation::of(&self.view.borrow());
            let (seen, pause) = match situation {
                Situation::Leads => self.lead().await,
                Situation::Follows => self.follow().await,
                Situation::Alone => self.seek().await,
                Situation::Halted => (None, self.key.terms.ttl),
            };
            self.wait(situation, seen, pause).await;
        }
    }

    /// Waits for `pause`, or until this node's situation has changed, or the key that was `seen`.
    async fn wait(&self, situation: Situation, seen: Option<Seen>, pause: Duration) {
        let mut view = self.view.clone();
        let moved = async {
            if view.wait_for(|view| Situation::of(view) != situation).await.is_err() {
                // The owner has stopped, and so will this.
                std::future::pending::<()>().await;
            }
        };
        let changed = async {
            match seen {
                Some(seen) => self.key.changed(&seen).await,
                None => std::future::pending().await,
            }
        };
        // A primary that nobody follows may have a successor that has no reason to call.
        let ask = async {
            if situation == Situation::Leads && self.is_left() {
                self.promotion.ask_whether_it_is_over().await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = moved => (),
            () = changed => (),
            () = ask => (),
            () = tokio::time::sleep(pause) => (),
        }
    }

    fn is_left(&self) -> bool {
        match &self.view.borrow().side {
            Side::Primary { replicas, .. } => replicas.iter().any(|(_, it)| !it.connected),
            Side::Replica { .. } => false,
        }
    }

    /// Renews the lease, or takes it once it is free.
    async fn lead(&mut self) -> (Option<Seen>, Duration) {
        self.met_primary();
        match self.hold().await {
            Ok(None) => (None, self.key.terms.renew_every()),
            Ok(seen) => (seen, self.key.terms.patience()),
            Err(error) => {
                self.not_reached(&error);
                (None, self.key.terms.renew_every() / 2)
            }
        }
    }

    /// Returns the key if somebody else has it.
    async fn hold(&mut self) -> Result<Option<Seen>, client::Error> {
        if let Some(held) = self.held {
            self.held = self.key.renew(held).await?;
            if let Some(held) = self.held {
                self.holds(held);
                return Ok(None);
            }
            tracing::warn!("primary lease lost; async and semi writes now wait for a quorum");
            self.forget();
        }
        let seen = self.key.read().await?;
        self.saw(&seen);
        if !self.is_free(&seen).await {
            return Ok(Some(seen));
        }
        self.held = self.key.take(&seen).await?;
        match self.held {
            Some(held) => {
                tracing::info!(key = self.key.name, "acquired the primary lease");
                self.holds(held);
                Ok(None)
            }
            None => Ok(Some(seen)),
        }
    }

    /// Gives back what this node had as a primary, now that there is another one.
    async fn follow(&mut self) -> (Option<Seen>, Duration) {
        self.met_primary();
        if let Some(held) = self.held.take() {
            self.forget();
            self.key.release(held).await;
        }
        match self.key.read().await {
            Ok(seen) => self.saw(&seen),
            Err(error) => self.not_reached(&error),
        }
        (None, self.key.terms.ttl)
    }

    fn met_primary(&mut self) {
        self.epoch = self.view.borrow().epoch;
        self.alone_since = None;
        self.behind = 0;
    }

    /// Sees to it that the group gets a primary.
    async fn seek(&mut self) -> (Option<Seen>, Duration) {
        let now = self.clock.now();
        let is_late = *self.alone_since.get_or_insert(now) + 2 * self.key.terms.ttl <= now;
        let epoch = self.view.borrow().epoch;
        if self.epoch != epoch {
            // Whoever was promised this epoch is about to lead in it.
            self.epoch = epoch;
            return (None, self.soon(self.key.terms.renew_every()));
        }
        match self.seek_lease(is_late).await {
            Ok(Some(taken)) => (Some(taken), self.key.terms.patience()),
            Ok(None) => (None, self.soon(self.key.terms.renew_every() / 2)),
            Err(error) => {
                self.not_reached(&error);
                if is_late {
                    // By now a lease that nobody can renew is over, too.
                    self.promotion.find_primary().await;
                    self.epoch = self.view.borrow().epoch;
                }
                (None, self.soon(self.key.terms.ttl))
            }
        }
    }

    /// Takes the lease if it is free and nobody should have it rather. Returns the key if it is not.
    ///
    /// A primary that reaches the coordinator and no quorum would renew it for ever. So a majority that
    /// has been without a primary for long takes it all the same.
    async fn seek_lease(&mut self, is_late: bool) -> Result<Option<Seen>, client::Error> {
        let seen = self.key.read().await?;
        self.saw(&seen);
        let is_free = self.is_free(&seen).await;
        if !is_free && !is_late {
            return Ok(Some(seen));
        }
        match self.promotion.prospect().await {
            Prospect::Open => self.run_for(&seen, is_free).await?,
            Prospect::Behind(member) => self.yield_to(&member).await,
            Prospect::Led | Prospect::Unknown(_) => (),
        }
        Ok((!is_free).then_some(seen))
    }

    /// Whether nobody has the key who may be a primary.
    async fn is_free(&self, seen: &Seen) -> bool {
        let Some(holder) = seen.leased_by() else { return true };
        if *holder == self.key.holder.node {
            // From before a restart, or an answer that was lost.
            return true;
        }
        match self.others.iter().find(|member| *member.name == **holder) {
            // A process that has ended need not be waited for.
            Some(member) => refuses(&member.peer_url, self.key.terms.patience()).await,
            None => false,
        }
    }

    /// Takes the lease, then asks for the promises.
    async fn run_for(&mut self, seen: &Seen, is_free: bool) -> Result<(), client::Error> {
        let Some(mut held) = self.key.take(seen).await? else {
            tracing::debug!("another member acquired the primary lease first");
            return Ok(());
        };
        if !is_free {
            // Its former holder counts on what it last renewed.
            held.certain.from = self.clock.now() + self.key.terms.ttl;
        }
        self.held = Some(held);
        self.holds(held);
        let former = seen.holder.as_deref();
        tracing::info!(former, "group has no primary; acquired the lease and starting an election");
        if let Err(error) = self.promotion.succeed(self.clock.now() + ATTEMPT).await {
            tracing::info!(%error, "election failed; releasing the lease");
            self.forget();
            if let Some(held) = self.held.take() {
                self.key.release(held).await;
            }
        }
        self.epoch = self.view.borrow().epoch;
        Ok(())
    }

    /// It sees the same and should come forward. If it cannot, as when it does not reach the
    /// coordinator, it is asked to.
    async fn yield_to(&mut self, member: &str) {
        self.behind += 1;
        if self.behind > ROUNDS_LEFT {
            self.behind = 0;
            let asked = self.promotion.step_aside(Some(member), self.clock.now() + ATTEMPT).await;
            if let Err(error) = asked {
                tracing::info!(member, %error, "cannot promote the most up-to-date member");
            }
        }
    }

    /// A pause that differs from the others'.
    fn soon(&self, pause: Duration) -> Duration {
        pause.mul_f64(rand::random_range(0.5..1.0))
    }

    fn holds(&self, held: Held) {
        self.known.send_replace(Known {
            holder: Some(Arc::clone(&self.key.holder.node)),
            certain: Some(held.certain),
            problem: None,
        });
    }

    fn saw(&self, seen: &Seen) {
        self.known.send_modify(|known| {
            known.holder.clone_from(&seen.holder);
            known.problem = None;
        });
    }

    /// What was certain stays so until its time is over.
    fn not_reached(&self, error: &client::Error) {
        tracing::debug!(%error, "lease request to the coordinator failed");
        self.known.send_modify(|known| known.problem = Some(error.to_string().into()));
    }

    fn forget(&self) {
        self.known.send_modify(|known| known.certain = None);
    }
}
