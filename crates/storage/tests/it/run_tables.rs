//! Run tables keep checkpoints small, and the log as safe as it is without them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::{GroupId, Index};
use storage::{Config, OfflineLog, OpenError, RealFileSystem, Recovery, Scrub as _, Wal, Write};

use crate::crash::survive;
use crate::disk_matrix::segments;
use crate::metered::{MeteredLog, entry};
use crate::world::{World, tiny};

const GROUPS: u64 = 40;
const LEN: usize = 100;
/// The entries of each group in the fixture, and their length.
const FIXTURE_LAST: u64 = 12;
const FIXTURE_LEN: usize = 700;

/// Appends to all groups until the log has written `bytes`.
fn grow(log: &mut MeteredLog, bytes: u64) {
    while log.log.stats().appended_bytes < bytes {
        log.append(1..=GROUPS, LEN);
    }
}

fn log_with_tables(bytes: u64) -> MeteredLog {
    let mut log = MeteredLog::new(tiny());
    log.log.allow_run_tables(true);
    grow(&mut log, bytes);
    log
}

/// Returns the 32-bit field at offset `at` in the header of the newest segment.
fn header_field(log: &MeteredLog, at: usize) -> u32 {
    let bytes = log.disk.contents(&segments(&log.disk, "wal").pop().unwrap()).unwrap();
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap())
}

fn checkpoint_bytes(log: &MeteredLog) -> u32 {
    header_field(log, 40)
}

#[test]
fn checkpoint_does_not_grow_with_runs_of_older_segments() {
    let mut log = log_with_tables(200_000);
    let small = checkpoint_bytes(&log);
    grow(&mut log, 2_000_000);
    let large = checkpoint_bytes(&log);
    assert!(large <= small + 1024, "{small} and {large} bytes");
    assert!(segments(&log.disk, "runs").len() <= 12, "tables are merged");
    let mut log = log.restart();
    for group in 1..=GROUPS {
        log.assert_complete(group, LEN);
    }

    log.log.allow_run_tables(true);
    log.write((1..=GROUPS).map(|group| Write::Remove { group: GroupId(group) }).collect());
    for _ in 0..30 {
        log.append([100], 4_000);
        let through = Index(log.last(100));
        log.write(vec![Write::Compact { group: GroupId(100), through, keep: Vec::new() }]);
    }
    assert_eq!(segments(&log.disk, "runs"), Vec::<PathBuf>::new());
    assert_eq!(segments(&log.disk, "runs-copy"), Vec::<PathBuf>::new());
}

/// A rollback depends on this, and on the version by which older releases reject the new format.
#[test]
fn log_keeps_format_1_until_tables_are_allowed() {
    let mut log = MeteredLog::new(tiny());
    grow(&mut log, 400_000);
    assert_eq!((header_field(&log, 8), segments(&log.disk, "runs").len()), (1, 0));
    let listing_all_runs = checkpoint_bytes(&log);
    log.log.allow_run_tables(true);
    grow(&mut log, 450_000);
    assert_eq!(header_field(&log, 8), 65_537);
    assert!(checkpoint_bytes(&log) < listing_all_runs / 2);
    log.restart().assert_complete(1, LEN);
}

#[test]
fn power_loss_with_tables_and_sweeps_keeps_acknowledged_writes() {
    let mut with_tables = 0;
    let mut runs = 0;
    for seed in sim::costly_seeds(40) {
        let config = Config { segment_bytes: 16 << 10, queue_bytes: 4 << 10, ..tiny() };
        let mut world = World::new(seed, config);
        world.has_tables_and_sweeps = true;
        let world = survive(world, seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        with_tables += segments(&world.disk, "runs").len().min(1);
        runs += 1;
    }
    assert!(with_tables > runs / 2 || runs == 1, "only {with_tables} runs had a table");
}

#[test]
fn missing_segment_marks_exactly_its_groups_faulty() {
    let mut log = MeteredLog::new(tiny());
    log.log.allow_run_tables(true);
    log.append([1, 2], 3_000);
    for _ in 0..100 {
        log.append([2, 3], 3_000);
    }
    let disk = log.disk.fork(1);
    disk.kill();
    let oldest = segments(&disk, "wal").remove(0);
    disk.lose_file(&oldest);
    let (damaged, recovery) = MeteredLog::open(disk, tiny()).unwrap();
    let faulty: Vec<u64> = recovery.faulty.iter().map(|(group, _)| group.0).collect();
    assert_eq!(faulty, [1, 2, 3]);
    assert!(recovery.faulty.iter().all(|(_, fault)| oldest.ends_with(&fault.file)));
    drop(damaged);

    let disk = log.disk.fork(2);
    disk.kill();
    disk.lose_file(&segments(&disk, "wal")[1]);
    let (damaged, recovery) = MeteredLog::open(disk, tiny()).unwrap();
    assert_eq!(recovery.faulty.len(), 2);
    damaged.assert_complete(1, 3_000);
}

/// Copies a log of 3 groups whose checkpoint refers to run tables of version 1.
fn fixture() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/run-tables-1");
    for file in fs::read_dir(source).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
    }
    dir
}

