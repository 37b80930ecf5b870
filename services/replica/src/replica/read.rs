//! Reads: how current each has to be, and the wait until it is.

use std::sync::Arc;
use std::time::Instant;

use replication::command::Record;
use replication::consistency::{Session, session};
use replication::{Epoch, Index, Position};
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use crate::config::Role;
use crate::driver::{Input, visible};
use crate::replica::ReplicaHandle;
use crate::store::engine::{Engine, EngineError};
use crate::view::{Doubt, Page, Range, Side, View};

/// How current a read has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    Eventual,
    /// Also what the session has seen, if a token is sent.
    Bounded {
        max_lag_ms: u64,
        session: Option<Position>,
    },
    Session(Position),
    /// A session whose history is lost is told so here as well.
    Strong {
        session: Option<Position>,
    },
}

impl Freshness {
    pub(crate) const fn is_strong(self) -> bool {
        matches!(self, Self::Strong { .. })
    }
}

/// This node cannot serve the read now, or nobody ever can.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(
        "this node is {} behind the primary, which does not satisfy max_lag_ms={max_lag_ms}; \
         read from another replica or from the primary",
        lag_ms.map_or("an unknown time".to_owned(), |lag| format!("{lag} ms"))
    )]
    TooStale { lag_ms: Option<u64>, max_lag_ms: u64, position: Position },
    #[error(
        "this node did not reach position {token} in time and is at {position}; use another node \
         or retry with a longer deadline"
    )]
    Behind { token: Position, position: Position },
    #[error(
        "position {token} was discarded when another primary took over; all writes up to \
         {common} are intact"
    )]
    HistoryLost { token: Position, position: Position, common: Position },
    #[error(
        "a quorum did not confirm the latest state in time; check the replicas with GET \
         /v1/replication, or use a weaker consistency level"
    )]
    Unconfirmed { position: Position, commit: Index },
    #[error("a newer primary has taken over in epoch {by}; retry on another node")]
    Fenced { by: Epoch },
    #[error("this node is not the primary and does not know the current primary; retry shortly")]
    NoPrimary,
    #[error("{0}; retry on another node")]
    Doubtful(Doubt),
    #[error(
        "the requested data is corrupt on this node; retry on another node, or restore a backup \
         into a new data directory if there is none"
    )]
    Damaged,
    #[error("the key's hash slot is moving to another group; retry shortly")]
    SlotMoving,
    #[error(
        "this node has no memory left for the page (`limits.max_buffered_bytes`); retry with \
         backoff, or use a lower limit"
    )]
    Overloaded,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// What a read found, and in what state.
pub(crate) struct Found<T> {
    pub(crate) value: T,
    pub(crate) position: Position,
    pub(crate) lag_ms: Option<u64>,
    pub(crate) role: Role,
    /// Whether a quorum has it. What it has not may still be given up.
    pub(crate) committed: bool,
}

impl ReplicaHandle {
    /// Reads one key. An `eventual` read of what is in memory takes no lock and wakes no task.
    pub(crate) async fn get(
        &self,
        key: &[u8],
        freshness: Freshness,
        until: Instant,
    ) -> Result<Found<Option<Record>>, ReadError> {
        let view = self.fresh(freshness, until).await?;
        let elsewhere = || ReadError::SlotMoving;
        view.has(key).then_some(()).ok_or_else(elsewhere)?;
        let (record, since) = view.get(key).map_err(|error| self.unread(&view.engine, error))?;
        if freshness.is_strong() {
            self.committed(&view, since.unwrap_or(Index::ZERO), until).await?;
        }
        let now_ms = self.now_ms();
        let mut found =
            self.found(&view, freshness, record.filter(|record| record.is_live(now_ms)));
        let newest = self.shared.view.borrow();
        // The engine may have let go of it meanwhile because another group has it.
        newest.has(key).then_some(()).ok_or_else(elsewhere)?;
        match since {
            Some(since) => found.committed = since <= newest.commit,
            // The engine may be ahead of the view by now. The session has seen that.
            None => found.position = newest.visible,
        }
        drop(newest);
        Ok(found)
    }

