//! Promotion of a member to primary, by Paxos-style promises from a majority.
//!
//! [`replication::promotion`] has the safety rules. This module runs the candidate's and the
//! voter's side, and the switchover from a healthy primary. [`election`] handles a group without a
//! primary, and [`epoch_recovery`] a member that has lost its promises.

mod candidacy;
mod election;
mod epoch_recovery;
mod handover;
mod planned_stop;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use erased::SortErased as _;
use replication::promotion::{Candidacy, PromiseReply, QuorumGrant, Verdict};
use replication::{Epoch, MemberId, Position};
use telemetry::metrics::Counter;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{timeout, timeout_at};

use crate::driver::{Input, RoleChange, Switchover};
use crate::encoding::{from_wire, to_wire};
use crate::peer::report::Mode;
use crate::peer::rpc::{MemberOp, MemberReply, MemberRequest, Members};
use crate::view::{RoleState, View};

use candidacy::CampaignState;
pub(crate) use election::ElectionOutlook;
use election::STRAGGLER_TIMEOUT;
pub(crate) use handover::DiskHealth;

type Result<T, E = PromotionError> = std::result::Result<T, E>;

/// Maximum number of epochs tried in one promotion. Each lost attempt reveals a newer epoch.
const ATTEMPTS: u32 = 8;

/// The reason why a promotion failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PromotionError {
    #[error(
        "the primary is fixed by replication.failover = \"static\", or this node is a non-member \
         follower; set replication.failover to \"manual\" or \"lease\" on every member, restart \
         them, and send the request to a member"
    )]
    NotElecting,
    #[error(
        "`{0}` has no vote, because it is still catching up or has been removed; choose another \
         member of `quartet replica member list`"
    )]
    NotVoter(String),
    #[error(
        "member `{member}` has newer writes, up to {position}, that may have been acknowledged; \
         promote it instead"
    )]
    Behind { member: String, position: Position },
    #[error(
        "only {responded} of {members} members responded; a promotion requires a majority, or all \
         members while the group is new or a member is recovering from a lost disk. Start the \
         other members and retry; GET /v1/replication shows members that reject this node. If a \
         majority is permanently lost, see --force-new-cluster"
    )]
    NoMajority { responded: usize, members: usize },
    #[error(
        "this node's log is new, a copy or was corrupt, so it must learn the latest epoch from \
         every other member; it is waiting for `{pending}`. Start the missing members (one that has \
         lost its disk can start with a new data directory)"
    )]
    EpochNotRecovered { pending: String },
    #[error("the switchover did not complete: {0}; retry when this node has caught up")]
    SwitchoverFailed(String),
    #[error(
        "this node was the primary, but no majority confirmed in time that it still is; check the \
         other members with GET /v1/replication and retry"
    )]
    Unconfirmed,
    #[error("another election is in progress; check GET /v1/replication and retry")]
    Contested,
    #[error("`{0}` is not a member of this replication group; see replication.members")]
    UnknownMember(String),
    #[error("`{0}` is already the primary; name another member, or omit `to`")]
    AlreadyPrimary(String),
    #[error("no other member could take over: {0}")]
    NoSuccessor(String),
    #[error("this node did not persist the new epoch in time; retry, or promote another member")]
    SlowDisk,
    #[error("the node is shutting down; retry on another node")]
    Stopped,
}

/// A member's reply to a status poll.
#[derive(Clone, Copy, Debug)]
struct MemberStatus {
    member: MemberId,
    epoch: Epoch,
    last: Position,
    is_filling: bool,
    leads: bool,
    /// It is collecting promises.
    runs: bool,
    /// It is connected to a primary.
    follows: bool,
    /// It could not serve writes as the primary.
    is_impaired: bool,
}

/// This node's role in elections. Clones share it.
#[derive(Clone)]
pub(crate) struct Promotion {
    members: Members,
    inbox: mpsc::Sender<Input>,
    view: watch::Receiver<Arc<View>>,
    clock: Clock,
    /// Serializes this node's campaigns.
    campaign_lock: Arc<Mutex<()>>,
    campaign: CampaignState,
    /// The member that last announced itself as the primary.
    announcements: watch::Sender<Option<Arc<str>>>,
    /// Counts the elections that this node has won.
    promotions: Counter,
    pending: epoch_recovery::PendingMembers,
    disk: DiskHealth,
    is_stopping: Arc<AtomicBool>,
}

