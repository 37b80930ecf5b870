//! Property tests of the store against a naive model that keeps a full copy of every revision.

use std::collections::BTreeMap;

use bytes::Bytes;
use coordinator::store::{
    Caller, Command, Compare, Delete, KeyRange, LeaseId, Op, Operand, Put, RangeQuery, Record,
    Relation, Revision, Stamp, Store, Txn, WatchFilter,
};
use proptest::prelude::*;

/// One step of a run.
#[derive(Clone, Debug)]
enum Step {
    Put {
        key: u8,
        value: u8,
        lease: u8,
    },
    Delete {
        from: u8,
        to: u8,
    },
    /// Puts `key` if `other` has this version, and deletes it otherwise.
    PutIf {
        key: u8,
        other: u8,
        version: i64,
    },
    /// One transaction: deletes the keys from `before` on, puts `key`, and deletes the keys from
    /// `after` on.
    Overlap {
        before: u8,
        key: u8,
        lease: u8,
        after: u8,
    },
    Compact {
        back: u64,
    },
    Grant {
        lease: u8,
        ttl_seconds: u64,
    },
    Revoke {
        lease: u8,
    },
    KeepAlive {
        lease: u8,
    },
    Wait {
        seconds: u64,
    },
    Expire,
}

fn step() -> impl Strategy<Value = Step> {
    let key = 0..5_u8;
    let lease = 0..3_u8;
    prop_oneof![
        4 => (key.clone(), any::<u8>(), lease.clone())
            .prop_map(|(key, value, lease)| Step::Put { key, value, lease }),
        2 => (key.clone(), 0..6_u8).prop_map(|(from, to)| Step::Delete { from, to }),
        2 => (0..8_u8, key.clone(), lease, 0..8_u8)
            .prop_map(|(before, key, lease, after)| Step::Overlap { before, key, lease, after }),
        2 => (key.clone(), key, 0..3_i64)
            .prop_map(|(key, other, version)| Step::PutIf { key, other, version }),
        1 => (0..6_u64).prop_map(|back| Step::Compact { back }),
        1 => (1..3_u8, 1..20_u64).prop_map(|(lease, ttl_seconds)| Step::Grant { lease, ttl_seconds }),
        1 => (1..3_u8).prop_map(|lease| Step::Revoke { lease }),
        1 => (1..3_u8).prop_map(|lease| Step::KeepAlive { lease }),
        1 => (0..10_u64).prop_map(|seconds| Step::Wait { seconds }),
        1 => Just(Step::Expire),
    ]
}

fn key(key: u8) -> Bytes {
    vec![b'a' + key].into()
}

/// The value and metadata of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    value: Bytes,
    create_revision: u64,
    mod_revision: u64,
    version: u64,
    lease: i64,
}

impl Row {
    fn of(record: &Record) -> Self {
        Self {
            value: record.value.clone(),
            create_revision: record.create_revision.0,
            mod_revision: record.mod_revision.0,
            version: record.version,
            lease: record.lease.0,
        }
    }
}

type State = BTreeMap<Bytes, Row>;

/// The reference implementation.
struct Model {
    /// The full state at revisions 1, 2 and so on.
    revisions: Vec<State>,
    compacted: u64,
    /// Deadline and TTL.
    leases: BTreeMap<i64, (u64, u64)>,
    now_ms: u64,
}

impl Model {
    fn new() -> Self {
        Self { revisions: vec![State::new()], compacted: 0, leases: BTreeMap::new(), now_ms: 0 }
    }

    fn newest(&self) -> u64 {
        self.revisions.len() as u64
    }

    fn state(&self) -> State {
        self.revisions.last().unwrap().clone()
    }

