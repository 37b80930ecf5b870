//! The scrub finds each kind of damage, and a repair and an offline read keep every intact entry.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::{GroupId, Index, Term};
use storage::{Config, Entry, OfflineLog, OpenError, RealFileSystem, Scrub as _, Wal, Write};

const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];
const LAST: u64 = 6;

/// Changes a segment, given the offset of the payload of entry 3 of the first group.
type Damage = fn(&mut Vec<u8>, usize);

/// Each kind of damage, with the number of entries of the first group that it destroys.
const DAMAGE: [(Damage, usize); 4] = [
    (|bytes, at| bytes[at] ^= 1, 1),
    (|bytes, at| bytes[at - 9] ^= 1, 1),
    (|bytes, at| bytes.truncate(at), 4),
    (|bytes, _| bytes[..1024].fill(0), 0),
];

fn entry(group: GroupId, index: u64) -> Entry {
    Entry::command(Term(1), Index(index), format!("entry {}/{index}", group.0).into())
}

fn open(dir: &Path) -> Wal {
    let segment_bytes = 64 << 10;
    let queue_bytes = 4 << 10;
    let config = Config { segment_bytes, queue_bytes, cache_bytes: 0, ..Config::default() };
    let (wal, recovery) = Wal::open(Arc::new(RealFileSystem), dir, config).unwrap();
    assert_eq!(recovery.damage, []);
    wal
}

async fn filled(dir: &Path) -> Wal {
    let wal = open(dir);
    for index in 1..=LAST {
        let append = |group| Write::Append { group, entries: vec![entry(group, index)] };
        wal.wait_durable(wal.submit(GROUPS.map(append).into()).unwrap()).await.unwrap();
    }
    wal
}

/// Replaces the active segment, so that the writer does not touch the entries again.
async fn make_cold(wal: &Wal) {
    let fault = storage::Fault { file: format!("{:016x}.wal", 1), offset: 0 };
    assert!(wal.replace_segment(&fault, Vec::new()).await);
}

fn damage(dir: &Path, extension: &str, change: Damage) -> PathBuf {
    let mut files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let path = files.find(|path| path.extension().is_some_and(|found| found == extension)).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(9).position(|window| window == b"entry 1/3").unwrap();
    change(&mut bytes, at);
    fs::write(&path, bytes).unwrap();
    path
}

fn assert_complete(wal: &Wal) {
    for group in GROUPS {
        let expected: Vec<_> = (1..=LAST).map(|index| entry(group, index)).collect();
        assert_eq!(wal.read(group, Index(1), usize::MAX).unwrap(), expected);
    }
}

#[tokio::test]
async fn scrubbed_damage_is_repaired_only_with_matching_copies() {
    for (change, lost) in DAMAGE {
        let dir = tempfile::tempdir().unwrap();
        let wal = filled(dir.path()).await;
        wal.scrub(&mut |_| true).unwrap();
        make_cold(&wal).await;
        wal.scrub(&mut |_| true).unwrap();
        assert_eq!(wal.damage_found(), 0);
        damage(dir.path(), "cold", change);
        wal.scrub(&mut |_| true).unwrap();
        let [fault] = &wal.damaged_segments()[..] else { panic!("one segment is damaged") };
        let mut copies = Vec::new();
        for (group, ranges) in wal.unreadable(fault).unwrap() {
            let indexes = ranges.iter().flat_map(|range| range.start().0..=range.end().0);
            copies.extend(indexes.map(|index| (group, entry(group, index))));
        }
        assert_eq!(copies.iter().filter(|(group, _)| *group == GROUPS[0]).count(), lost);
        let foreign =
            copies.iter().cloned().map(|(group, entry)| (group, Entry { term: Term(2), ..entry }));
        assert_eq!(wal.replace_segment(fault, foreign.collect()).await, lost == 0);
        assert!(wal.replace_segment(fault, copies).await);
        assert_eq!((wal.damaged_segments(), wal.damage_found()), (Vec::new(), 1));
        assert_complete(&wal);
        drop(wal);
        assert_complete(&open(dir.path()));
    }
}

#[tokio::test]
async fn deleted_active_segment_is_rewritten_from_its_open_handle() {
    let dir = tempfile::tempdir().unwrap();
    let wal = filled(dir.path()).await;
    fs::remove_file(dir.path().join(format!("{:016x}.wal", 1))).unwrap();
    wal.scrub(&mut |_| true).unwrap();
    assert!(wal.replace_segment(&wal.damaged_segments()[0], Vec::new()).await);
    drop(wal);
    assert_complete(&open(dir.path()));
}

#[tokio::test]
async fn offline_log_finds_all_intact_entries_and_changes_nothing() {
    for (change, lost) in DAMAGE {
        let dir = tempfile::tempdir().unwrap();
        let wal = filled(dir.path()).await;
        assert!(matches!(OfflineLog::open(dir.path()), Err(OpenError::Locked { .. })));
        drop(wal);
        assert_eq!(OfflineLog::open(dir.path()).unwrap().damage(), []);
        let path = damage(dir.path(), "wal", change);
        let contents = || (fs::read(&path).unwrap(), fs::read_dir(dir.path()).unwrap().count());
        let before = contents();
        let mut log = OfflineLog::open(dir.path()).unwrap();
        assert_eq!(log.damage().len(), 1);
        let group = log.groups().unwrap().remove(&GROUPS[0]).unwrap();
        assert!(group.last() == Index(LAST) || log.may_lack_newest_writes());
        let intact: Vec<u64> = (1..=LAST).filter(|index| group.is_intact(Index(*index))).collect();
        assert_eq!(intact.len() + lost, LAST as usize);
        for index in intact {
            assert_eq!(group.read_unverified(Index(index)).unwrap(), Some(entry(GROUPS[0], index)));
        }
        assert!(contents() == before);
    }
}