impl Promotion {
    pub(crate) fn new(
        members: Members,
        inbox: mpsc::Sender<Input>,
        view: watch::Receiver<Arc<View>>,
        clock: Clock,
        promotions: Counter,
        disk: DiskHealth,
    ) -> Self {
        let announcements = watch::Sender::new(None);
        let pending = epoch_recovery::pending(&members, view.borrow().is_filling);
        Self {
            members,
            inbox,
            view,
            clock,
            campaign_lock: Arc::default(),
            campaign: CampaignState::default(),
            announcements,
            promotions,
            pending,
            disk,
            is_stopping: Arc::default(),
        }
    }

    /// Subscribes to the announcements of new primaries.
    pub(crate) fn announcements(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.announcements.subscribe()
    }

    /// Returns whether the group elects its primary.
    pub(crate) const fn elects(&self) -> bool {
        self.members.elects()
    }

    /// Returns the other voters, if this node is a voter of the same list.
    fn electorate(&self) -> Result<Vec<MemberId>> {
        let roster = self.members.roster();
        if !roster.is_voter() {
            return Err(PromotionError::NotVoter(self.members.node.clone()));
        }
        Ok(roster.other_voters().map(|voter| voter.id).collect())
    }

    /// Makes this node the primary. A healthy primary switches over first, so that no write fails.
    pub(crate) async fn promote(&self, deadline: Instant) -> Result<Epoch> {
        if !self.elects() {
            return Err(PromotionError::NotElecting);
        }
        let _guard = self.campaign_lock.lock().await;
        if self.is_stopping() {
            return Err(PromotionError::Stopped);
        }
        if let Some(epoch) = self.confirmed_epoch(deadline).await? {
            return Ok(epoch);
        }
        self.electorate()?;
        self.recover_epoch().await?;
        // A switchover needs only the primary and a majority, and must not wait for a slow member.
        let statuses = self.poll_until(STRAGGLER_TIMEOUT, |status| status.leads).await;
        let leader = statuses.iter().filter(|status| status.leads);
        if let Some(leader) = leader.max_by_key(|status| status.epoch) {
            // The primary pauses writes, and replies once this node has all of them.
            let switchover = |wait_ms| MemberOp::Switchover { wait_ms };
            let paused = self.request(leader.member, switchover, deadline).await;
            paused.map_err(PromotionError::SwitchoverFailed)?;
        } else {
            self.may_win(&statuses)?;
        }
        let newest = statuses.iter().map(|status| status.epoch).max().unwrap_or_default();
        self.run(newest, deadline).await
    }

    /// Promotes `node`, or this node by default, and returns its name.
    pub(crate) async fn promote_any(
        &self,
        node: Option<String>,
        deadline: Instant,
    ) -> Result<String> {
        if !self.elects() {
            return Err(PromotionError::NotElecting);
        }
        match node.filter(|node| *node != self.members.node) {
            Some(node) if !self.members.contains(&node) => Err(PromotionError::UnknownMember(node)),
            Some(node) => self.switch_over(Some(&node), deadline).await,
            None => self.promote(deadline).await.map(|_| self.members.node.clone()),
        }
    }

    /// Promotes `to`, or by default the most up-to-date other member, and returns its name.
    pub(crate) async fn switch_over(&self, to: Option<&str>, deadline: Instant) -> Result<String> {
        if !self.elects() {
            return Err(PromotionError::NotElecting);
        }
        match to {
            Some(to) if to == self.members.node => {
                return Err(PromotionError::AlreadyPrimary(to.to_owned()));
            }
            Some(to) if !self.members.contains(to) => {
                return Err(PromotionError::UnknownMember(to.to_owned()));
            }
            Some(to) if self.members.roster().is_learner(to) => {
                return Err(PromotionError::NotVoter(to.to_owned()));
            }
            _ => (),
        }
        let mut statuses = self.poll_members().await;
        statuses.sort_erased_by_key(|status| (status.is_impaired, std::cmp::Reverse(status.last)));
        statuses.retain(|status| to.is_none_or(|to| self.members.name(status.member) == to));
        let mut reason = "no candidate responded".to_owned();
        for status in statuses {
            match self.request(status.member, |wait_ms| MemberOp::Lead { wait_ms }, deadline).await
            {
                Ok(()) => return Ok(self.members.name(status.member)),
                Err(detail) => reason = detail,
            }
        }
        Err(PromotionError::NoSuccessor(reason))
    }