    fn has_lease(&self, lease: u8) -> bool {
        lease == 0 || self.leases.contains_key(&lease.into())
    }

    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) {
        self.put_into(self.state(), key, value, lease);
    }

    /// Appends `state` with the put as the next revision.
    fn put_into(&mut self, mut state: State, key: Bytes, value: Bytes, lease: i64) {
        let revision = self.newest() + 1;
        let (create_revision, version) =
            state.get(&key).map_or((revision, 1), |old| (old.create_revision, old.version + 1));
        state.insert(key, Row { value, create_revision, mod_revision: revision, version, lease });
        self.revisions.push(state);
    }

    fn delete(&mut self, mut matches: impl FnMut(&Bytes, &Row) -> bool) {
        let mut state = self.state();
        let before = state.len();
        state.retain(|key, row| !matches(key, row));
        if state.len() < before {
            self.revisions.push(state);
        }
    }

    fn end_lease(&mut self, lease: i64) {
        if self.leases.remove(&lease).is_some() {
            self.delete(|_, row| row.lease == lease);
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Put { key: at, value, lease } => {
                if self.has_lease(lease) {
                    self.put(key(at), vec![value].into(), lease.into());
                }
            }
            Step::Overlap { before, key: at, lease, after } => {
                if self.has_lease(lease) {
                    let mut state = self.state();
                    state.retain(|found, _| *found < key(before));
                    self.put_into(state, key(at), Bytes::new(), lease.into());
                    self.revisions.last_mut().unwrap().retain(|found, _| *found < key(after));
                }
            }
            Step::Delete { from, to } => {
                self.delete(|at, _| key(from) <= *at && *at < key(to));
            }
            Step::PutIf { key: at, other, version } => {
                let found =
                    self.state().get(&key(other)).map_or(0, |row| row.version.cast_signed());
                if found == version {
                    self.put(key(at), Bytes::new(), 0);
                } else {
                    self.delete(|found, _| *found == key(at));
                }
            }
            Step::Compact { back } => {
                let at = self.newest().saturating_sub(back);
                self.compacted = self.compacted.max(at);
            }
            Step::Grant { lease, ttl_seconds } => {
                let deadline = self.now_ms + ttl_seconds * 1000;
                self.leases.entry(lease.into()).or_insert((deadline, ttl_seconds));
            }
            Step::Revoke { lease } => self.end_lease(lease.into()),
            Step::KeepAlive { lease } => {
                let now_ms = self.now_ms;
                match self.leases.get_mut(&i64::from(lease)) {
                    Some((deadline, _)) if now_ms >= *deadline => self.end_lease(lease.into()),
                    Some((deadline, ttl)) => *deadline = now_ms + *ttl * 1000,
                    None => {}
                }
            }
            Step::Wait { seconds } => self.now_ms += seconds * 1000,
            Step::Expire => {
                let mut expired: Vec<(u64, i64)> =
                    self.leases.iter().map(|(id, (deadline, _))| (*deadline, *id)).collect();
                expired.retain(|(deadline, _)| self.now_ms >= *deadline);
                expired.sort_unstable();
                expired.into_iter().for_each(|(_, id)| self.end_lease(id));
            }
        }
    }
}

fn command(step: &Step, store: &Store, now_ms: u64) -> Command {
    let put = |at, value: Vec<u8>, lease: u8| {
        let lease = Some(LeaseId(lease.into()));
        Op::Put(Put { key: key(at), value: Some(value.into()), lease, previous: false })
    };
    let delete = |range| Op::Delete(Delete { range, previous: false });
    match *step {
        Step::Put { key, value, lease } => Command::Txn(Txn::always(put(key, vec![value], lease))),
        Step::Delete { from, to } => {
            let range = KeyRange::Between { start: key(from), end: key(to) };
            Command::Txn(Txn::always(delete(range)))
        }
        Step::PutIf { key: at, other, version } => Command::Txn(Txn {
            compares: vec![Compare {
                range: KeyRange::One(key(other)),
                relation: Relation::Equal,
                operand: Operand::Version(version),
            }],
            success: vec![put(at, vec![], 0)],
            failure: vec![delete(KeyRange::One(key(at)))],
        }),
        Step::Overlap { before, key: at, lease, after } => {
            let [before, after] = [before, after].map(|from| delete(KeyRange::From(key(from))));
            let success = vec![before, put(at, vec![], lease), after];
            Command::Txn(Txn { success, ..Txn::default() })
        }
        Step::Compact { back } => {
            Command::Compact { revision: Revision(store.revision().0.saturating_sub(back)) }
        }
        Step::Grant { lease, ttl_seconds } => {
            Command::Grant { id: LeaseId(lease.into()), ttl_seconds }
        }
        Step::Revoke { lease } => Command::Revoke { id: LeaseId(lease.into()) },
        Step::KeepAlive { lease } => Command::KeepAlive { id: LeaseId(lease.into()) },
        Step::Wait { .. } => Command::Tick,
        Step::Expire => Command::Expire { leases: store.leases.expired(now_ms, 100) },
    }
}

