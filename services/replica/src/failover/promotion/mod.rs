//! How the members choose their primary: this node's part, when it asks and when it is asked.
//!
//! What may be promoted is decided by [`replication::promotion`]; here are the questions to the
//! others and the orderly hand-over from a primary that is well; in [`vacancy`], what happens when
//! there is none; in [`recall`], what a member does that has lost its promises.

mod candidacy;
mod election;
mod epoch_recovery;

use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::Context;
use chassis::clock::Clock;
use replication::promotion::{Candidacy, Mandate, Verdict, Word};
use replication::{Epoch, MemberId, Position};
use telemetry::metrics::Counter;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{timeout, timeout_at};

use crate::config::Config;
use crate::driver::{HandOver, Input, RoleChange};
use crate::peer::rpc::{Asked, Members, Question, Told};
use crate::replica::metrics::Metrics;
use crate::replica::status::{from_wire, position};
use crate::view::{Side, View};

use candidacy::Running;
pub(crate) use election::Prospect;

/// Epochs tried in one promotion: each loss tells a newer one.
const ATTEMPTS: u32 = 8;

/// Why there was no promotion.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PromotionError {
    #[error(
        "the primary is fixed by replication.failover = \"static\", or this node is a non-member \
         follower; set replication.failover to \"manual\" or \"lease\" on every member, restart \
         them, and send the request to a member"
    )]
    Configured,
    #[error(
        "member `{member}` has newer writes, up to {position}, that may have been acknowledged; \
         promote it instead"
    )]
    Behind { member: String, position: Position },
    #[error(
        "only {answered} of {members} members responded; a promotion requires a majority, or all \
         members while the group is new or a member is recovering from a lost disk. Start the \
         other members and retry; GET /v1/replication shows members that reject this node. If a \
         majority is permanently lost, see --force-new-cluster"
    )]
    NoMajority { answered: usize, members: usize },
    #[error(
        "this node's log is new, a copy or was corrupt, so it must learn the latest epoch from \
         every other member; it is waiting for `{unheard}`. Start the missing members (one that has \
         lost its disk can start with a new data directory)"
    )]
    Forgotten { unheard: String },
    #[error("the switchover did not complete: {0}; retry when this node has caught up")]
    NotHandedOver(String),
    #[error("another election is in progress; check GET /v1/replication and retry")]
    Contested,
    #[error("`{0}` is not a member of this replication group; see replication.members")]
    UnknownMember(String),
    #[error("`{0}` is already the primary; name another member, or omit `to`")]
    Leads(String),
    #[error("no other member could take over: {0}")]
    NoSuccessor(String),
    #[error("the node is shutting down; retry on another node")]
    Stopped,
}

/// Where a member stands.
#[derive(Clone, Copy, Debug)]
struct Standing {
    member: MemberId,
    epoch: Epoch,
    last: Position,
    is_filling: bool,
    leads: bool,
    /// It is asking for promises.
    runs: bool,
    /// The log reaches it from a primary.
    follows: bool,
}

/// This node's part in promotions. Clones share it.
#[derive(Clone)]
pub(crate) struct Promotion {
    members: Members,
    inbox: mpsc::Sender<Input>,
    view: watch::Receiver<Arc<View>>,
    clock: Clock,
    /// One candidacy of this node at a time.
    turn: Arc<Mutex<()>>,
    running: Running,
    /// The member that said last that it leads.
    calls: watch::Sender<Option<Arc<str>>>,
    /// How often this node became the primary.
    promotions: Counter,
    unheard: epoch_recovery::Unheard,
}

impl Promotion {
    pub(crate) fn new(
        members: Members,
        inbox: mpsc::Sender<Input>,
        view: watch::Receiver<Arc<View>>,
        (context, metrics): (&Context<Config>, &Metrics),
    ) -> Self {
        let (clock, promotions) = (context.clock.clone(), metrics.promotions.clone());
        let (calls, _) = watch::channel(None);
        let unheard = epoch_recovery::unheard(&members, view.borrow().is_filling);
        let (turn, running) = Default::default();
        Self { members, inbox, view, clock, turn, running, calls, promotions, unheard }
    }