fn fixture_config() -> Config {
    Config { segment_bytes: 8 << 10, queue_bytes: 2 << 10, ..tiny() }
}

fn open(dir: &Path) -> Result<(Wal, Recovery), OpenError> {
    Wal::open(Arc::new(RealFileSystem), dir, fixture_config())
}

fn assert_has_fixture_entries(wal: &Wal, last: u64) {
    let expected: Vec<_> = (1..=last).map(|index| entry(index, FIXTURE_LEN)).collect();
    for group in 1..=3 {
        let read = wal.read_ranges(GroupId(group), &[Index(1)..=Index(last)], usize::MAX).unwrap();
        assert_eq!(read, expected);
    }
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect();
    files.sort();
    files
}

/// Returns the newest table that the newest checkpoint can refer to.
fn checkpointed_table(dir: &Path) -> PathBuf {
    let newest = files(dir, "wal").pop().unwrap();
    files(dir, "runs").into_iter().rfind(|table| *table < newest).unwrap()
}

#[test]
fn version_1_tables_open() {
    let dir = fixture();
    assert_eq!(OfflineLog::open(dir.path()).unwrap().damage(), []);
    let (wal, recovery) = open(dir.path()).unwrap();
    assert_eq!(recovery, Recovery::default());
    assert_has_fixture_entries(&wal, FIXTURE_LAST);
}

#[tokio::test]
async fn damaged_copy_is_reported_and_repaired() {
    let faults: [fn(&Path); 3] = [
        |table| fs::remove_file(table).unwrap(),
        |table| fs::write(table.with_extension("runs-copy"), "").unwrap(),
        |table| {
            let mut bytes = fs::read(table).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(table, bytes).unwrap();
        },
    ];
    for fault in faults {
        let dir = fixture();
        fault(&checkpointed_table(dir.path()));
        assert_eq!(OfflineLog::open(dir.path()).unwrap().damage().len(), 1);
        let (wal, recovery) = open(dir.path()).unwrap();
        assert_eq!((recovery.damage.len(), recovery.faulty.len()), (1, 0));
        wal.scrub(&mut |_| true).unwrap();
        assert_eq!(wal.damaged_segments(), recovery.damage);
        assert!(wal.replace_segment(&recovery.damage[0], Vec::new()).await);
        wal.scrub(&mut |_| true).unwrap();
        assert_eq!(wal.damaged_segments(), []);
        drop(wal);
        let (wal, recovery) = open(dir.path()).unwrap();
        assert_eq!(recovery, Recovery::default());
        assert_has_fixture_entries(&wal, FIXTURE_LAST);
    }
}

#[test]
fn loss_of_both_copies_fails_open_and_leaves_entries_to_salvage() {
    let dir = fixture();
    for table in files(dir.path(), "runs").into_iter().chain(files(dir.path(), "runs-copy")) {
        fs::remove_file(table).unwrap();
    }
    let error = open(dir.path()).err().expect("the loss is detected");
    let is_table = |file: &Path| file.extension().is_some_and(|extension| extension == "runs");
    assert!(matches!(&error, OpenError::Corrupt { file, .. } if is_table(file)), "{error}");
    let groups = OfflineLog::open(dir.path()).unwrap().groups().unwrap();
    for group in 1..=3 {
        assert!((1..=FIXTURE_LAST).all(|index| groups[&GroupId(group)].is_intact(Index(index))));
    }
}

#[test]
fn loss_of_newest_segment_falls_back_to_previous_checkpoint() {
    let dir = fixture();
    drop(open(dir.path()).unwrap());
    fs::remove_file(files(dir.path(), "wal").pop().unwrap()).unwrap();
    let (wal, recovery) =
        Wal::open_for_repair(Arc::new(RealFileSystem), dir.path(), fixture_config()).unwrap();
    assert!(wal.lost_writes().is_some());
    assert_eq!(recovery, Recovery::default());
    assert_has_fixture_entries(&wal, FIXTURE_LAST - 3);
}
