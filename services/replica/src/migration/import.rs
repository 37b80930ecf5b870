//! What the primary of a group does about slots: it begins with those that nobody has, brings in what is
//! expected, and clears away what is left of those that went.

use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use client::http::{Path, Streaming};
use http::Method;
use replication::command::{Mutation, Record, Space};
use replication::slots::{Arrival, Course, Next, Slot, SlotSet, Table};
use replication::wire::{self, InvalidFrame};
use replication::{Index, Position};
use resilience::retry::Repeat;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::export::{EXPORT, Exported, Wanted};
use crate::driver::Order;
use crate::groups::rpc::{Answer, AskError, Question};
use crate::groups::{Groups, Progress};
use crate::replica::ReplicaHandle;
use crate::store::engine::{Engine, EngineError};
use crate::view::{Side, View};
use crate::write::WriteError;

/// Between two looks whether there is something to do. Not a wait for the next view: there is one for every
/// write.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Between two looks at what the other groups have.
const LOOK_AROUND_EVERY: u32 = 10;
/// Before a move that has failed goes on.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest time between two fences, while writes are not held up.
const FENCE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// With so many entries left to copy, writes may wait for the rest.
const NEAR: u64 = 1_000;
/// Keys removed at once.
const SWEEP_KEYS: usize = 1_000;
/// An order that takes longer is tried again.
const ORDER_MAX: Duration = Duration::from_secs(5);
/// The source says something at least this often.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Why a move does not go on now.
#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error("the destination group cannot store the change: {0}")]
    Write(#[from] WriteError),
    #[error("cannot fetch records from any node of group `{0}`: {1}")]
    Unreached(String, String),
    #[error("the record stream from the source group failed: {0}")]
    Broken(#[from] client::Error),
    #[error("the source group sent an invalid frame")]
    Frame(#[from] InvalidFrame),
    #[error("the record stream from the source group ended early")]
    Short,
    #[error(
        "the source group cannot continue the export because its slots changed or its log was \
     compacted; the copy restarts"
    )]
    NotTheirs,
    #[error("{}", crate::chain(.0))]
    Engine(#[from] EngineError),
    #[error("the storage engine is still applying the log")]
    Behind,
    #[error(
        "group `{0}` lists `{1}` first in replication.groups; the order must be the same on every node"
    )]
    OtherOrder(String, String),
    #[error("the slot move was cancelled")]
    Unwanted,
}

/// What there is to do.
enum Work {
    Found,
    Arrive(Arrival),
    Sweep(SlotSet),
}

/// Runs on every node of several groups, until told to stop. Only a primary finds work.
pub(crate) async fn look_after(replica: ReplicaHandle, stop: CancellationToken) {
    let Some(groups) = replica.shared.groups.clone() else { return };
    let mut looks = 0;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(LOOK_EVERY) => (),
        }
        let view = replica.view();
        groups
            .0
            .metrics
            .owned
            .set_count(view.slots.as_ref().map_or(0, |it| it.mine().len()).into());
        if looks % LOOK_AROUND_EVERY == 0 {
            tokio::select! {
                () = stop.cancelled() => return,
                () = groups.look() => (),
            }
        }
        looks += 1;
        let Some(work) = work(&view, &groups) else {
            // What this node failed at as a primary is its successor's now.
            groups.set_progress(None);
            continue;
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = carry_out(&replica, &groups, work) => (),
        }
    }
}

fn work(view: &View, groups: &Groups) -> Option<Work> {
    let Side::Primary { open: true, fenced_by: None, .. } = view.side else { return None };
    let table = view.slots.as_ref()?;
    if table.is_new() && groups.is_first() {
        return Some(Work::Found);
    }
    if let Some(arrival) = table.arrivals().first() {
        return Some(Work::Arrive(arrival.clone()));
    }
    Some(table.litter()).filter(|litter| !litter.is_empty()).map(Work::Sweep)
}

