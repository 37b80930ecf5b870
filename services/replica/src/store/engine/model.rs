//! Property and crash tests of the fjall engine against the in-memory model.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use replication::command::{Change, Command, Space};
use replication::digest::{Sum, of_record};
use replication::{Epoch, Index};

use super::fjall::Store;
use super::memory::Memory;
use super::{Applied, DecodedEntry, Engine, Snapshot};

const GROUP: &str = "model";

#[derive(Clone, Debug)]
enum Action {
    /// Some entries in one batch.
    Apply(Vec<Vec<Change>>),
    Reopen,
    Checkpoint,
    /// Lose the batches after the last checkpoint, and replay them.
    Crash,
    /// Keep a snapshot until the store closes.
    Pin,
    /// Set the table's budget in bytes.
    Budget(u64),
    /// Compact as on a full disk.
    Reclaim,
    /// Copy everything into a fresh store through a snapshot.
    Ship,
}

fn change() -> impl Strategy<Value = Change> {
    let key = (prop_oneof![Just(Space::User), Just(Space::Request)], 0u8..6)
        .prop_map(|(space, name)| space.key(&[name, 0xff]));
    let put = (key.clone(), any::<u8>(), prop::option::of(0u64..50), any::<bool>()).prop_map(
        |(key, value, expires_at_ms, typed)| Change::Put {
            key,
            value: Bytes::from(vec![value; 3]),
            content_type: typed.then(|| "text/plain".to_owned()),
            expires_at_ms,
        },
    );
    prop_oneof![3 => put, 1 => key.prop_map(|key| Change::Delete { key })]
}

fn action() -> impl Strategy<Value = Action> {
    let entries = prop::collection::vec(prop::collection::vec(change(), 0..5), 1..4);
    prop_oneof![
        12 => entries.prop_map(Action::Apply),
        3 => Just(Action::Checkpoint),
        3 => Just(Action::Pin),
        2 => (100_u64..10_000).prop_map(Action::Budget),
        1 => Just(Action::Crash),
        1 => Just(Action::Reclaim),
        1 => Just(Action::Reopen),
        1 => Just(Action::Ship),
    ]
}

fn steps(applied: &Applied, entries: Vec<Vec<Change>>) -> Vec<Arc<DecodedEntry>> {
    let mut head = applied.head;
    let step = |changes| {
        let command = Command::Write { changes };
        let entry = head.extend(Epoch(1), command.encode());
        head = entry.head();
        let mutations = command.mutations(entry.position);
        Arc::new(DecodedEntry { head, mutations, check: None })
    };
    entries.into_iter().map(step).collect()
}

fn all(engine: &dyn Engine) -> Vec<(Bytes, replication::command::Record)> {
    let snapshot = engine.snapshot().unwrap();
    assert_eq!(snapshot.root(), engine.root());
    assert_eq!(*snapshot.applied(), engine.applied());
    snapshot.records(Bound::Unbounded).collect::<Result<_, _>>().unwrap()
}

fn keys() -> impl Iterator<Item = Bytes> {
    (0..6_u8).flat_map(|name| [Space::User.key(&[name, 0xff]), Space::Request.key(&[name, 0xff])])
}

fn compare_snapshots(actual: &dyn Snapshot, expected: &dyn Snapshot) {
    assert_eq!(actual.applied(), expected.applied());
    for key in keys() {
        assert_eq!(actual.get(&key).unwrap(), expected.get(&key).unwrap());
        let records = actual.records(Bound::Excluded(key.clone())).map(Result::unwrap);
        assert!(records.eq(expected.records(Bound::Excluded(key)).map(Result::unwrap)));
    }
}

