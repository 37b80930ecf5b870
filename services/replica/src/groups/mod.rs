//! Hash slots over several groups: who has which, how this node asks the other groups, and the work on
//! slots that change hands. The rules are those of [`replication::slots`].
//! The user guide is `docs/guides/replica/sharding.md`.
//!
//! **Invariant:** what is known here of other groups only says whom to ask. What a group may answer is
//! decided by its own log.

mod metrics;
mod rpc;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use chassis::{Context, StartError};
use client::Trust;
use client::http::Client;
use futures_util::future::join_all;
use replication::Position;
use replication::slots::{Mark, Slot, Table};

use crate::config::{Config, Member};
use crate::forward::Forward;

pub(crate) use crate::migration::export::{EXPORT, Wanted, export};
pub(crate) use crate::migration::import::look_after;
use metrics::Metrics;
pub(crate) use rpc::{ASK, AskError, Asked, Question, Told};

/// No group is asked more often than this, however many requests wait for an answer.
const LOOK_PAUSE: Duration = Duration::from_millis(10);
/// Whoever does not answer by then is asked again later.
const LOOK_MAX: Duration = Duration::from_millis(300);

/// All groups, as this node knows them. Clones share it.
#[derive(Clone)]
pub(crate) struct Groups(Arc<Shared>);

struct Shared {
    /// This node's group.
    me: String,
    mark: Mark,
    clock: Clock,
    /// In the order of the configuration.
    all: Vec<Group>,
    known: Mutex<BTreeMap<String, Known>>,
    /// When the others were asked last. Held while they are.
    looked: tokio::sync::Mutex<Option<Instant>>,
    progress: Mutex<Option<Progress>>,
    metrics: Metrics,
}

/// One group and the ways to it.
pub(crate) struct Group {
    pub(crate) name: String,
    /// To the public listeners of its nodes.
    pub(crate) forward: Forward,
    /// To their peer listeners.
    peers: Vec<(String, Client)>,
}

/// What a group said last.
#[derive(Clone, Debug)]
pub(crate) struct Known {
    pub(crate) table: Arc<Table>,
    at: Position,
    /// A primary says so.
    leads: bool,
    pub(crate) primary: Option<String>,
    pub(crate) progress: Option<Progress>,
}

/// The move that a group's primary works on.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Progress {
    /// Which.
    pub(crate) id: u64,
    /// Records that it has copied.
    pub(crate) records: u64,
    /// Why it does not go on, if so.
    pub(crate) problem: Option<String>,
}

impl Groups {
    /// Nothing if there is only one group.
    pub(crate) fn new(context: &Context<Config>) -> Result<Option<Self>, StartError> {
        let replication = &context.config.replication;
        if replication.groups.is_empty() {
            return Ok(None);
        }
        let me = replication.group.clone();
        let mut all = Vec::new();
        for group in &replication.groups {
            let mut members = match group.name == me {
                true => replication.members.clone(),
                false => group.members.clone(),
            };
            members.retain(|member| group.name != me || member.name != context.node);
            let forward = Forward::among((&context.node, &context.trust), &members, 0)?;
            let peers = members.iter().map(|member| peer(member, &context.peer_trust));
            let peers = peers.collect::<Result<_, _>>()?;
            all.push(Group { name: group.name.clone(), forward, peers });
        }
        Ok(Some(Self(Arc::new(Shared {
            mark: Mark::of(&me),
            me,
            clock: context.clock.clone(),
            all,
            known: Mutex::default(),
            looked: tokio::sync::Mutex::default(),
            progress: Mutex::default(),
            metrics: Metrics::new(&context.metrics),
        }))))
    }

    /// This node's group.
    pub(crate) fn me(&self) -> &str {
        &self.0.me
    }

    /// What its versions are marked with.
    pub(crate) fn mark(&self) -> Mark {
        self.0.mark
    }

    /// Whether this node's group begins with all slots.
    fn is_first(&self) -> bool {
        self.first() == self.0.me
    }

    fn first(&self) -> &str {
        &self.0.all[0].name
    }

    pub(crate) fn all(&self) -> &[Group] {
        &self.0.all
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Group> {
        self.0.all.iter().find(|group| group.name == name)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn known(&self, group: &str) -> Option<Known> {
        self.lock().get(group).cloned()
    }

    /// Who has the slot, as far as anybody has told. `own` is the table of this node's group.
    pub(crate) fn holder(&self, slot: Slot, own: &Table) -> Option<String> {
        let known = self.lock();
        let others = known.iter().filter_map(|(name, known)| known.table.holder(name, slot));
        newest(own.holder(&self.0.me, slot).into_iter().chain(others)).map(|(holder, _)| holder)
    }

    /// Who has each slot, in order, and since which epoch. Nobody has what is changing hands, or was lost.
    pub(crate) fn holders(&self, own: &Table) -> Vec<(Slot, Option<(String, u64)>)> {
        let known = self.lock();
        let holder = |slot| {
            let others = known.iter().filter(|(name, _)| **name != self.0.me);
            let others = others.map(|(name, known)| (&**name, &*known.table));
            let all = others.chain([(&*self.0.me, own)]).filter(|(_, table)| table.owns(slot));
            (slot, newest(all.map(|(name, table)| (name, table.epoch(slot)))))
        };
        Slot::all().map(holder).collect()
    }

    /// Takes what a group says of itself. A replica may know less than was known.
    fn learn(&self, group: &str, told: Known) {
        let mut known = self.lock();
        match known.get_mut(group) {
            // A primary that is behind has lost its log.
            Some(former) if told.at < former.at && !told.leads => former.primary = told.primary,
            Some(former) => *former = told,
            None => drop(known.insert(group.to_owned(), told)),
        }
    }

    /// The primary of a group is not where it was.
    pub(crate) fn forget_primary(&self, group: &str) {
        if let Some(known) = self.lock().get_mut(group) {
            known.primary = None;
        }
    }

    /// Asks every group what it has. Whoever comes while others wait for the answers shares them.
    pub(crate) async fn look(&self) {
        let mut looked = self.0.looked.lock().await;
        let now = self.0.clock.now();
        if looked.is_some_and(|looked| now < looked + LOOK_PAUSE) {
            return;
        }
        join_all(self.0.all.iter().map(|group| self.look_at(group))).await;
        *looked = Some(self.0.clock.now());
    }

    fn set_progress(&self, progress: Option<Progress>) {
        *self.0.progress.lock().unwrap_or_else(PoisonError::into_inner) = progress;
    }

    pub(crate) fn progress(&self) -> Option<Progress> {
        self.0.progress.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Who says so with the highest epoch is right.
fn newest<'a>(holders: impl Iterator<Item = (&'a str, u64)>) -> Option<(String, u64)> {
    let newest = holders.filter(|(_, epoch)| *epoch > 0).max_by_key(|(_, epoch)| *epoch);
    newest.map(|(holder, epoch)| (holder.to_owned(), epoch))
}

fn peer(member: &Member, trust: &Arc<Trust>) -> Result<(String, Client), StartError> {
    let failed = |error: String| {
        StartError::new(format!(
            "replication.groups: invalid peer_url `{}`: {error}",
            member.peer_url
        ))
    };
    let url: client::Url = member.peer_url.parse().map_err(|error| failed(format!("{error}")))?;
    let mut config = client::http::Config { trust: Arc::clone(trust), ..Default::default() };
    // Whoever asks decides whether to ask again, and whom.
    config.retry.retries_max = 0;
    let client = Client::new(config, [url]).map_err(|error| failed(error.to_string()))?;
    Ok((member.name.clone(), client))
}
