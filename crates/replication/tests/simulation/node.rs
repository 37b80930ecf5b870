//! A simulated node: a core, a disk that loses unsynced writes, and a storage engine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use replication::command::{Command, Record};
use replication::digest::{Digest, Sum};
use replication::discarded;
use replication::members::{self, MemberList, MemberLog};
use replication::promotion::QuorumGrant;
use replication::{
    Effect, Entry, Epoch, Epochs, Fault, Hash, Head, Index, IoToken, MemberId, Position, Primary,
    Recovered, Replica,
};

use crate::elections::Isolation;

pub(crate) const GROUP: &str = "sim";

pub(crate) enum Core {
    Primary(Primary),
    Replica(Replica),
}

/// A log write.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    KeepEpoch { epoch: Epoch, is_primary: bool },
    Append(Vec<Entry>),
    Truncate(Head),
}

/// The committed state. It is updated atomically and survives crashes.
#[derive(Clone)]
pub(crate) struct Engine {
    pub(crate) applied: Head,
    pub(crate) birth: Option<Hash>,
    pub(crate) epochs: Epochs,
    records: BTreeMap<Bytes, Record>,
    digest: Digest,
}

impl Engine {
    fn new() -> Self {
        Self {
            applied: Head::genesis(GROUP),
            birth: None,
            epochs: Epochs::default(),
            records: BTreeMap::new(),
            digest: Digest::default(),
        }
    }

    pub(crate) fn apply(&mut self, entry: &Entry) {
        assert!(entry.follows(&self.applied), "the engine is fed its own history");
        let command =
            Command::decode(entry.position, &entry.command).expect("the command is valid");
        for (key, new) in command.mutations(entry.position) {
            let old = self.records.get(&key).cloned();
            self.digest.replace(&key, old.as_ref(), new.as_ref());
            match new {
                Some(record) => self.records.insert(key, record),
                None => self.records.remove(&key),
            };
        }
        if entry.position.index == Index(1) {
            self.birth = Some(entry.hash);
        }
        self.epochs.push(entry.position);
        self.applied = entry.head();
    }

    fn member_list(&self) -> Option<MemberList> {
        MemberList::decode(&self.records.get(members::KEY)?.value)
    }

    pub(crate) fn root(&self) -> Sum {
        self.digest.root()
    }

    /// Recomputes the digest from all records.
    pub(crate) fn digest_of_records(&self) -> Digest {
        let mut digest = Digest::default();
        for (key, record) in &self.records {
            digest.replace(key, None, Some(record));
        }
        digest
    }

    pub(crate) fn digest_matches_records(&self) -> bool {
        self.digest == self.digest_of_records()
    }
}

pub(crate) struct Node {
    /// `None` while the node is down.
    pub(crate) core: Option<Core>,
    pub(crate) engine: Engine,
    /// The log as the process sees it, including unsynced writes.
    pub(crate) log: Vec<Entry>,
    /// The last compacted index.
    pub(crate) base: Index,
    epoch: Epoch,
    disk: Vec<Entry>,
    disk_base: Index,
    disk_epoch: Epoch,
    /// True if the node has made its last durable epoch as the primary.
    pub(crate) was_primary: bool,
    /// The end of the log on the disk itself, if the entries after it are only in the page cache.
    pub(crate) written_index: Option<Index>,
    /// True while the node is catching up after a disk loss.
    pub(crate) is_filling: bool,
    /// True if the node started while catching up and has not recovered its epoch yet.
    pub(crate) needs_epoch_recovery: bool,
    pub(crate) pending: VecDeque<(IoToken, Op)>,
    pub(crate) fault: Option<Fault>,
    /// The number of crashes so far.
    pub(crate) crashes: u32,
    pub(crate) isolation: Isolation,
    /// A slow disk accumulates unsynced writes for a crash to lose.
    pub(crate) is_slow: bool,
    /// Entries dropped in a failover. They are saved durably first.
    pub(crate) discarded: BTreeSet<Position>,
    pub(crate) lists: MemberLog,
}

impl Node {
    pub(crate) fn new() -> Self {
        Self {
            core: None,
            engine: Engine::new(),
            log: Vec::new(),
            base: Index::ZERO,
            epoch: Epoch(0),
            disk: Vec::new(),
            disk_base: Index::ZERO,
            disk_epoch: Epoch(0),
            was_primary: false,
            written_index: None,
            is_filling: true,
            needs_epoch_recovery: false,
            pending: VecDeque::new(),
            fault: None,
            crashes: 0,
            isolation: Isolation::None,
            is_slow: false,
            discarded: BTreeSet::new(),
            lists: MemberLog::default(),
        }
    }

