//! The snapshot format of the store.
//!
//! Layout: a version byte, then the postcard encoding of:
//! 1. the [`Head`];
//! 2. the revision [`Gaps`] (since version 3);
//! 3. the number of records, and each record (by key, oldest first within a key);
//! 4. a list of [`Section`]s (since version 2);
//! 5. the IDs of the cluster's ancestors, if it has any. Releases before 0.3.0 ignore them.
//!
//! A store is written with the oldest version that reads it correctly. Version 4 has the layout of
//! version 3, and is for state that only commands of version 5 create. Version 5 adds the section
//! of the Consul timers, and version 6 the timers of hosts and the deferred outputs of checks.
//! Version 7 adds the section that makes idempotency keys last.
//!
//! The revision index and the keys of each lease are rebuilt from the records. New state gets a new
//! section, omitted while it is empty, so that the encoding of existing state never changes.

use std::convert::Infallible;
use std::io::{self, Read};

use bytes::Bytes;
use imbl::OrdSet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::auth::Auth;
use super::command::AlarmKind;
use super::consul::Timers;
use super::gaps::Gaps;
use super::idempotency::Requests;
use super::ids::{LeaseId, Revision};
use super::key::Key;
use super::lease::{Lease, Leases};
use super::mvcc::{Mvcc, Record};
use super::snapshot_input::SnapshotInput;
use super::{Snapshot, Store};

const VERSION: u8 = 7;
/// The first version with the timers of hosts.
const WITH_HOSTS: u8 = 6;
/// The first version with Consul timers.
const WITH_TIMERS: u8 = 5;
/// The first version for state that commands of version 5 create.
const WITH_ETCD_STATE: u8 = 4;
/// The first version with revision gaps.
const WITH_GAPS: u8 = 3;
/// The version of a store without revision gaps. Every release reads it.
const WITHOUT_GAPS: u8 = 2;
/// The version whose snapshots end after the records.
const WITHOUT_SECTIONS: u8 = 1;

/// An optional part of the snapshot. Tags are never reused.
#[derive(Serialize, Deserialize)]
struct Section {
    tag: u8,
    /// The postcard encoding of the state that `tag` identifies.
    body: Bytes,
}

/// The idempotency cache.
const REQUESTS: u8 = 1;
/// Users, roles and tokens.
const AUTH: u8 = 2;
/// The size of the last write that exceeded the quota.
const SPACE: u8 = 3;
/// The leases that are revoked with their last key.
const SCOPED_LEASES: u8 = 4;
/// The Raft term of the last command.
const TERM: u8 = 5;
/// Present, with an empty body, if the only compaction was at revision 0.
const COMPACTED_AT_ZERO: u8 = 6;
/// The deadlines of Consul sessions, checks and lock delays.
const TIMERS: u8 = 7;
/// The deferred outputs of Consul checks. It follows [`TIMERS`].
const OUTPUTS: u8 = 8;
/// Present, with an empty body, if idempotency keys last for their window. It follows [`REQUESTS`].
const KEEPS_KEYS: u8 = 9;

#[derive(Serialize, Deserialize)]
struct Head {
    now_ms: u64,
    cluster_id: u64,
    revision: Revision,
    compacted: Revision,
    lease_id_counter: u64,
    leases: Vec<Lease>,
    alarms: Vec<(u64, AlarmKind)>,
}

/// The reason why a snapshot cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(
        "the snapshot has version {0}, but this release supports only up to {VERSION}; run the \
         release that wrote it"
    )]
    Version(u8),
    #[error("the snapshot has an unknown section {0}; run the release that wrote it")]
    Section(u8),
    #[error("the snapshot is empty")]
    Empty,
    #[error("cannot decode the snapshot")]
    Malformed(#[from] postcard::Error),
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
}

