//! Reads at the four consistency levels: eventual, bounded staleness, session and strong.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chassis::problem::chain;
use redis::inspect::PageLimits;
use replication::command::Record;
use replication::consistency::{Session, session};
use replication::{Epoch, Index, Position};
use tokio::time::timeout_at;

use super::ReplicaHandle;
use super::collections::{KeyElements, SnapshotReader};
use crate::config::Role;
use crate::driver::Input;
use crate::store::engine::{Engine, EngineError};
use crate::view::{Page, Quarantine, Range, RoleState, View, position_at};

/// Time for which a read waits on a node that is catching up, before another member gets it.
pub(super) const CATCH_UP_WAIT: Duration = Duration::from_millis(100);

/// The consistency that a read requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// Any local state is acceptable.
    Eventual,
    /// Bounded staleness, plus session consistency if a token is sent.
    Bounded { max_lag_ms: u64, session: Option<Position> },
    /// The state must include the position of this session token.
    Session(Position),
    /// Linearizable. The token serves to detect a lost history.
    Strong { session: Option<Position> },
}

impl Freshness {
    pub(crate) const fn is_strong(self) -> bool {
        matches!(self, Self::Strong { .. })
    }
}

/// The reason why a read failed.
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
    /// [`Self::TooStale`] or [`Self::Behind`] on a node that is receiving a snapshot or a backlog.
    #[error(transparent)]
    CatchingUp(Box<Self>),
    #[error(
        "position {token} was discarded when another primary took over; all writes up to \
         {common} are intact"
    )]
    HistoryLost { token: Position, position: Position, common: Position },
    #[error(
        "a quorum did not confirm the latest state in time; check the replicas with GET \
         /v1/replication, or accept stale data with consistency=eventual"
    )]
    Unconfirmed { position: Position, commit: Index },
    #[error("a newer primary has taken over in epoch {by}; retry on another node")]
    Fenced { by: Epoch },
    #[error("this node is not the primary and does not know the current primary; retry shortly")]
    NoPrimary,
    #[error("{0}; retry on another node")]
    Quarantined(Quarantine),
    #[error(
        "the requested data is corrupt on this node; retry on another node, or restore a backup \
         into a new data directory if there is none"
    )]
    Corrupt,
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

/// A value, and the state of the node that read it.
pub(crate) struct ReadResult<T> {
    pub(crate) value: T,
    pub(crate) position: Position,
    pub(crate) lag_ms: Option<u64>,
    pub(crate) role: Role,
    /// False if no quorum has the value yet, so that a failover may discard it.
    pub(crate) committed: bool,
}

pub(super) type ViewResult = Result<Arc<View>, ReadError>;

/// The state from which a read is served.
pub(super) struct ReadPoint {
    pub(super) view: Arc<View>,
    /// The primary's time, by which a strong read on a replica decides whether a key has expired.
    pub(super) primary_ms: Option<u64>,
    /// The end of the wait for the commit of what was read.
    pub(super) deadline: Instant,
}

/// Rejects a view whose state is quarantined.
pub(super) fn readable(view: Arc<View>) -> ViewResult {
    match view.quarantine {
        Some(quarantine) => Err(ReadError::Quarantined(quarantine)),
        None => Ok(view),
    }
}

fn value_bytes(page: &Page) -> usize {
    page.records.iter().map(|(_, record)| record.value.len()).sum()
}