    /// Returns the state that a restart recovers.
    pub(crate) fn recovered(&self) -> Recovered {
        let mut epochs = self.engine.epochs.clone();
        let newer =
            self.log.iter().filter(|entry| self.engine.applied.index() < entry.position.index);
        for entry in newer {
            epochs.push(entry.position);
        }
        Recovered {
            epoch: self.epoch,
            head: self.head(),
            commit: self.engine.applied.index(),
            epochs,
            is_filling: self.is_filling,
        }
    }

    /// Reads the member lists from the disk, as a restart does.
    pub(crate) fn load_lists(&mut self, configured: &MemberList) {
        self.lists =
            MemberLog::new(self.engine.member_list().unwrap_or_else(|| configured.clone()));
        let applied = self.engine.applied.index();
        let unapplied = self.log.partition_point(|entry| entry.position.index <= applied);
        append_lists(&mut self.lists, &self.log[unapplied..]);
    }

    /// Returns the hash of the history's first entry.
    pub(crate) fn birth(&self) -> Option<Hash> {
        let first = self.log.first().filter(|_| self.base == Index::ZERO);
        self.engine.birth.or(first.map(|entry| entry.hash))
    }

    pub(crate) fn demote(&mut self, name: String) {
        if let Some(Core::Primary(primary)) = self.core.take() {
            let replica = Replica::from_primary(
                primary,
                GROUP.to_owned(),
                name,
                self.birth(),
                self.oldest_known_index(),
            );
            self.core = Some(Core::Replica(replica));
        }
    }

    /// Promotes the node. Returns false if the grant is no longer valid.
    pub(crate) fn promote(
        &mut self,
        grant: &QuorumGrant,
        replicas: Vec<MemberId>,
        nonce: u128,
    ) -> bool {
        match self.core.take() {
            Some(Core::Replica(replica)) if replica.may_lead(grant) => {
                let primary = replica.promote(grant, replicas, nonce);
                self.core = Some(Core::Primary(primary));
                true
            }
            other => {
                self.core = other;
                false
            }
        }
    }

    /// Starts the epoch of an appointed node. Returns false if the grant is no longer valid.
    pub(crate) fn appoint(
        &mut self,
        grant: &QuorumGrant,
        replicas: Vec<MemberId>,
        nonce: u128,
    ) -> bool {
        match self.core.take() {
            Some(Core::Replica(replica)) if replica.epoch() < grant.epoch() => {
                self.core = Some(Core::Primary(replica.appoint(grant, replicas, nonce)));
                true
            }
            other => {
                self.core = other;
                false
            }
        }
    }

    /// Returns the highest epoch that this node has seen.
    pub(crate) fn epoch_seen(&self) -> Epoch {
        match &self.core {
            Some(Core::Primary(primary)) => primary.epoch(),
            Some(Core::Replica(replica)) => replica.epoch(),
            None => Epoch(0),
        }
    }

    /// Saves the entries that are about to be discarded.
    pub(crate) fn keep_discarded(&mut self, is_discarded: impl Fn(Position) -> bool) {
        let positions = self.log.iter().map(|entry| entry.position);
        self.discarded.extend(positions.filter(|position| is_discarded(*position)));
    }

    pub(crate) fn start_replica(&mut self, name: String) {
        let birth = self.birth();
        let base = self.oldest_known_index();
        let replica = Replica::recover(GROUP.to_owned(), name, self.recovered(), birth, base);
        self.core = Some(Core::Replica(replica));
    }