fn compare(store: &Store, memory: &Memory) {
    assert_eq!(store.applied(), memory.applied());
    assert_eq!(store.root(), memory.root());
    let records = all(memory);
    assert_eq!(all(store), records);
    for key in keys() {
        assert_eq!(store.get(&key).unwrap(), memory.get(&key).unwrap());
    }
    for now_ms in [0, 10, 49, 50, u64::MAX] {
        let expired = |engine: &dyn Engine| {
            let mut expired = engine.expired(now_ms, 100).unwrap();
            expired.sort();
            expired
        };
        assert_eq!(expired(store), expired(memory), "at {now_ms}");
    }
    let entries = memory.expiry_entries(b"", 100).unwrap();
    assert_eq!(store.expiry_entries(b"", 100).unwrap(), entries);
    for pair in entries.windows(2) {
        assert_eq!(store.expiry_entries(&pair[0], 1).unwrap(), [pair[1].clone()]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]
    #[test]
    fn store_matches_model(actions in prop::collection::vec(action(), 1..40)) {
        let dir = tempfile::tempdir().unwrap();
        let mut generation = 0;
        let path = |generation: u32| dir.path().join(generation.to_string());
        let mut store = Store::open(&path(0), GROUP).unwrap();
        let memory = Memory::new(GROUP);
        let mut log: Vec<Arc<DecodedEntry>> = Vec::new();
        let mut pinned: Vec<[Arc<dyn Snapshot>; 2]> = Vec::new();
        for action in actions {
            match action {
                Action::Apply(entries) => {
                    let steps = steps(&store.applied(), entries);
                    prop_assert_eq!(store.apply(&steps).unwrap(), memory.apply(&steps).unwrap());
                    log.extend(steps);
                }
                Action::Checkpoint => store.persist().unwrap(),
                Action::Budget(bytes) => store.set_budget(bytes).unwrap(),
                Action::Reclaim => store.reclaim().unwrap(),
                Action::Pin => pinned.push([store.snapshot().unwrap(), memory.snapshot().unwrap()]),
                Action::Crash => {
                    pinned.clear();
                    assert!(store.reopen().unwrap());
                    store.apply(&log[store.applied().head.index().0 as usize..]).unwrap();
                    store.resume();
                    store.resume_compaction().unwrap();
                }
                Action::Reopen => {
                    pinned.clear();
                    drop(store);
                    store = Store::open(&path(generation), GROUP).unwrap();
                }
                Action::Ship => {
                    generation += 1;
                    let fresh = Store::open(&path(generation), GROUP).unwrap();
                    assert!(!fresh.is_complete().unwrap());
                    fresh.fill(all(&store).chunks(2).map(<[_]>::to_vec)).unwrap();
                    fresh.loaded(store.applied()).unwrap();
                    assert!(fresh.is_complete().unwrap());
                    store = fresh;
                }
            }
            for [actual, expected] in &pinned {
                compare_snapshots(&**actual, &**expected);
            }
            compare(&store, &memory);
        }
    }
}

/// The budget holds few keys, so readers keep adding what the writer replaces.
#[test]
fn concurrent_readers_see_whole_batches_and_no_stale_record() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), GROUP).unwrap();
    store.set_budget(64 * 1024).unwrap();
    let keys: Vec<_> = (0..=u8::MAX).map(|name| Space::User.key(&[name])).collect();
    let put =
        |key| Change::Put { key, value: Bytes::new(), content_type: None, expires_at_ms: None };
    let put_all = || {
        let changes = keys.iter().cloned().map(put).collect();
        store.apply(&steps(&store.applied(), vec![changes])).unwrap();
    };
    put_all();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..60).for_each(|_| put_all()));
        while !writer.is_finished() {
            let snapshot = store.snapshot().unwrap();
            let pinned = snapshot.applied().head.position;
            for key in &keys {
                assert_eq!(snapshot.get(key).unwrap().unwrap().version, pinned);
                let applied = store.applied().head.position;
                assert!(store.get(key).unwrap().unwrap().version >= applied);
            }
        }
    });
}