    /// The names of members that say that they lead now.
    pub(crate) fn calls(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.calls.subscribe()
    }

    /// Whether the members choose their primary.
    pub(crate) const fn elects(&self) -> bool {
        self.members.elects()
    }

    /// Makes this node the primary. One that is well hands over first, so that no write fails.
    pub(crate) async fn promote(&self, until: Instant) -> Result<Epoch, PromotionError> {
        if !self.elects() {
            return Err(PromotionError::Configured);
        }
        let _turn = self.turn.lock().await;
        if let Some(epoch) = self.leads() {
            return Ok(epoch);
        }
        self.recall().await?;
        let standings = self.look().await;
        let leader = standings.iter().filter(|standing| standing.leads);
        if let Some(leader) = leader.max_by_key(|standing| standing.epoch) {
            self.take_over(leader.member, until).await?;
        } else {
            self.may_win(&standings)?;
        }
        let newest = standings.iter().map(|standing| standing.epoch).max().unwrap_or_default();
        self.run(newest, until).await
    }

    /// Makes this node or another one the primary.
    pub(crate) async fn promote_any(
        &self,
        node: Option<String>,
        until: Instant,
    ) -> Result<String, PromotionError> {
        if !self.elects() {
            return Err(PromotionError::Configured);
        }
        match node.filter(|node| *node != self.members.node) {
            Some(node) if !self.members.has(&node) => Err(PromotionError::UnknownMember(node)),
            Some(node) => self.step_aside(Some(&node), until).await,
            None => self.promote(until).await.map(|_| self.members.node.clone()),
        }
    }

    /// Makes another member the primary: the one that has most, unless one is named.
    pub(crate) async fn step_aside(
        &self,
        to: Option<&str>,
        until: Instant,
    ) -> Result<String, PromotionError> {
        if !self.elects() {
            return Err(PromotionError::Configured);
        }
        match to {
            Some(to) if to == self.members.node => {
                return Err(PromotionError::Leads(to.to_owned()));
            }
            Some(to) if !self.members.has(to) => {
                return Err(PromotionError::UnknownMember(to.to_owned()));
            }
            _ => (),
        }
        let mut standings = self.look().await;
        standings.sort_by_key(|standing| std::cmp::Reverse(standing.last));
        standings.retain(|standing| to.is_none_or(|to| self.members.name(standing.member) == to));
        let mut why = "no candidate responded".to_owned();
        for standing in standings {
            match self.let_lead(standing.member, until).await {
                Ok(()) => return Ok(self.members.name(standing.member).to_owned()),
                Err(detail) => why = detail,
            }
        }
        Err(PromotionError::NoSuccessor(why))
    }