impl ReplicaHandle {
    /// Reads one key. An `eventual` read of what is in memory takes no lock and wakes no task.
    pub(crate) async fn get(
        &self,
        key: &[u8],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadResult<Option<Record>>, ReadError> {
        let ReadPoint { view, primary_ms, deadline } = self.read_point(freshness, deadline).await?;
        self.shared.recent_reads.record(key);
        let moved = || ReadError::SlotMoving;
        view.owns_slot_of(key).then_some(()).ok_or_else(moved)?;
        let stored = if view.engine.is_disk_slow() {
            Box::pin(self.shared.read_limits.slow_key(|| view.get(key))).await
        } else {
            view.get(key)
        };
        let (record, written_at) = stored.map_err(|error| self.read_error(&view.engine, error))?;
        if freshness.is_strong() {
            self.committed(&view, written_at.unwrap_or(Index::ZERO), deadline).await?;
        }
        let now_ms = primary_ms.unwrap_or_else(|| view.read_time_ms(self.now_ms()));
        let mut found =
            self.read_result(&view, freshness, record.filter(|record| record.is_live(now_ms)));
        let newest = self.shared.view.borrow();
        // The slot may have moved to another group, and its keys been deleted, during the read.
        newest.owns_slot_of(key).then_some(()).ok_or_else(moved)?;
        match written_at {
            Some(written_at) => found.committed = written_at <= newest.commit,
            // The engine may be ahead of `view`, and the session token must cover what was read.
            None => found.position = newest.visible,
        }
        drop(newest);
        Ok(found)
    }

    /// Like [`Self::get`], but assembles a large collection of up to `max_bytes` on a blocking thread.
    pub(crate) async fn get_assembled(
        &self,
        key: Bytes,
        max_bytes: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadResult<Option<Record>>, ReadError> {
        let read = move |reader: &mut SnapshotReader<'_>| reader.value(&key, max_bytes);
        let size_of =
            |found: &Option<Record>| found.as_ref().map_or(0, |record| record.value.len());
        self.read_snapshot(read, size_of, freshness, deadline).await
    }

    /// Reads a page of the elements of a key, if that exists.
    pub(crate) async fn elements(
        &self,
        key: Bytes,
        cursor: Option<Vec<u8>>,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadResult<Option<KeyElements>>, ReadError> {
        let owns_slot =
            || self.view().owns_slot_of(&key).then_some(()).ok_or(ReadError::SlotMoving);
        owns_slot()?;
        self.shared.recent_reads.record(&key);
        let read_key = key.clone();
        let read = move |reader: &mut SnapshotReader<'_>| {
            reader.elements(&read_key, cursor.as_deref(), limits)
        };
        let size_of = |found: &Option<KeyElements>| found.as_ref().map_or(0, KeyElements::bytes);
        let found = self.read_snapshot(read, size_of, freshness, deadline).await?;
        // The slot may have moved to another group, and its keys been deleted, during the read.
        owns_slot()?;
        Ok(found)
    }

    /// Reads a page of keys, consistent at one position.
    pub(crate) async fn list(
        &self,
        range: Range,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadResult<Page>, ReadError> {
        let read = move |reader: &mut SnapshotReader<'_>| reader.page(&range);
        self.read_snapshot(read, value_bytes, freshness, deadline).await
    }

    /// Reads several keys, consistent at one position. See [`SnapshotReader::values`].
    pub(crate) async fn get_many(
        &self,
        keys: Vec<Bytes>,
        max_bytes: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadResult<Page>, ReadError> {
        for key in &keys {
            self.shared.recent_reads.record(key);
        }
        let read = move |reader: &mut SnapshotReader<'_>| reader.values(keys, max_bytes);
        self.read_snapshot(read, value_bytes, freshness, deadline).await
    }

    /// Runs `read` on a blocking thread, with a snapshot that satisfies `freshness`. `size_of` returns
    /// the memory of its result.
    async fn read_snapshot<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut SnapshotReader<'_>) -> Result<T, EngineError> + Send + 'static,
        size_of: fn(&T) -> usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadResult<T>, ReadError> {
        let ReadPoint { view, primary_ms, deadline } = self.read_point(freshness, deadline).await?;
        let pinned = Arc::clone(&view);
        let now_ms = primary_ms.unwrap_or_else(|| view.read_time_ms(self.now_ms()));
        let read_with_position = move || {
            let mut reader = SnapshotReader::new(&pinned, now_ms)?;
            Ok((read(&mut reader)?, reader.position()))
        };
        let result = self.shared.read_limits.page(read_with_position).await;
        let (value, position) = result.map_err(|error| self.read_error(&view.engine, error))?;
        if freshness.is_strong() {
            // The values stay in memory for as long as the quorum takes.
            let mut charge = chassis::budget::Charge::current();
            charge.resize(size_of(&value) as u64).map_err(|_| ReadError::Overloaded)?;
            self.committed(&view, position.index, deadline).await?;
        }
        let committed = position.index <= self.view().commit;
        Ok(ReadResult { position, committed, ..self.read_result(&view, freshness, value) })
    }

    /// Converts an engine error, and reports corruption to the driver, which replaces the engine.
    pub(crate) fn read_error(&self, target: &Arc<dyn Engine>, error: EngineError) -> ReadError {
        if !error.is_corruption() {
            return error.into();
        }
        tracing::error!(error = chain(&error), "part of the stored state is unreadable");
        // If the inbox is full, the next failed read reports it again.
        let _ = self.shared.inbox.try_send(Input::Corrupt { target: Arc::clone(target) });
        ReadError::Corrupt
    }

    fn read_result<T>(&self, view: &View, freshness: Freshness, value: T) -> ReadResult<T> {
        // For these levels, `wait_for_freshness` has confirmed the leadership.
        let is_confirmed =
            matches!(freshness, Freshness::Strong { .. } | Freshness::Bounded { .. });
        let lag_ms = match view.role {
            Role::Primary if !is_confirmed && !self.has_no_successor() => None,
            Role::Primary | Role::Replica => view.lag_ms(self.local_ms()),
        };
        ReadResult { value, position: view.visible, lag_ms, role: view.role, committed: true }
    }

    /// Like [`Self::wait_for_freshness`], but a replica serves a strong read too.
    async fn read_point(
        &self,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadPoint, ReadError> {
        let is_replica = || self.shared.view.borrow().role == Role::Replica;
        if let Freshness::Strong { session } = freshness
            && is_replica()
        {
            return Box::pin(self.wait_for_read_index(session, deadline)).await;
        }
        let view = self.wait_for_freshness(freshness, deadline).await?;
        Ok(ReadPoint { view, primary_ms: None, deadline })
    }

    /// Waits for a view that satisfies `freshness`. Only a primary has one for a strong read.
    pub(crate) async fn wait_for_freshness(
        &self,
        freshness: Freshness,
        deadline: Instant,
    ) -> ViewResult {
        let view = readable(self.view())?;
        if freshness == Freshness::Eventual {
            return Ok(view);
        }
        let is_catching_up = view.is_catching_up();
        let deadline = if is_catching_up {
            deadline.min(self.shared.clock.now() + CATCH_UP_WAIT)
        } else {
            deadline
        };
        match self.wait_for_level(view, freshness, deadline).await {
            // A quarantine may start during the wait.
            Ok(view) => readable(view),
            Err(error @ (ReadError::TooStale { .. } | ReadError::Behind { .. }))
                if is_catching_up =>
            {
                Err(ReadError::CatchingUp(Box::new(error)))
            }
            Err(error) => Err(error),
        }
    }

    async fn wait_for_level(
        &self,
        view: Arc<View>,
        freshness: Freshness,
        deadline: Instant,
    ) -> ViewResult {
        match freshness {
            Freshness::Eventual => Ok(view),
            Freshness::Bounded { max_lag_ms, session } => {
                let view = match session {
                    Some(token) => self.wait_visible(token, deadline).await?,
                    None => view,
                };
                let view = self.wait_for_known_lag(view, deadline).await;
                // A primary that may have been replaced does not know its lag. The lease does not
                // help, because members that lose the coordinator elect a primary without it.
                if view.role == Role::Primary && self.may_have_successor(&view) {
                    return self.wait_for_strong_read(&view, deadline).await;
                }
                let lag_ms = view.lag_ms(self.local_ms());
                if lag_ms.is_some_and(|lag| lag <= max_lag_ms) {
                    return Ok(view);
                }
                Err(ReadError::TooStale { lag_ms, max_lag_ms, position: view.visible })
            }
            Freshness::Session(token) => self.wait_visible(token, deadline).await,
            Freshness::Strong { session } => {
                let view = self.wait_for_strong_read(&view, deadline).await?;
                match session {
                    Some(token) => self.wait_visible(token, deadline).await,
                    None => Ok(view),
                }
            }
        }
    }

    /// Waits until the lag is known, which it briefly is not after a change of primary.
    async fn wait_for_known_lag(&self, view: Arc<View>, deadline: Instant) -> Arc<View> {
        let is_measured = |view: &View| view.lag_ms(self.local_ms()).is_some();
        if is_measured(&view) {
            return view;
        }
        let mut views = self.shared.view.clone();
        let _ = timeout_at(deadline.into(), views.wait_for(|view| is_measured(view))).await;
        self.view()
    }

    /// Waits until `token` is visible here, or is known to be lost.
    pub(crate) async fn wait_visible(&self, token: Position, deadline: Instant) -> ViewResult {
        self.wait_for_token(token, deadline, |view| view.visible).await
    }

    /// Waits until `token` is committed here, or is known to be lost.
    pub(crate) async fn wait_committed(&self, token: Position, deadline: Instant) -> ViewResult {
        self.wait_for_token(token, deadline, |view| position_at(view.commit, &view.epochs)).await
    }

    async fn wait_for_token(
        &self,
        token: Position,
        deadline: Instant,
        position_of: fn(&View) -> Position,
    ) -> ViewResult {
        let check = |view: &View| session(&view.epochs, position_of(view), view.commit, token);
        let mut views = self.shared.view.clone();
        let decided = views.wait_for(|view| check(view) != Session::Wait);
        let decided = timeout_at(deadline.into(), decided).await;
        let view = match decided {
            Ok(Ok(view)) => Arc::clone(&view),
            Ok(Err(_)) | Err(_) => self.view(),
        };
        let position = position_of(&view);
        match check(&view) {
            Session::Satisfied => Ok(view),
            Session::Wait => Err(ReadError::Behind { token, position }),
            Session::Lost => {
                let common = view.epochs.common(token);
                Err(ReadError::HistoryLost { token, position, common })
            }
        }
    }

    /// Waits until the engine has applied `index`. Returns false on timeout.
    pub(crate) async fn wait_applied(&self, index: Index, deadline: Instant) -> bool {
        let digests = &self.shared.digests;
        let mut views = self.shared.view.clone();
        // The driver publishes a view after every result of the apply thread.
        let done =
            views.wait_for(|_| digests.last().is_some_and(|(head, _)| index <= head.index()));
        timeout_at(deadline.into(), done).await.is_ok_and(|done| done.is_ok())
    }

    /// Waits until `index` of the history in `view` is committed, so that what was read cannot be lost.
    pub(crate) async fn committed(
        &self,
        view: &View,
        index: Index,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        if index <= view.commit {
            return Ok(());
        }
        let epoch = view.epochs.at(index);
        let mut views = self.shared.view.clone();
        let is_fenced =
            |view: &View| matches!(view.role_state, RoleState::Primary { fenced_by: Some(_), .. });
        let done = views.wait_for(|view| index <= view.commit || is_fenced(view));
        match timeout_at(deadline.into(), done).await {
            Ok(Ok(view)) if index <= view.commit && view.epochs.at(index) == epoch => Ok(()),
            _ => Err(self.unconfirmed()),
        }
    }

    pub(super) fn unconfirmed(&self) -> ReadError {
        let view = self.view();
        ReadError::Unconfirmed { position: view.visible, commit: view.commit }
    }
}