async fn carry_out(replica: &ReplicaHandle, groups: &Groups, work: Work) {
    let done = match work {
        Work::Found => found(replica, groups).await,
        Work::Arrive(arrival) => return arrive(replica, groups, arrival).await,
        Work::Sweep(slots) => clear(replica, &slots).await,
    };
    if let Err(error) = done {
        let problem = Some(error.to_string());
        if groups.progress().is_none_or(|known| known.problem != problem) {
            tracing::warn!(%error, "slot maintenance failed; retrying");
        }
        groups.set_progress(Some(Progress { problem, ..Progress::default() }));
        tokio::time::sleep(PAUSE).await;
    } else {
        groups.set_progress(None);
    }
}

fn deadline(replica: &ReplicaHandle) -> Instant {
    replica.shared.clock.now() + ORDER_MAX
}

/// The first group begins with every slot that nobody else has. All others have to say what they have: it may
/// have lost its log.
async fn found(replica: &ReplicaHandle, groups: &Groups) -> Result<(), MoveError> {
    let mut tables = Vec::new();
    for (name, Answer { table, first, .. }) in replica.survey().await? {
        if first != groups.me() {
            return Err(MoveError::OtherOrder(name, first));
        }
        tables.extend(Some(table).filter(|_| name != groups.me()));
    }
    let table = Table::found(groups.me(), &tables);
    tracing::info!(slots = %table.mine(), "taking initial ownership of slots");
    replica.order(Order::Found(Box::new(table)), deadline(replica)).await?;
    Ok(())
}

/// Removes what is left of slots that others have.
async fn clear(replica: &ReplicaHandle, slots: &SlotSet) -> Result<(), MoveError> {
    sweep(replica, slots, None).await?;
    replica.order(Order::Swept(*slots), deadline(replica)).await?;
    Ok(())
}

/// Works on a move until it has ended, or is another primary's.
async fn arrive(replica: &ReplicaHandle, groups: &Groups, arrival: Arrival) {
    let id = arrival.id;
    tracing::info!(from = arrival.from, slots = %arrival.slots, "slot import started");
    let progress = Progress { id, ..Progress::default() };
    let (course, me) = (Course::new(groups.me().to_owned(), arrival), (replica, groups));
    let mut mover = Mover { me, course, token: 0, fences: 0, read: None, fenced: None, progress };
    while matches!(work(&replica.view(), groups), Some(Work::Arrive(next)) if next.id == id) {
        match mover.step().await {
            Ok(()) => mover.progress.problem = None,
            Err(error) => {
                tracing::info!(%error, "slot import failed; retrying");
                mover.progress.problem = Some(error.to_string());
                mover.course.failed();
                groups.set_progress(Some(mover.progress.clone()));
                tokio::time::sleep(PAUSE).await;
            }
        }
        groups.set_progress(Some(mover.progress.clone()));
    }
    groups.set_progress(None);
}

struct Mover<'a> {
    me: (&'a ReplicaHandle, &'a Groups),
    course: Course,
    token: u64,
    /// How often writes had to wait for this move.
    fences: u32,
    /// Up to here of the source's history the records are here.
    read: Option<Position>,
    /// When writes began to wait.
    fenced: Option<Instant>,
    progress: Progress,
}