#[test]
fn records_start_anywhere_in_either_space() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), GROUP).unwrap();
    let put = |space: Space, name: &[u8]| Change::Put {
        key: space.key(name),
        value: Bytes::new(),
        content_type: None,
        expires_at_ms: Some(9),
    };
    let changes = vec![
        put(Space::User, b""),
        put(Space::User, b"a"),
        put(Space::User, b"\xff\xff"),
        put(Space::Request, b"\xff"),
    ];
    store.apply(&steps(&store.applied(), vec![changes])).unwrap();
    let snapshot = store.snapshot().unwrap();
    let from = |start: Bound<Bytes>| -> Vec<Bytes> {
        snapshot.records(start).map(|record| record.unwrap().0).collect()
    };
    let user = |name: &[u8]| Space::User.key(name);
    assert_eq!(from(Bound::Unbounded).len(), 4);
    assert_eq!(from(Bound::Included(user(b""))).len(), 3);
    assert_eq!(from(Bound::Excluded(user(b""))), [user(b"a"), user(b"\xff\xff")]);
    assert_eq!(from(Bound::Included(user(b"b"))), [user(b"\xff\xff")]);
    assert!(from(Bound::Included(Bytes::from_static(b"z"))).is_empty());
    assert_eq!(snapshot.applied().head.index(), Index(1));
}

/// Copies a store as if it had crashed after writing `kept` bytes of its journal.
fn crashed(from: &Path, to: &Path, kept: usize) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let to = to.join(entry.file_name());
        if path.is_dir() {
            crashed(&path, &to, kept);
        } else if path.extension().is_some_and(|kind| kind == "jnl") {
            let mut journal = File::create(to).unwrap();
            let bytes = fs::read(path).unwrap();
            journal.write_all(&bytes[..kept]).unwrap();
            // The journal is preallocated.
            journal.set_len(bytes.len() as u64).unwrap();
        } else {
            fs::copy(path, to).unwrap();
        }
    }
}

/// Returns the length of the written part of the journal.
fn journal_end(dir: &Path) -> usize {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut journals = files.filter(|path| path.extension().is_some_and(|kind| kind == "jnl"));
    let journal = journals.next().expect("a journal");
    let others = journals.count();
    assert_eq!(others, 0, "a small store has one journal");
    let bytes = fs::read(journal).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).expect("the journal is not empty") + 1
}

/// In etcd 3.5, members diverged because the applied index was persisted without its records.
#[test]
fn crash_at_any_offset_keeps_position_digest_and_records_consistent() {
    let dir = tempfile::tempdir().unwrap();
    let original = dir.path().join("whole");
    let store = Store::open(&original, GROUP).unwrap();
    let mut roots = vec![store.root()];
    for i in 0..60_u8 {
        let put = |name: u8| Change::Put {
            key: Space::User.key(&[name % 7]),
            value: Bytes::from(vec![i; usize::from(i)]),
            content_type: None,
            expires_at_ms: i.is_multiple_of(3).then_some(u64::from(i)),
        };
        let changes =
            vec![put(i), Change::Delete { key: Space::User.key(&[(i + 3) % 7]) }, put(i + 1)];
        roots.extend(store.apply(&steps(&store.applied(), vec![changes])).unwrap());
        store.persist_to_journal().unwrap();
    }
    drop(store);
    let end = journal_end(&original);
    let mut reached = BTreeSet::new();
    for offset in (0..=end).step_by(end / 50) {
        let copy = dir.path().join(offset.to_string());
        crashed(&original, &copy, offset);
        let store = Store::open(&copy, GROUP).unwrap();
        let at = store.applied().head.index().0 as usize;
        assert_eq!(store.root(), roots[at], "at {at}, cut at {offset} of {end}");
        let sum = |sum: Sum, (key, record): &(Bytes, _)| sum.plus(of_record(key, record));
        assert_eq!(all(&store).iter().fold(Sum::default(), sum), roots[at], "at {at}");
        reached.insert(at);
    }
    assert!(reached.len() > 20, "{reached:?}");
}