impl Store {
    /// Encodes the store. Equal stores produce equal bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Quota usage slightly overestimates the size, and untouched pages cost nothing. Growing
        // the buffer instead would briefly hold the data twice.
        let mut all = Vec::with_capacity(usize::try_from(self.used_bytes()).unwrap_or(0));
        let Ok(()) = self.encode_to(|bytes| {
            all.extend_from_slice(bytes);
            Ok::<_, Infallible>(())
        });
        all
    }

    /// Like [`Store::encode`], but passes one record at a time to `sink` instead of buffering the
    /// snapshot.
    pub fn encode_to<E>(&self, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut buffer = self.encode_head();
        sink(&buffer)?;
        for record in self.mvcc.records() {
            buffer.clear();
            buffer = write(record, buffer);
            sink(&buffer)?;
        }
        sink(&self.encode_tail())
    }

    /// As [`Store::encode_to`], but drops each record once it is written. A record that the live
    /// store has compacted is then freed without waiting for the end of the snapshot.
    pub(crate) fn encode_into<E>(
        mut self,
        mut sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        sink(&self.encode_head())?;
        let tail = self.encode_tail();
        let keys = std::mem::take(&mut self.mvcc.keys);
        self.mvcc = Mvcc::default();
        let mut buffer = Vec::new();
        for (_, mut history) in keys {
            while let Some(record) = history.pop_first() {
                buffer.clear();
                buffer = write(&*record, buffer);
                sink(&buffer)?;
            }
        }
        sink(&tail)
    }

    /// Returns the oldest version that reads this store correctly.
    fn snapshot_version(&self) -> u8 {
        if self.requests.keeps_keys {
            VERSION
        } else if self.timers.has_check_keys() {
            WITH_HOSTS
        } else if !self.timers.is_empty() {
            WITH_TIMERS
        } else if self.last_compaction() == Some(Revision(0))
            || self.auth.has_bcrypt_hash()
            || self.changes_key_twice_in_revision()
        {
            WITH_ETCD_STATE
        } else if self.mvcc.log.gaps.is_empty() {
            WITHOUT_GAPS
        } else {
            WITH_GAPS
        }
    }

    fn changes_key_twice_in_revision(&self) -> bool {
        let mut pairs = self.mvcc.records().zip(self.mvcc.records().skip(1));
        pairs.any(|(a, b)| a.mod_revision == b.mod_revision && *a.key == *b.key)
    }

    /// Encodes everything that precedes the records.
    fn encode_head(&self) -> Vec<u8> {
        let version = self.snapshot_version();
        let mut buffer = write(&self.head(), vec![version]);
        if version >= WITH_GAPS {
            buffer = write(&self.mvcc.log.gaps, buffer);
        }
        write(&(self.mvcc.record_count() as u64), buffer)
    }

    /// Encodes everything that follows the records.
    fn encode_tail(&self) -> Vec<u8> {
        let buffer = write(&self.sections(), Vec::new());
        if self.ancestors.is_empty() { buffer } else { write(&self.ancestors(), buffer) }
    }

    fn head(&self) -> Head {
        let (lease_id_counter, leases) = self.leases.image();
        Head {
            now_ms: self.now_ms,
            cluster_id: self.cluster_id,
            revision: self.mvcc.revision,
            compacted: self.mvcc.compacted,
            lease_id_counter,
            leases,
            alarms: self.alarms.iter().copied().collect(),
        }
    }

    fn sections(&self) -> Vec<Section> {
        let section = |tag, body: Vec<u8>| Section { tag, body: body.into() };
        let mut sections = Vec::new();
        if !self.requests.is_empty() {
            sections.push(section(REQUESTS, write(&self.requests.image(), Vec::new())));
        }
        if !self.auth.is_new() {
            sections.push(section(AUTH, write(&self.auth.image(), Vec::new())));
        }
        if let Some(bytes) = self.rejected_bytes {
            sections.push(section(SPACE, write(&bytes, Vec::new())));
        }
        let scoped = self.leases.scoped();
        if !scoped.is_empty() {
            sections.push(section(SCOPED_LEASES, write(&scoped, Vec::new())));
        }
        if self.term != 0 {
            sections.push(section(TERM, write(&self.term, Vec::new())));
        }
        if self.last_compaction() == Some(Revision(0)) {
            sections.push(section(COMPACTED_AT_ZERO, Vec::new()));
        }
        if !self.timers.is_empty() {
            let timers: Vec<_> = self.timers.iter().collect();
            sections.push(section(TIMERS, write(&timers, Vec::new())));
        }
        let outputs = self.timers.deferred_outputs();
        if !outputs.is_empty() {
            sections.push(section(OUTPUTS, write(&outputs, Vec::new())));
        }
        if self.requests.keeps_keys {
            sections.push(section(KEEPS_KEYS, Vec::new()));
        }
        sections
    }

    fn read_section(&mut self, section: &Section) -> Result<(), SnapshotError> {
        match section.tag {
            REQUESTS => self.requests = Requests::from_image(read(&section.body)?),
            AUTH => self.auth = Auth::from_image(read(&section.body)?),
            SPACE => self.rejected_bytes = Some(read(&section.body)?),
            SCOPED_LEASES => self.leases.set_scoped(read(&section.body)?),
            TERM => self.term = read(&section.body)?,
            COMPACTED_AT_ZERO => self.was_compacted_at_zero = true,
            TIMERS => self.timers = Timers::from_image(read(&section.body)?),
            OUTPUTS => {
                let outputs: Vec<_> = read(&section.body)?;
                outputs.into_iter().for_each(|(key, output)| self.timers.defer_output(key, output));
            }
            KEEPS_KEYS => self.requests.keeps_keys = true,
            tag => return Err(SnapshotError::Section(tag)),
        }
        Ok(())
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        Self::from_input(&mut SnapshotInput::new(bytes), Mvcc::load)
    }

    /// As [`Store::decode`], without holding the encoded snapshot in memory.
    pub(crate) fn decode_from(reader: impl Read) -> io::Result<Result<Self, SnapshotError>> {
        let mut input = SnapshotInput::new(reader);
        let decoded = Self::from_input(&mut input, Mvcc::load);
        input.finish().map(|()| decoded)
    }

    /// Fails where [`Store::decode_from`] would, but keeps no records.
    pub(crate) fn check_snapshot(reader: impl Read) -> io::Result<Result<(), SnapshotError>> {
        let mut input = SnapshotInput::new(reader);
        let checked = Self::from_input(&mut input, |_, _| {}).map(drop);
        input.finish().map(|()| checked)
    }

    fn from_input(
        input: &mut SnapshotInput<impl Read>,
        load: fn(&mut Mvcc, Record),
    ) -> Result<Self, SnapshotError> {
        let version = match input.take::<u8>() {
            Ok(version @ WITHOUT_SECTIONS..=VERSION) => version,
            Ok(version) => return Err(SnapshotError::Version(version)),
            Err(_) => return Err(SnapshotError::Empty),
        };
        let head: Head = input.take()?;
        let gaps: Gaps = if version >= WITH_GAPS { input.take()? } else { Gaps::default() };
        if !gaps.is_valid(head.revision) {
            return Err(SnapshotError::Inconsistent("the revision gaps are out of order"));
        }
        let count: u64 = input.take()?;
        let mvcc = Mvcc::between(head.compacted, head.revision, gaps, count);
        let mut mvcc = mvcc.ok_or(SnapshotError::Inconsistent("there are too few records"))?;
        for _ in 0..count {
            let record: Record = input.take()?;
            if record.mod_revision > head.revision {
                return Err(SnapshotError::Inconsistent("a record is newer than the store"));
            }
            load(&mut mvcc, record);
        }
        let mut store = Self::from_head(head, mvcc);
        if version != WITHOUT_SECTIONS {
            let sections: Vec<Section> = input.take()?;
            sections.iter().try_for_each(|section| store.read_section(section))?;
            // The zeros that pad a backup are an empty list.
            store.ancestors = input.take::<Vec<u64>>().unwrap_or_default().into();
        }
        Ok(store)
    }

    fn from_head(head: Head, mvcc: Mvcc) -> Self {
        let mut leases = Leases::from_image(head.lease_id_counter, head.leases);
        for record in mvcc.scan(&super::KeyRange::all(), None) {
            if record.lease != LeaseId::NONE {
                leases.attach(record.lease, &record.key);
            }
        }
        let alarms: OrdSet<_> = head.alarms.into_iter().collect();
        let Head { cluster_id, now_ms, .. } = head;
        Self { mvcc, leases, alarms, cluster_id, now_ms, ..Self::default() }
    }
}