    /// Promotes the most up-to-date healthy member other than `primary`, which may be any member, and
    /// returns its name. Without a primary, every member is a candidate.
    pub(crate) async fn replace(&self, primary: Option<&str>, deadline: Instant) -> Result<String> {
        if primary == Some(&self.members.node) {
            return self.switch_over(None, deadline).await;
        }
        let mut candidates = self.poll_members().await;
        candidates.retain(|status| Some(self.members.name(status.member).as_str()) != primary);
        let best_other = candidates.iter().max_by_key(|status| (!status.is_impaired, status.last));
        let own_rank = {
            let view = self.view.borrow();
            let is_impaired = self.disk.is_impaired() || view.failure().is_some();
            (!is_impaired && self.members.roster().is_voter(), view.visible)
        };
        let better = best_other.filter(|status| (!status.is_impaired, status.last) > own_rank);
        let successor = better.map(|status| self.members.name(status.member));
        self.promote_any(successor, deadline).await
    }

    /// Sends `member` an operation and waits until it is done. `build` receives the milliseconds
    /// that remain until `deadline`.
    async fn request(
        &self,
        member: MemberId,
        build: fn(u64) -> MemberOp,
        deadline: Instant,
    ) -> Result<(), String> {
        let left = deadline.saturating_duration_since(self.clock.now());
        let operation = build(left.as_millis() as u64);
        match self.members.call(member, operation, left).await {
            Ok(MemberReply::Done) => Ok(()),
            Ok(MemberReply::Failed { detail }) => Err(detail),
            Ok(reply) => {
                Err(format!("`{}` sent an unexpected reply: {reply:?}", self.members.name(member)))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the epoch if this node is a primary that accepts writes.
    fn leads(&self) -> Option<Epoch> {
        let view = self.view.borrow();
        matches!(view.role_state, RoleState::Primary { open: true, .. }).then_some(view.epoch)
    }

    /// Like [`Self::leads`], once a majority has confirmed it. A primary may have been replaced
    /// without knowing it, and then steps down during the check.
    async fn confirmed_epoch(&self, deadline: Instant) -> Result<Option<Epoch>> {
        let Some(epoch) = self.leads() else { return Ok(None) };
        let (reader, confirmed) = oneshot::channel();
        let check = Input::CheckLeadership(reader);
        self.inbox.send(check).await.map_err(|_| PromotionError::Stopped)?;
        match timeout_at(deadline.into(), confirmed).await {
            Ok(Ok(())) => Ok(Some(epoch)),
            Ok(Err(_stepped_down)) => Ok(None),
            Err(_elapsed) => Err(PromotionError::Unconfirmed),
        }
    }

    async fn poll_members(&self) -> Vec<MemberStatus> {
        // Each request has its own timeout.
        self.poll_with_grace(Duration::MAX).await
    }

    /// Polls the other members. Once a majority has replied, each further reply may take `grace`.
    async fn poll_with_grace(&self, grace: Duration) -> Vec<MemberStatus> {
        self.poll_until(grace, |_| true).await
    }

    /// Like [`Self::poll_with_grace`], but the grace period also needs a reply that `is_awaited` accepts.
    async fn poll_until(
        &self,
        grace: Duration,
        is_awaited: fn(&MemberStatus) -> bool,
    ) -> Vec<MemberStatus> {
        let mut replies = self.members.broadcast(MemberOp::Status);
        let mut statuses = Vec::new();
        let majority = self.members.others().div_ceil(2);
        loop {
            let has_enough = statuses.len() >= majority && statuses.iter().any(is_awaited);
            let limit = if has_enough { grace } else { Duration::MAX };
            let Ok(Some((member, reply))) = timeout(limit, replies.recv()).await else {
                return statuses;
            };
            if let MemberReply::Status {
                epoch,
                last,
                leads,
                follows,
                runs,
                filling,
                impaired,
                ..
            } = reply
            {
                let epoch = Epoch(epoch);
                let last = from_wire(last);
                statuses.push(MemberStatus {
                    member,
                    epoch,
                    last,
                    is_filling: filling,
                    leads,
                    runs,
                    follows,
                    is_impaired: impaired,
                });
            }
        }
    }

    /// Simulates the election, like Raft's pre-vote: a hopeless campaign would needlessly end the
    /// current epoch.
    fn may_win(&self, statuses: &[MemberStatus]) -> Result<()> {
        let own = own_promise(&self.view.borrow());
        let mut trial = Candidacy::new(Epoch::default(), own, self.electorate()?.len());
        for status in statuses {
            let MemberStatus { last, is_filling, .. } = *status;
            trial.promised(status.member, PromiseReply { last, is_filling });
        }
        match trial.verdict() {
            Verdict::Won(_) => Ok(()),
            Verdict::Lost { ahead: Some((member, position)) } => Err(self.behind(member, position)),
            Verdict::Open | Verdict::Lost { ahead: None } => {
                // Unresponsive members could still elect this node, but they may never return.
                let furthest = statuses.iter().max_by_key(|status| status.last);
                Err(match furthest.filter(|status| own.last < status.last) {
                    Some(ahead) => self.behind(ahead.member, ahead.last),
                    None => self.no_majority(statuses.len()),
                })
            }
        }
    }

    fn behind(&self, member: MemberId, position: Position) -> PromotionError {
        PromotionError::Behind { member: self.members.name(member), position }
    }

    fn no_majority(&self, others: usize) -> PromotionError {
        let members = self.members.others() + 1;
        PromotionError::NoMajority { responded: others + 1, members }
    }

    /// Campaigns with increasing epochs until a majority promises one.
    async fn run(&self, newest: Epoch, deadline: Instant) -> Result<Epoch> {
        let _run = self.campaign.begin(self.clock.now());
        let mut newest = newest.max(self.view.borrow().epoch);
        for _ in 0..ATTEMPTS {
            let epoch = newest.next();
            let promised = timeout_at(deadline.into(), self.promise(epoch)).await;
            let own = match promised.map_err(|_elapsed| PromotionError::SlowDisk)?? {
                Ok(own) => own,
                Err(newer) => {
                    newest = newer;
                    continue;
                }
            };
            match self.collect_promises(epoch, own, deadline).await? {
                Ok(grant) => return self.lead(grant, deadline).await,
                Err(newer) => newest = newer.max(epoch),
            }
        }
        Err(PromotionError::Contested)
    }

    /// Collects promises for one epoch. If the campaign is lost, returns the newest epoch seen.
    async fn collect_promises(
        &self,
        epoch: Epoch,
        own: PromiseReply,
        deadline: Instant,
    ) -> Result<Result<QuorumGrant, Epoch>> {
        // Until this node's own promise, its log could still receive another list.
        let voters = self.electorate()?;
        let mut candidacy = Candidacy::new(epoch, own, voters.len());
        let mut replies = self.members.multicast(&voters, MemberOp::Promise { epoch: epoch.0 });
        let mut newest = epoch;
        let mut responded = 0;
        loop {
            match candidacy.verdict() {
                Verdict::Won(grant) => return Ok(Ok(grant)),
                Verdict::Lost { ahead: Some((member, position)) } => {
                    return Err(self.behind(member, position));
                }
                Verdict::Lost { ahead: None } => return Ok(Err(newest)),
                Verdict::Open => (),
            }
            let Ok(Some((member, reply))) = timeout_at(deadline.into(), replies.recv()).await
            else {
                return Err(self.no_majority(responded));
            };
            responded += 1;
            match reply {
                MemberReply::Promised { last, filling: is_filling } => {
                    candidacy.promised(member, PromiseReply { last: from_wire(last), is_filling });
                }
                MemberReply::Refused { epoch } => {
                    newest = newest.max(Epoch(epoch));
                    candidacy.refused(member);
                }
                _ => candidacy.refused(member),
            }
        }
    }

    /// Obtains this node's own promise.
    async fn promise(&self, epoch: Epoch) -> Result<Result<PromiseReply, Epoch>> {
        let (reply, promised) = oneshot::channel();
        self.change(RoleChange::Promise { epoch, reply }).await?;
        // The driver drops the reply if a newer promise supersedes this one.
        promised.await.map_err(|_| PromotionError::Contested)
    }

    async fn lead(&self, grant: QuorumGrant, deadline: Instant) -> Result<Epoch> {
        let epoch = grant.epoch();
        let (reply, accepted) = oneshot::channel();
        self.change(RoleChange::Lead { grant, reply }).await?;
        if !accepted.await.map_err(|_| PromotionError::Stopped)? {
            return Err(PromotionError::Contested);
        }
        let mut view = self.view.clone();
        let started = view.wait_for(|view| {
            matches!(view.role_state, RoleState::Primary { open: true, .. }) || view.epoch != epoch
        });
        let started =
            timeout_at(deadline.into(), started).await.map(|view| view.map(|view| view.epoch));
        match started {
            Ok(Ok(started)) if started == epoch => {
                // Spare the replicas from trying each member in turn.
                self.members.announce_primary();
                self.promotions.inc();
                Ok(epoch)
            }
            Ok(Ok(_)) | Err(_) => Err(PromotionError::Contested),
            Ok(Err(_)) => Err(PromotionError::Stopped),
        }
    }

    async fn change(&self, change: RoleChange) -> Result<()> {
        self.inbox.send(Input::Role(change)).await.map_err(|_| PromotionError::Stopped)
    }

    /// Gives up the primary role, unless the driver is overloaded or has stopped.
    pub(crate) fn step_down(&self) {
        let _ = self.inbox.try_send(Input::Role(RoleChange::StepDown));
    }

    /// Pauses writes until the candidate `to` has all of them.
    async fn pause_for(&self, to: String, deadline: Instant) -> Result<(), String> {
        let (reply, done) = oneshot::channel();
        let change = RoleChange::Switchover(Switchover { to, deadline, reply });
        self.change(change).await.map_err(|error| error.to_string())?;
        done.await.map_err(|_| "the candidate did not catch up with the primary in time".to_owned())
    }

    fn status_reply(&self) -> MemberReply {
        // Read this before the view, so that a candidate that wins in between appears as
        // primary.
        let runs = self.campaign.has_precedence(self.clock.now());
        let view = self.view.borrow();
        let leads = matches!(view.role_state, RoleState::Primary { .. });
        let follows = matches!(view.role_state, RoleState::Replica { connected: true, .. });
        let last = to_wire(view.visible);
        let filling = view.is_filling;
        let impaired = self.disk.is_impaired() || view.failure().is_some() || self.is_stopping();
        let epoch = view.epoch.0;
        let committed_list = self.members.roster().committed().version;
        MemberReply::Status { epoch, last, leads, follows, runs, filling, impaired, committed_list }
    }

    /// Handles an election request from another member.
    pub(crate) async fn handle_request(&self, request: MemberRequest) -> MemberReply {
        let failed = |detail: String| MemberReply::Failed { detail };
        let is_allowed = match request.operation {
            MemberOp::Follow => true,
            MemberOp::StaticPromise { .. } => {
                self.members.mode == Mode::StaticReplica && self.members.contains(&request.from)
            }
            _ => self.elects(),
        };
        if !is_allowed {
            return failed(format!(
                "node `{}` takes no part in elections; use the same replication.failover on every \
                 member",
                self.members.node
            ));
        }
        let deadline = |wait_ms| self.clock.now() + Duration::from_millis(wait_ms);
        match request.operation {
            MemberOp::Status => self.status_reply(),
            MemberOp::ConfirmLearner => self.confirm_learner(&request.from).await,
            MemberOp::Promise { epoch } | MemberOp::StaticPromise { epoch } => {
                match self.promise(Epoch(epoch)).await {
                    Ok(Ok(PromiseReply { last, is_filling })) => {
                        MemberReply::Promised { last: to_wire(last), filling: is_filling }
                    }
                    Ok(Err(newer)) => MemberReply::Refused { epoch: newer.0 },
                    Err(error) => failed(error.to_string()),
                }
            }
            MemberOp::Switchover { wait_ms } => {
                let limit = Duration::from_millis(wait_ms);
                let paused = tokio::select! {
                    paused = self.pause_for(request.from.clone(), deadline(wait_ms)) => paused,
                    () = self.disk_blocks_switchover(&request.from, limit) => Ok(()),
                };
                paused.map_or_else(failed, |()| MemberReply::Done)
            }
            MemberOp::Lead { wait_ms } => match self.promote(deadline(wait_ms)).await {
                Ok(_) => MemberReply::Done,
                Err(error) => failed(error.to_string()),
            },
            MemberOp::Follow => {
                self.announcements.send_replace(Some(request.from.into()));
                MemberReply::Done
            }
            MemberOp::Digest { .. }
            | MemberOp::Compare
            | MemberOp::Entries { .. }
            | MemberOp::ReadIndex => failed("the request is not an election request".to_owned()),
        }
    }
}

/// Returns the promise reply that this node would give now.
const fn own_promise(view: &View) -> PromiseReply {
    PromiseReply { last: view.visible, is_filling: view.is_filling }
}