fn rows(store: &Store, revision: u64) -> State {
    store
        .mvcc
        .scan(&KeyRange::all(), Some(Revision(revision)))
        .map(|record| (record.key.to_bytes(), Row::of(record)))
        .collect()
}

/// Checks that every readable revision matches the model, and that watch events reproduce the
/// changes between revisions.
fn check(store: &Store, model: &Model) {
    assert_eq!(store.revision().0, model.newest());
    assert_eq!(store.mvcc.compacted().0, model.compacted);
    assert_eq!(store.mvcc.live_keys() as usize, model.state().len());
    for revision in model.compacted.max(1)..=model.newest() {
        let expected = &model.revisions[revision as usize - 1];
        assert_eq!(&rows(store, revision), expected, "at {revision}");
        let query =
            RangeQuery { revision: Some(Revision(revision)), ..RangeQuery::of(KeyRange::all()) };
        assert_eq!(store.mvcc.range(&query).unwrap().count, expected.len() as u64);
    }
    let filter = WatchFilter { range: KeyRange::all(), puts: true, deletes: true, previous: false };
    let from = model.compacted.max(2);
    let batch = store.mvcc.events(Revision(from), &filter, usize::MAX).unwrap();
    let mut replayed = model.revisions[from as usize - 2].clone();
    let mut at = from;
    for event in batch.events {
        let record = event.record;
        while at < record.mod_revision.0 {
            assert_eq!(replayed, model.revisions[at as usize - 1], "events up to {at}");
            at += 1;
        }
        if record.is_delete() {
            assert!(replayed.remove(&*record.key).is_some(), "the deleted key existed");
        } else {
            replayed.insert(record.key.to_bytes(), Row::of(&record));
        }
    }
    assert_eq!(replayed, model.state(), "events up to now");
    let deadlines: BTreeMap<i64, u64> =
        store.leases.by_deadline().map(|lease| (lease.id.0, lease.deadline_ms)).collect();
    let expected = model.leases.iter().map(|(id, (deadline, _))| (*id, *deadline)).collect();
    assert_eq!(deadlines, expected);
    for lease in store.leases.by_deadline() {
        let attached = model.state().into_iter().filter(|(_, row)| row.lease == lease.id.0);
        assert!(attached.map(|(key, _)| key).eq(lease.keys.clone()), "keys of {}", lease.id);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn store_matches_model_at_every_revision(steps in prop::collection::vec(step(), 1..60)) {
        let mut store = Store::default();
        let mut model = Model::new();
        for step in &steps {
            model.step(step);
            let stamp = Stamp { now_ms: model.now_ms, quota_bytes: u64::MAX };
            store.apply(stamp, command(step, &store, model.now_ms));
            check(&store, &model);
        }
        let decoded = Store::decode(&store.encode()).unwrap();
        check(&decoded, &model);
        prop_assert_eq!(decoded.mvcc.keys_hash(None), store.mvcc.keys_hash(None));
    }

    /// Replaying the encoded log on top of any snapshot, including the empty one, yields an
    /// identical store.
    #[test]
    fn replay_from_any_snapshot_yields_same_store(steps in prop::collection::vec(step(), 1..40)) {
        let mut store = Store::default();
        let mut log = Vec::new();
        let mut now_ms = 0;
        let mut snapshots = vec![store.encode()];
        for step in &steps {
            if let Step::Wait { seconds } = step {
                now_ms += seconds * 1000;
            }
            let stamp = Stamp { now_ms, quota_bytes: 4096 };
            let command = command(step, &store, now_ms);
            log.push(command.encode(stamp, Caller::Node));
            store.apply(stamp, command);
            snapshots.push(store.encode());
        }
        for (at, snapshot) in snapshots.iter().enumerate() {
            let mut restored = Store::decode(snapshot).unwrap();
            prop_assert_eq!(&restored.encode(), snapshot);
            for entry in &log[at..] {
                let (stamp, _caller, command) = Command::decode(entry).unwrap();
                restored.apply(stamp, command);
            }
            prop_assert_eq!(restored.digest(), store.digest());
        }
    }
}