impl Mover<'_> {
    async fn step(&mut self) -> Result<(), MoveError> {
        let (replica, groups) = self.me;
        let Arrival { id, from, slots, .. } = self.course.arrival().clone();
        match self.course.next().clone() {
            Next::Settle => {
                let Answer { table, at, .. } = replica.ask_group(&from, Question::Settle).await?;
                let ours = replica.view().slots.as_deref().cloned().unwrap_or_default();
                self.course.settled(table, &ours, at);
            }
            Next::Copy { through } => {
                if through.is_none() && self.fences > 0 {
                    // Whoever writes must not pay for each attempt of a group that cannot keep up.
                    let pause = PAUSE * 2_u32.saturating_pow(self.fences);
                    tokio::time::sleep(pause.min(FENCE_PAUSE_MAX)).await;
                }
                let at = self.copy(through).await?;
                self.course.copied(at);
            }
            Next::Fence => {
                self.token = rand::random();
                self.fences = (self.fences + 1).min(16);
                self.fenced = Some(replica.shared.clock.now());
                let fence = Question::Fence { token: self.token, slots };
                self.course.fenced(replica.ask_group(&from, fence).await?.at);
            }
            Next::Give => {
                let give = Question::Give { token: self.token };
                let Answer { table, at, .. } = replica.ask_group(&from, give).await?;
                self.course.given(table, at);
            }
            Next::Claim { table, at } => {
                replica.order(Order::Claim { id, table, at }, deadline(replica)).await?;
                if let Some(fenced) = self.fenced {
                    let pause = replica.shared.clock.now() - fenced;
                    groups.0.metrics.pause.observe_for(pause.as_secs_f64(), None);
                }
                groups.0.metrics.moves.with(&["ok"]).inc();
                tracing::info!(from, %slots, records = self.progress.records, "slot import finished");
                self.published(id).await;
            }
            Next::Abandon => {
                replica.order(Order::Abandon { id }, deadline(replica)).await?;
                groups.0.metrics.moves.with(&["abandoned"]).inc();
                tracing::info!(from, %slots, "slot import abandoned");
                self.published(id).await;
            }
        }
        Ok(())
    }

    /// Waits until the view says that the move has ended.
    async fn published(&self, id: u64) {
        let mut views = self.me.0.shared.view.clone();
        let is_over = |view: &Arc<View>| {
            view.slots.as_ref().is_none_or(|table| table.arrivals().iter().all(|it| it.id != id))
        };
        let _ = tokio::time::timeout(ORDER_MAX, views.wait_for(is_over)).await;
    }

    /// Brings in what is missing: up to `through`, or nearly all.
    async fn copy(&mut self, through: Option<Position>) -> Result<Position, MoveError> {
        let mut read = match self.read.or_else(|| self.resumed()) {
            Some(read) => read,
            None => self.copy_all().await?,
        };
        loop {
            let mut stream = self.export(Some(read)).await?;
            let exported = next(&mut stream, &mut BytesMut::new()).await?;
            let Exported::Through { records, at, left } = exported else {
                self.read = None;
                // What is here is of no use.
                self.store(Vec::new(), Position::default()).await?;
                return Err(MoveError::NotTheirs);
            };
            let is_enough = through.map_or(left <= NEAR, |through| through.index <= at.index);
            if is_enough || !records.is_empty() {
                self.store(records, at).await?;
            }
            read = at;
            self.read = Some(read);
            if is_enough {
                return Ok(read);
            }
            self.is_wanted()?;
        }
    }

    fn is_wanted(&self) -> Result<(), MoveError> {
        let id = self.course.arrival().id;
        let view = self.me.0.view();
        let arrivals = view.slots.as_ref().map(|table| table.arrivals()).unwrap_or_default();
        match arrivals.iter().any(|arrival| arrival.id == id && !arrival.unwanted) {
            true => Ok(()),
            false => Err(MoveError::Unwanted),
        }
    }

    /// Where another primary of this group, or this one before it started anew, has left off.
    fn resumed(&self) -> Option<Position> {
        let (record, _) = self.me.0.view().get(&progress_key()).ok()?;
        let (id, read): (u64, Position) = postcard::from_bytes(&record?.value).ok()?;
        (id == self.course.arrival().id && read.index != Index::ZERO).then_some(read)
    }

    async fn copy_all(&mut self) -> Result<Position, MoveError> {
        let Arrival { id, slots, .. } = self.course.arrival().clone();
        self.progress.records = 0;
        sweep(self.me.0, &slots, Some(id)).await?;
        let (mut stream, mut buffer) = (self.export(None).await?, BytesMut::new());
        loop {
            let (records, at) = match next(&mut stream, &mut buffer).await? {
                Exported::Records(records) => (records, Position::default()),
                Exported::Through { records, at, .. } => (records, at),
                Exported::Broken => return Err(MoveError::NotTheirs),
            };
            self.store(records, at).await?;
            if at.index != Index::ZERO {
                self.read = Some(at);
                return Ok(at);
            }
            self.is_wanted()?;
        }
    }

    async fn export(&self, after: Option<Position>) -> Result<Streaming, MoveError> {
        let groups = self.me.1;
        let Arrival { from, slots, .. } = self.course.arrival();
        let group = groups.get(from).ok_or_else(|| AskError::NoGroup(from.clone()))?;
        let mut cause = String::new();
        for (_, client) in groups.nodes(group) {
            let call = client.call(Method::POST, Path::encoded(EXPORT));
            let call = call.json(&Wanted { slots: *slots, after }).timeout(SILENCE_MAX);
            match call.repeat(Repeat::Unsafe).stream().await {
                Ok(stream) => return Ok(stream.idle_timeout(SILENCE_MAX)),
                Err(error) => cause = error.to_string(),
            }
        }
        Err(MoveError::Unreached(from.clone(), cause))
    }

    /// Logs records, and up to where of the source's history they are complete with them.
    async fn store(&mut self, records: Vec<Mutation>, at: Position) -> Result<(), MoveError> {
        let (replica, groups) = self.me;
        let (id, count) = (self.course.arrival().id, records.len() as u64);
        let skew = replica.shared.time.skew();
        let home = |(key, record): Mutation| {
            let home = record.map(|record| {
                let version = groups.mark().take(record.version);
                let expires_at_ms = record.expires_at_ms.map(|at| skew.to_service(at));
                Record { version, expires_at_ms, ..record }
            });
            (key, home)
        };
        let mut records: Vec<_> = records.into_iter().map(home).collect();
        let value = postcard::to_stdvec(&(id, at)).expect("import progress is always serializable");
        let progress =
            Record { version: at, expires_at_ms: None, content_type: None, value: value.into() };
        records.push((progress_key(), Some(progress)));
        let arrival = Some(id);
        replica.order(Order::Records { arrival, records }, deadline(replica)).await?;
        self.progress.records += count;
        groups.0.metrics.records.add(count);
        groups.set_progress(Some(self.progress.clone()));
        Ok(())
    }
}