    /// Reads a page of keys, all of one position.
    pub(crate) async fn list(
        &self,
        range: Range,
        freshness: Freshness,
        until: Instant,
    ) -> Result<Found<Page>, ReadError> {
        let view = self.fresh(freshness, until).await?;
        let (pinned, now_ms) = (Arc::clone(&view), self.now_ms());
        let listed = self.shared.read_limits.page(move || pinned.list(&range, now_ms)).await;
        let (page, position) = listed.map_err(|error| self.unread(&view.engine, error))?;
        if freshness.is_strong() {
            // The values stay in memory for as long as the quorum takes.
            let bytes = page.records.iter().map(|(_, record)| record.value.len() as u64).sum();
            let mut charge = chassis::budget::Charge::current();
            charge.resize(bytes).map_err(|_| ReadError::Overloaded)?;
            self.committed(&view, position.index, until).await?;
        }
        let committed = position.index <= self.view().commit;
        Ok(Found { position, committed, ..self.found(&view, freshness, page) })
    }

    /// Why something could not be read. A state that is damaged is replaced.
    pub(crate) fn unread(&self, of: &Arc<dyn Engine>, error: EngineError) -> ReadError {
        if !error.is_damage() {
            return error.into();
        }
        tracing::error!(error = crate::chain(&error), "part of the stored state is unreadable");
        // If there is no room, whoever reads it next says so again.
        let _ = self.shared.inbox.try_send(Input::Damaged { of: Arc::clone(of) });
        ReadError::Damaged
    }

    fn found<T>(&self, view: &View, freshness: Freshness, value: T) -> Found<T> {
        // Those have been looked into: see `fresh`.
        let is_sure = matches!(freshness, Freshness::Strong { .. } | Freshness::Bounded { .. });
        let lag_ms = match view.role {
            Role::Primary if !is_sure && !self.leads_for_certain() => None,
            Role::Primary | Role::Replica => view.lag_ms(self.local_ms()),
        };
        Found { value, position: view.visible, lag_ms, role: view.role, committed: true }
    }

    /// Waits until this node is as current as asked.
    async fn fresh(&self, freshness: Freshness, until: Instant) -> Result<Arc<View>, ReadError> {
        let view = self.view();
        if let Some(doubt) = view.doubt {
            return Err(ReadError::Doubtful(doubt));
        }
        match freshness {
            Freshness::Eventual => Ok(view),
            Freshness::Bounded { max_lag_ms, session } => {
                let view = match session {
                    Some(token) => self.reached(token, until).await?,
                    None => view,
                };
                let view = self.measured(view, until).await;
                // A primary that may have a successor does not know how far it is behind. Nor does its
                // lease tell: members choose another one without, if they lose the coordinator.
                if view.role == Role::Primary && self.shared.promotion.elects() {
                    return self.leading(&view, until).await;
                }
                let lag_ms = view.lag_ms(self.local_ms());
                if lag_ms.is_some_and(|lag| lag <= max_lag_ms) {
                    return Ok(view);
                }
                Err(ReadError::TooStale { lag_ms, max_lag_ms, position: view.visible })
            }
            Freshness::Session(token) => self.reached(token, until).await,
            Freshness::Strong { session } => {
                let view = self.leading(&view, until).await?;
                match session {
                    Some(token) => self.reached(token, until).await,
                    None => Ok(view),
                }
            }
        }
    }

    /// Waits until it is known how far behind this node is: for a moment after each change of the primary it
    /// has not heard from the next one.
    async fn measured(&self, view: Arc<View>, until: Instant) -> Arc<View> {
        let is_measured = |view: &View| view.lag_ms(self.local_ms()).is_some();
        if is_measured(&view) {
            return view;
        }
        let mut views = self.shared.view.clone();
        let _ = timeout_at(until.into(), views.wait_for(|view| is_measured(view))).await;
        self.view()
    }

    /// Waits until `token` is visible here, or certainly never will be.
    pub(crate) async fn reached(
        &self,
        token: Position,
        until: Instant,
    ) -> Result<Arc<View>, ReadError> {
        self.satisfied(token, until, |view| view.visible).await
    }

    /// The same for a reader of what is committed.
    pub(crate) async fn reached_for_good(
        &self,
        token: Position,
        until: Instant,
    ) -> Result<Arc<View>, ReadError> {
        self.satisfied(token, until, |view| visible(view.commit, &view.epochs)).await
    }