/// Produces the bytes of [`Store::encode`] in steps, between which the caller may wait.
pub(crate) struct SnapshotEncoder {
    store: Snapshot,
    /// The key of the next record and its index in that key's history. `None` before the first step.
    next: Option<(Key, usize)>,
}

impl SnapshotEncoder {
    pub(crate) const fn new(store: Snapshot) -> Self {
        Self { store, next: None }
    }

    /// Appends to `buffer` until it has at least `min_bytes`. Returns `None` at the end of the
    /// snapshot.
    pub(crate) fn fill(self, buffer: &mut Vec<u8>, min_bytes: usize) -> Option<Self> {
        let Self { store, next } = self;
        if next.is_none() {
            buffer.extend_from_slice(&store.encode_head());
        }
        let (first_key, mut start) = next.unwrap_or_else(|| (Key::from(""), 0));
        for (key, history) in store.mvcc.keys.range(first_key..) {
            for (record, index) in history.iter_from(start).zip(start..) {
                if buffer.len() >= min_bytes {
                    let next = Some((key.clone(), index));
                    return Some(Self { store: Snapshot::clone(&store), next });
                }
                *buffer = write(&**record, std::mem::take(buffer));
            }
            start = 0;
        }
        buffer.extend_from_slice(&store.encode_tail());
        None
    }
}