    /// Returns the end of the log, including unsynced entries.
    pub(crate) fn head(&self) -> Head {
        self.log.last().map_or(self.engine.applied, Entry::head)
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.base.0 + 1)?;
        self.log.get(offset as usize)
    }

    pub(crate) fn head_at(&self, index: Index) -> Option<Head> {
        if index == Index::ZERO {
            return Some(Head::genesis(GROUP));
        }
        let applied = self.engine.applied;
        (index == applied.index()).then_some(applied).or_else(|| self.entry(index).map(Entry::head))
    }

    /// Submits a log write. It is durable after a sync.
    pub(crate) fn write(&mut self, token: IoToken, op: Op) {
        match &op {
            Op::KeepEpoch { epoch, .. } => self.epoch = *epoch,
            Op::Append(entries) => {
                self.log.extend(entries.iter().cloned());
                append_lists(&mut self.lists, entries);
            }
            Op::Truncate(last) => {
                self.log.truncate((last.index().0 - self.base.0) as usize);
                self.lists.truncate(last.index());
            }
        }
        self.pending.push_back((token, op));
    }

    /// Makes the oldest operation durable. Returns its token.
    pub(crate) fn sync(&mut self) -> Option<IoToken> {
        let (token, op) = self.pending.pop_front()?;
        match op {
            Op::KeepEpoch { epoch, is_primary } => {
                self.disk_epoch = epoch;
                self.was_primary = is_primary;
            }
            Op::Append(entries) => self.disk.extend(entries),
            Op::Truncate(last) => {
                self.disk.truncate((last.index().0 - self.disk_base.0) as usize);
            }
        }
        Some(token)
    }

    /// Returns the last index that the node has synced.
    pub(crate) fn synced_index(&self) -> Index {
        Index(self.disk_base.0 + self.disk.len() as u64)
    }

    /// Simulates a power cut, which loses all unsynced writes and the page cache.
    pub(crate) fn crash(&mut self) {
        if let Some(written) = self.written_index.take() {
            let kept = written.max(self.disk_base);
            self.disk.truncate((kept.0 - self.disk_base.0) as usize);
        }
        self.core = None;
        self.crashes += 1;
        self.pending.clear();
        self.log.clone_from(&self.disk);
        self.base = self.disk_base;
        self.epoch = self.disk_epoch;
    }

    /// Simulates a crash that replaces the disk with an empty one.
    pub(crate) fn lose_disk(&mut self) {
        *self = Self { crashes: self.crashes + 1, ..Self::new() };
    }

    /// Compacts the entries that the engine has applied. The compaction is durable immediately.
    pub(crate) fn compact(&mut self, through: Index) {
        let through = through.min(self.engine.applied.index());
        // Pending writes would land at the wrong offset.
        if self.base < through && self.pending.is_empty() {
            let count = (through.0 - self.base.0) as usize;
            self.log.drain(..count);
            self.disk.drain(..count);
            self.base = through;
            self.disk_base = through;
        }
    }

    /// Returns the oldest index whose hash the node knows.
    pub(crate) fn oldest_known_index(&self) -> Index {
        match self.base {
            base if base == Index::ZERO || base == self.engine.applied.index() => base,
            base => base.next(),
        }
    }

    /// Replaces the engine and the log with a snapshot.
    pub(crate) fn install(&mut self, engine: Engine) {
        while self.sync().is_some() {}
        let at = engine.applied;
        self.keep_discarded(|position| {
            discarded::is_discarded(position, &engine.epochs, at.index())
        });
        if let Some(Core::Replica(replica)) = &self.core {
            self.is_filling = replica.would_lack(at.index());
        }
        self.lists.truncate(Index::ZERO);
        if let Some(list) = engine.member_list() {
            self.lists.learn(list);
        }
        self.engine = engine;
        self.log.clear();
        self.disk.clear();
        self.base = at.index();
        self.disk_base = at.index();
        if let Some(Core::Replica(replica)) = &mut self.core {
            replica.installed(at, self.engine.birth, self.engine.epochs.clone());
        }
    }

    pub(crate) fn commit(&self) -> Option<Index> {
        match self.core.as_ref()? {
            Core::Primary(primary) => Some(primary.commit()),
            Core::Replica(replica) => Some(replica.commit()),
        }
    }

    /// Returns the last durable index, which is the limit of what readers may see.
    pub(crate) fn durable(&self) -> Option<Index> {
        match self.core.as_ref()? {
            Core::Primary(primary) => Some(primary.durable()),
            Core::Replica(replica) => Some(replica.durable()),
        }
    }

    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        match &mut self.core {
            Some(Core::Primary(primary)) => primary.take_effects(),
            Some(Core::Replica(replica)) => replica.take_effects(),
            None => Vec::new(),
        }
    }

    pub(crate) fn persisted(&mut self, token: IoToken) {
        match &mut self.core {
            Some(Core::Primary(primary)) => primary.persisted(token),
            Some(Core::Replica(replica)) => replica.persisted(token),
            None => (),
        }
    }
}

fn append_lists(lists: &mut MemberLog, entries: &[Entry]) {
    for entry in entries {
        let command =
            Command::decode(entry.position, &entry.command).expect("the command is valid");
        if let Some(list) = MemberList::logged_by(&command.mutations(entry.position)) {
            lists.append(entry.position.index, list);
        }
    }
}