    async fn let_lead(&self, member: MemberId, until: Instant) -> Result<(), String> {
        let left = until.saturating_duration_since(self.clock.now());
        let question = Question::Lead { wait_ms: left.as_millis() as u64 };
        match self.members.ask(member, question, left).await {
            Ok(Told::Done) => Ok(()),
            Ok(Told::Failed { detail }) => Err(detail),
            Ok(told) => {
                Err(format!("`{}` sent an unexpected reply: {told:?}", self.members.name(member)))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// The epoch in which this node takes writes.
    fn leads(&self) -> Option<Epoch> {
        let view = self.view.borrow();
        matches!(view.side, Side::Primary { open: true, .. }).then_some(view.epoch)
    }

    /// Where those who answer stand.
    async fn look(&self) -> Vec<Standing> {
        // No answer takes longer.
        self.look_for(Duration::MAX).await
    }

    /// The same; once a majority has answered, the others have no longer than this.
    async fn look_for(&self, stragglers: Duration) -> Vec<Standing> {
        let mut answers = self.members.ask_all(Question::Standing);
        let mut standings = Vec::new();
        let majority = self.members.others().div_ceil(2);
        loop {
            let patience = if majority <= standings.len() { stragglers } else { Duration::MAX };
            let Ok(Some((member, told))) = timeout(patience, answers.recv()).await else {
                return standings;
            };
            if let Told::Standing { epoch, last, leads, follows, runs, filling: is_filling } = told
            {
                let (epoch, last) = (Epoch(epoch), from_wire(last));
                standings.push(Standing { member, epoch, last, is_filling, leads, runs, follows });
            }
        }
    }

    /// Asks the primary to take no more writes, and waits until this node has all of them.
    async fn take_over(&self, primary: MemberId, until: Instant) -> Result<(), PromotionError> {
        let left = until.saturating_duration_since(self.clock.now());
        let question = Question::HandOver { wait_ms: left.as_millis() as u64 };
        match self.members.ask(primary, question, left).await {
            Ok(Told::Done) => Ok(()),
            Ok(Told::Failed { detail }) => Err(PromotionError::NotHandedOver(detail)),
            Ok(told) => Err(PromotionError::NotHandedOver(format!(
                "the primary sent an unexpected reply: {told:?}"
            ))),
            Err(error) => Err(PromotionError::NotHandedOver(error.to_string())),
        }
    }

    /// Counts as if everybody had promised: a candidacy that cannot win would end the present epoch
    /// for nothing.
    fn may_win(&self, standings: &[Standing]) -> Result<(), PromotionError> {
        let own = word(&self.view.borrow());
        let mut trial = Candidacy::new(Epoch::default(), own, self.members.others());
        for standing in standings {
            let Standing { last, is_filling, .. } = *standing;
            trial.promised(standing.member, Word { last, is_filling });
        }
        match trial.verdict() {
            Verdict::Won(_) => Ok(()),
            Verdict::Lost { ahead: Some((member, position)) } => Err(self.behind(member, position)),
            Verdict::Open | Verdict::Lost { ahead: None } => {
                // Those who are silent could help this node, but need not come back.
                let furthest = standings.iter().max_by_key(|standing| standing.last);
                Err(match furthest.filter(|standing| own.last < standing.last) {
                    Some(ahead) => self.behind(ahead.member, ahead.last),
                    None => self.no_majority(standings.len()),
                })
            }
        }
    }

    fn behind(&self, member: MemberId, position: Position) -> PromotionError {
        PromotionError::Behind { member: self.members.name(member).to_owned(), position }
    }

    fn no_majority(&self, others: usize) -> PromotionError {
        let members = self.members.others() + 1;
        PromotionError::NoMajority { answered: others + 1, members }
    }

    /// Asks for promises until a majority has given them for one epoch.
    async fn run(&self, newest: Epoch, until: Instant) -> Result<Epoch, PromotionError> {
        let _run = self.running.begin(self.clock.now());
        let mut newest = newest.max(self.view.borrow().epoch);
        for _ in 0..ATTEMPTS {
            let epoch = newest.next();
            let own = match self.promise(epoch).await? {
                Ok(own) => own,
                Err(newer) => {
                    newest = newer;
                    continue;
                }
            };
            match self.count(Candidacy::new(epoch, own, self.members.others()), until).await? {
                Ok(mandate) => return self.lead(mandate, until).await,
                Err(newer) => newest = newer.max(epoch),
            }
        }
        Err(PromotionError::Contested)
    }

    /// Collects promises for one epoch. Returns the newest epoch heard of if others prevented it.
    async fn count(
        &self,
        mut candidacy: Candidacy,
        until: Instant,
    ) -> Result<Result<Mandate, Epoch>, PromotionError> {
        let epoch = candidacy.epoch();
        let mut answers = self.members.ask_all(Question::Promise { epoch: epoch.0 });
        let (mut newest, mut answered) = (epoch, 0);
        loop {
            match candidacy.verdict() {
                Verdict::Won(mandate) => return Ok(Ok(mandate)),
                Verdict::Lost { ahead: Some((member, position)) } => {
                    return Err(self.behind(member, position));
                }
                Verdict::Lost { ahead: None } => return Ok(Err(newest)),
                Verdict::Open => (),
            }
            let Ok(Some((member, told))) = timeout_at(until.into(), answers.recv()).await else {
                return Err(self.no_majority(answered));
            };
            answered += 1;
            match told {
                Told::Promised { last, filling: is_filling } => {
                    candidacy.promised(member, Word { last: from_wire(last), is_filling });
                }
                Told::Refused { epoch } => {
                    newest = newest.max(Epoch(epoch));
                    candidacy.refused(member);
                }
                _ => candidacy.refused(member),
            }
        }
    }

    /// This node's own promise.
    async fn promise(&self, epoch: Epoch) -> Result<Result<Word, Epoch>, PromotionError> {
        let (reply, promised) = oneshot::channel();
        self.change(RoleChange::Promise { epoch, reply }).await?;
        // Unanswered: a newer one came in between.
        promised.await.map_err(|_| PromotionError::Contested)
    }

    async fn lead(&self, mandate: Mandate, until: Instant) -> Result<Epoch, PromotionError> {
        let epoch = mandate.epoch();
        let (reply, led) = oneshot::channel();
        self.change(RoleChange::Lead { mandate, reply }).await?;
        if !led.await.map_err(|_| PromotionError::Stopped)? {
            return Err(PromotionError::Contested);
        }
        let mut view = self.view.clone();
        let begun = view.wait_for(|view| {
            matches!(view.side, Side::Primary { open: true, .. }) || view.epoch != epoch
        });
        let begun = timeout_at(until.into(), begun).await.map(|view| view.map(|view| view.epoch));
        match begun {
            Ok(Ok(begun)) if begun == epoch => {
                // They would find out, one after the other.
                self.members.announce_primary();
                self.promotions.inc();
                Ok(epoch)
            }
            Ok(Ok(_)) | Err(_) => Err(PromotionError::Contested),
            Ok(Err(_)) => Err(PromotionError::Stopped),
        }
    }

    async fn change(&self, change: RoleChange) -> Result<(), PromotionError> {
        self.inbox.send(Input::Role(change)).await.map_err(|_| PromotionError::Stopped)
    }

    /// Answers another member.
    pub(crate) async fn answer(&self, asked: Asked) -> Told {
        let failed = |detail: String| Told::Failed { detail };
        if !self.elects() && !matches!(asked.question, Question::Follow) {
            return failed(format!(
                "node `{}` takes no part in elections; use the same replication.failover on every \
                 member",
                self.members.node
            ));
        }
        let until = |wait_ms| self.clock.now() + Duration::from_millis(wait_ms);
        match asked.question {
            Question::Standing => {
                // First: one that wins in between is then seen to lead.
                let runs = self.running.has_precedence(self.clock.now());
                let view = self.view.borrow();
                let leads = matches!(view.side, Side::Primary { .. });
                let follows = matches!(view.side, Side::Replica { connected: true, .. });
                let (last, filling) = (position(view.visible), view.is_filling);
                Told::Standing { epoch: view.epoch.0, last, leads, follows, runs, filling }
            }
            Question::Promise { epoch } => match self.promise(Epoch(epoch)).await {
                Ok(Ok(Word { last, is_filling })) => {
                    Told::Promised { last: position(last), filling: is_filling }
                }
                Ok(Err(newer)) => Told::Refused { epoch: newer.0 },
                Err(error) => failed(error.to_string()),
            },
            Question::HandOver { wait_ms } => {
                let (reply, done) = oneshot::channel();
                let hand_over = HandOver { to: asked.from, until: until(wait_ms), reply };
                match self.change(RoleChange::HandOver(hand_over)).await {
                    Ok(()) if done.await.is_ok() => Told::Done,
                    Ok(()) => {
                        failed("the candidate did not catch up with the primary in time".to_owned())
                    }
                    Err(error) => failed(error.to_string()),
                }
            }
            Question::Lead { wait_ms } => match self.promote(until(wait_ms)).await {
                Ok(_) => Told::Done,
                Err(error) => failed(error.to_string()),
            },
            Question::Follow => {
                self.calls.send_replace(Some(asked.from.into()));
                Told::Done
            }
            Question::Digest { .. } | Question::Compare => {
                failed("the request is not an election request".to_owned())
            }
        }
    }
}

/// What this node would say if it were asked now.
const fn word(view: &View) -> Word {
    Word { last: view.visible, is_filling: view.is_filling }
}