    async fn satisfied(
        &self,
        token: Position,
        until: Instant,
        reached: fn(&View) -> Position,
    ) -> Result<Arc<View>, ReadError> {
        let judge = |view: &View| session(&view.epochs, reached(view), view.commit, token);
        let mut views = self.shared.view.clone();
        let decided = views.wait_for(|view| judge(view) != Session::Wait);
        let decided = timeout_at(until.into(), decided).await;
        let view = match decided {
            Ok(Ok(view)) => Arc::clone(&view),
            Ok(Err(_)) | Err(_) => self.view(),
        };
        let position = reached(&view);
        match judge(&view) {
            Session::Satisfied => Ok(view),
            Session::Wait => Err(ReadError::Behind { token, position }),
            Session::Lost => {
                let common = view.epochs.common(token);
                Err(ReadError::HistoryLost { token, position, common })
            }
        }
    }

    /// Waits until the engine has carried out the entry at `index`. Whether it has in time.
    pub(crate) async fn carried_out(&self, index: Index, until: Instant) -> bool {
        let digests = &self.shared.digests;
        let mut views = self.shared.view.clone();
        // The owner publishes whenever the engine has answered.
        let done =
            views.wait_for(|_| digests.last().is_some_and(|(head, _)| index <= head.index()));
        timeout_at(until.into(), done).await.is_ok_and(|done| done.is_ok())
    }

    /// A primary may read strongly once an entry of its own epoch is committed: only then does it
    /// know that everything before it is.
    async fn leading(&self, view: &Arc<View>, until: Instant) -> Result<Arc<View>, ReadError> {
        let Side::Primary { fenced_by, .. } = view.side else { return Err(ReadError::NoPrimary) };
        if let Some(by) = fenced_by {
            return Err(ReadError::Fenced { by });
        }
        if self.shared.promotion.elects() {
            return self.still_leading(until).await;
        }
        if view.epochs.at(view.commit) != Some(view.epoch) {
            let epoch = view.epoch;
            let mut views = self.shared.view.clone();
            let begun = views.wait_for(|view| view.epochs.at(view.commit) == Some(epoch));
            let begun = timeout_at(until.into(), begun).await;
            return match begun {
                Ok(Ok(view)) => Ok(Arc::clone(&view)),
                Ok(Err(_)) | Err(_) => Err(self.unconfirmed()),
            };
        }
        Ok(Arc::clone(view))
    }

    /// Where members choose their primary, they may have chosen another one of which this node has not
    /// heard. So a majority has to follow this one after the question. That costs a message to each
    /// replica, which all who ask meanwhile share, and no write.
    pub(crate) async fn still_leading(&self, until: Instant) -> Result<Arc<View>, ReadError> {
        let (reader, leads) = oneshot::channel();
        let asked = async {
            self.shared.inbox.send(Input::Leads(reader)).await.map_err(|_| ReadError::NoPrimary)?;
            leads.await.map_err(|_| ReadError::NoPrimary)
        };
        timeout_at(until.into(), asked).await.map_err(|_elapsed| self.unconfirmed())??;
        // What a quorum had acknowledged before the question is in the view by now; what else is
        // there is waited for by whoever finds it.
        Ok(self.view())
    }

    /// Waits until `index` of the history in `view` is committed, so that what was read cannot be lost.
    pub(crate) async fn committed(
        &self,
        view: &View,
        index: Index,
        until: Instant,
    ) -> Result<(), ReadError> {
        let epoch = view.epochs.at(index);
        let mut views = self.shared.view.clone();
        let is_fenced = |view: &View| matches!(view.side, Side::Primary { fenced_by: Some(_), .. });
        let done = views.wait_for(|view| index <= view.commit || is_fenced(view));
        match timeout_at(until.into(), done).await {
            Ok(Ok(view)) if index <= view.commit && view.epochs.at(index) == epoch => Ok(()),
            _ => Err(self.unconfirmed()),
        }
    }

    fn unconfirmed(&self) -> ReadError {
        let view = self.view();
        ReadError::Unconfirmed { position: view.visible, commit: view.commit }
    }
}