fn write(data: &impl Serialize, buffer: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(data, buffer).expect("serializing a snapshot cannot fail")
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SnapshotError> {
    Ok(postcard::from_bytes(bytes)?)
}

#[cfg(test)]
mod tests {
    use super::super::{Command, Delete, KeyRange, Op, Put, Request, Stamp, Txn};
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 5, quota_bytes: u64::MAX };

    fn put(key: &'static str) -> Command {
        let value = Some("v".into());
        let lease = Some(LeaseId::NONE);
        Command::Txn(Txn::always(Op::Put(Put { key: key.into(), value, lease, previous: false })))
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn lease_time_is_paused_across_leader_change() {
        let at = |now_ms| Stamp { now_ms, quota_bytes: u64::MAX };
        let mut store = Store::default();
        store.enter_term(1, at(1_000));
        let grant = Command::Grant { id: LeaseId(7), ttl_seconds: 2 };
        store.apply(at(1_000), grant);
        // The term must survive a snapshot.
        let mut store = Store::decode(&store.encode()).unwrap();
        store.enter_term(1, at(1_500));
        store.apply(at(1_500), Command::Tick);
        store.enter_term(2, at(9_000));
        store.apply(at(9_000), Command::Tick);
        let remaining_ms = store.leases.get(LeaseId(7)).unwrap().deadline_ms - store.now_ms();
        assert_eq!(remaining_ms, 1_500);
    }

    #[test]
    fn steps_of_any_size_produce_same_bytes() {
        let mut store = Store::default();
        for key in ["a", "b", "b", "b", "c", "d", "d"] {
            store.apply(STAMP, put(key));
        }
        let expected = store.encode();
        let store = Snapshot::new(store);
        for step_bytes in 1..=expected.len() {
            let mut actual = Vec::new();
            let mut next = Some(SnapshotEncoder::new(Snapshot::clone(&store)));
            while let Some(encoder) = next {
                let min_bytes = actual.len() + step_bytes;
                next = encoder.fill(&mut actual, min_bytes);
            }
            assert_eq!(actual, expected, "steps of {step_bytes} bytes");
        }
    }

    #[test]
    fn version_1_snapshot_is_readable() {
        let mut store = Store::default();
        store.apply(STAMP, Command::Found { cluster_id: 3 });
        store.apply(STAMP, put("k"));
        let old = [1, 5, 3, 2, 0, 0, 0, 0, 1, 1, b'k', 1, b'v', 2, 2, 1, 0, 0];
        assert_eq!(Store::decode(&old).unwrap().encode(), store.encode());
    }

    /// Existing snapshots contain these bytes. See the layout in the module doc before changing
    /// any.
    #[test]
    fn encoding_is_stable() {
        let mut store = Store::default();
        let once = |key: &'static str, command| Command::Once {
            request: Request { key: key.into(), fingerprint: 9 },
            command: Box::new(command),
        };
        let delete = Delete { range: KeyRange::all(), previous: false };
        store.apply(STAMP, once("a", put("k")));
        store.apply(STAMP, once("b", Command::Txn(Txn::always(Op::Delete(delete)))));
        store.apply(STAMP, once("c", Command::Grant { id: LeaseId(7), ttl_seconds: 1 }));
        let encoded = store.encode();
        // Version and numbers, the lease, no alarm, two records, then one section of 48 bytes.
        let image = "020500030000\
                     010e01ed0700\
                     00\
                     02016b01760202010000016b000003000000";
        let requests = "010130\
                        03\
                        016109e5a712000102010102016b00020201000000\
                        016209e5a7120001030102030100\
                        016309e5a712020e01ed0700";
        assert_eq!(hex(&encoded), format!("{image}{requests}"));
        assert_eq!(Store::decode(&encoded).unwrap().encode(), encoded);
        let mut consumed = Vec::new();
        store.encode_into(|bytes| io::Write::write_all(&mut consumed, bytes)).unwrap();
        assert_eq!(consumed, encoded);
    }

    /// The fixture of version 3: revisions 2 and 2^32 + 3, with the gap between them.
    #[test]
    fn version_3_encoding_is_stable() {
        let fixture = include_bytes!("../../tests/fixtures/snapshot-v3.bin");
        let mut store = Store::default();
        store.apply(STAMP, put("a"));
        store.open_revision_gap();
        store.extend_revision_gap(0);
        store.apply(STAMP, put("b"));
        assert_eq!(hex(&store.encode()), hex(fixture));
        let store = Store::decode(fixture).unwrap();
        assert_eq!((store.revision(), store.mvcc.history_len()), (Revision((1 << 32) + 3), 2));
    }

    /// The fixture of version 4: a compaction at 0, and a key that revision 3 deletes and puts.
    #[test]
    fn version_4_encoding_is_stable_and_ends_with_compaction() {
        let fixture = include_bytes!("../../tests/fixtures/snapshot-v4.bin");
        let compact = |revision| Command::Compact { revision: Revision(revision) };
        let mut store = Store::default();
        store.apply(STAMP, compact(0));
        store.apply(STAMP, put("a"));
        let Command::Txn(mut txn) = put("a") else { unreachable!() };
        txn.success.insert(0, Op::Delete(Delete { range: KeyRange::all(), previous: false }));
        store.apply(STAMP, Command::Txn(txn));
        assert_eq!(hex(&store.encode()), hex(fixture));

        let mut store = Store::decode(fixture).unwrap();
        assert_eq!(store.last_compaction(), Some(Revision(0)));
        store.apply(STAMP, put("b"));
        let versions = [3, 4].map(|revision| {
            store.apply(STAMP, compact(revision));
            store.encode()[0]
        });
        assert_eq!(versions, [WITH_ETCD_STATE, WITHOUT_GAPS]);
    }

    #[test]
    fn decode_rejects_invalid_input() {
        let encoded = Store::default().encode();
        for len in 1..encoded.len() {
            let truncated = Store::decode(&encoded[..len]);
            assert!(matches!(truncated, Err(SnapshotError::Malformed(_))), "{len}");
        }
        assert!(matches!(Store::decode(&[]), Err(SnapshotError::Empty)));
        assert!(matches!(Store::decode(&[8]), Err(SnapshotError::Version(8))));
        let head = Head { revision: Revision(u64::MAX), ..Store::default().head() };
        let implausible = write(&(head, 0u64), vec![WITHOUT_GAPS]);
        assert!(matches!(Store::decode(&implausible), Err(SnapshotError::Inconsistent(_))));
        let unknown = [&encoded[..encoded.len() - 1], &[1, 99, 0]].concat();
        assert!(matches!(Store::decode(&unknown), Err(SnapshotError::Section(99))));
    }
}