/// Where is kept how far a move is.
fn progress_key() -> Bytes {
    Space::Slots.key(b"progress")
}

async fn next(stream: &mut Streaming, buffer: &mut BytesMut) -> Result<Exported, MoveError> {
    loop {
        if let Some(exported) = wire::decode(buffer)? {
            return Ok(exported);
        }
        let chunk = stream.chunk().await?.ok_or(MoveError::Short)?;
        buffer.extend_from_slice(&chunk);
    }
}

/// Removes every record of `slots`: those of an arrival, or such as nobody needs here.
async fn sweep(
    replica: &ReplicaHandle,
    slots: &SlotSet,
    arrival: Option<u64>,
) -> Result<(), MoveError> {
    // An entry of this primary: when the engine has it, it has all that former ones have copied.
    let nobody = Order::Settle { to: String::new() };
    let at = replica.order(nobody, deadline(replica)).await?;
    if !replica.carried_out(at.index, deadline(replica)).await {
        return Err(MoveError::Behind);
    }
    let (found, mut keys) = mpsc::channel(1);
    let (engine, slots) = (Arc::clone(&replica.view().engine), *slots);
    let search = tokio::task::spawn_blocking(move || find(&*engine, &slots, &found));
    while let Some(keys) = keys.recv().await {
        let records = keys.into_iter().map(|key| (key, None)).collect();
        replica.order(Order::Records { arrival, records }, deadline(replica)).await?;
    }
    Ok(search.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?)
}

/// Keys in `slots`, in pieces, until nobody wants them any more.
fn find(
    engine: &dyn Engine,
    slots: &SlotSet,
    found: &mpsc::Sender<Vec<Bytes>>,
) -> Result<(), EngineError> {
    let snapshot = engine.snapshot()?;
    let mut keys = Vec::new();
    for record in snapshot.records(Bound::Unbounded) {
        let (key, record) = record?;
        let slot = Slot::of_stored(&key, Some(&record.value));
        if slot.is_some_and(|slot| slots.contains(slot)) {
            keys.push(key);
        }
        if keys.len() >= SWEEP_KEYS && found.blocking_send(std::mem::take(&mut keys)).is_err() {
            return Ok(());
        }
    }
    if !keys.is_empty() {
        let _ = found.blocking_send(keys);
    }
    Ok(())
}
