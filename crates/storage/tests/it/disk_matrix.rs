//! Corruption of every kind at every offset: the log serves only what was written, and reports
//! every acknowledged entry that it cannot serve.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::{GroupId, Index};
use sim::Rng;
use sim::disk::SimDisk;
use storage::{Config, Log, LogView, OpenError, ReadError, Recovery};

use crate::model::Model;
use crate::world::{DIR, World, tiny};

/// A recorded run of a log, with the acknowledged state after each batch.
struct Recorded {
    disk: SimDisk,
    config: Config,
    model: Model,
    /// One step for each flush.
    steps: Vec<RecordedStep>,
}

struct RecordedStep {
    /// The newest segment.
    file: PathBuf,
    /// The bytes of that segment that are in use.
    used: u64,
    /// The acknowledged state.
    model: Model,
}

/// Records a run until `enough` returns true.
fn record(seed: u64, config: Config, mut enough: impl FnMut(&World) -> bool) -> Recorded {
    let mut world = World::new(seed, config);
    world.open_intact().unwrap();
    let mut steps = Vec::new();
    while !enough(&world) {
        assert!(world.flushes < 2_000, "the run never meets its end condition");
        world.stage().unwrap();
        assert!(world.flush());
        assert!(world.run_job());
        let newest = newest(&world.disk);
        let bytes = world.disk.contents(&newest).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
        steps.push(RecordedStep { file: newest, used, model: world.acked.clone() });
    }
    let model = world.acked.clone();
    let config = world.config.clone();
    world.kill();
    Recorded { disk: world.disk, config, model, steps }
}

/// Confirms the last batch, as an idle log does.
fn confirmed(recorded: Recorded) -> Recorded {
    let (mut log, _) = open(&recorded.disk, &recorded.config).unwrap();
    log.confirm().unwrap();
    drop(log);
    recorded.disk.kill();
    recorded
}

pub(crate) fn segments(disk: &SimDisk, extension: &str) -> Vec<PathBuf> {
    let files = disk.files().into_iter();
    files.filter(|path| path.extension().is_some_and(|e| e == extension)).collect()
}

fn newest(disk: &SimDisk) -> PathBuf {
    segments(disk, "wal").pop().unwrap()
}

fn open(disk: &SimDisk, config: &Config) -> Result<(Log, Recovery), OpenError> {
    Log::open(Arc::new(disk.clone()), Path::new(DIR), config.clone())
}

/// Asserts that every served entry is correct, and that every acknowledged one is served unless its
/// group is reported as corrupt. Returns the reported groups.
fn check_served_or_reported(log: &Log, recovery: &Recovery, model: &Model) -> BTreeSet<GroupId> {
    let view = log.view();
    let mut reported: BTreeSet<GroupId> = recovery.faulty.iter().map(|(group, _)| *group).collect();
    for (id, group) in &model.groups {
        let Some(state) = view.group(*id) else {
            // A group that only corrupt records mention is unknown, but the corruption is reported.
            assert!(!recovery.damage.is_empty() || recovery.torn.is_some(), "{id} vanished");
            continue;
        };
        let read = read_group(&view, *id);
        match read {
            Ok(entries) if state.faulty.is_none() => {
                let expected: Vec<u64> = group.entries.keys().copied().collect();
                let served: Vec<u64> = entries.iter().map(|entry| entry.index.0).collect();
                assert_eq!(served, expected, "group {id} is incomplete: {recovery:?}");
                for entry in entries {
                    let (term, payload) = &group.entries[&entry.index.0];
                    assert_eq!((entry.term.0, &entry.payload), (*term, payload), "garbage served");
                }
                assert_eq!(state.hard_state, group.hard_state, "group {id}: {recovery:?}");
            }
            Ok(_) => panic!("a faulty group is served"),
            Err(ReadError::Corrupt { .. }) => {
                reported.insert(*id);
            }
            Err(error) => panic!("{error}"),
        }
    }
    reported
}

fn read_group(view: &LogView, group: GroupId) -> Result<Vec<storage::Entry>, ReadError> {
    let mut all: Vec<storage::Entry> = Vec::new();
    loop {
        let from = all.last().map_or(Index(1), |last| last.index.next());
        let some = view.read(group, from, 2_000)?;
        if some.is_empty() {
            return Ok(all);
        }
        all.extend(some);
    }
}

/// Asserts that the log holds exactly the batches that end within the first `len` bytes.
fn check_cut(recorded: &Recorded, path: &Path, len: u64, log: &Log, recovery: &Recovery) {
    assert!(recovery.faulty.is_empty() && recovery.damage.is_empty(), "len {len}: {recovery:?}");
    let mut expected = None;
    for RecordedStep { file, used, model } in &recorded.steps {
        if file.as_path() < path || (file == path && *used <= len) {
            expected = Some(model);
        }
    }
    let empty = Model::default();
    let expected = expected.unwrap_or(&empty);
    expected
        .compare(&log.view(), &mut Rng::new(len))
        .unwrap_or_else(|error| panic!("cut at {len}: {error}"));
}

#[test]
pub(crate) fn truncation_at_any_byte_keeps_complete_batches() {
    let recorded = small_run();
    let path = newest(&recorded.disk);
    let bytes = recorded.disk.contents(&path).unwrap();
    let end = recorded.steps.last().unwrap().used;
    // The headers and checkpoints are durable before the file is renamed, so start after them.
    let head = 1024 + 2 * 512;
    for len in head..=end {
        let keep = usize::try_from(len).unwrap();
        for zeros in [false, true] {
            // Truncate the file, or zero it from there on.
            let mut cut = bytes[..keep].to_vec();
            if zeros {
                cut.resize(bytes.len(), 0);
            }
            let disk = recorded.disk.fork(len);
            disk.replace(&path, cut);
            let (log, recovery) = open(&disk, &recorded.config).unwrap();
            check_cut(&recorded, &path, len, &log, &recovery);
        }
    }
}

/// A run with several groups and all record types that is small enough to flip every bit.
fn small_run() -> Recorded {
    let config = Config { segment_bytes: 16 << 10, queue_bytes: 4 << 10, ..tiny() };
    record(4, config, |world| world.flushes == 6)
}

/// Flips every seventh bit, or every bit if `QUARTET_SIM_SEEDS` requests a long run.
#[test]
pub(crate) fn bit_flip_in_newest_segment_is_detected() {
    let recorded = small_run();
    let path = newest(&recorded.disk);
    let end = recorded.steps.last().unwrap().used;
    let every = if sim::seeds(1).end > 1 { 1 } else { 7 };
    for bit in (0..end * 8).step_by(every) {
        let disk = recorded.disk.fork(bit);
        disk.flip_bit(&path, bit);
        let detected = match open(&disk, &recorded.config) {
            Ok((log, recovery)) => {
                assert_eq!(
                    recovery.torn, None,
                    "bit {bit}: corruption was truncated as a torn tail"
                );
                let reported = check_served_or_reported(&log, &recovery, &recorded.model);
                !reported.is_empty() || !recovery.damage.is_empty()
            }
            Err(OpenError::Corrupt { .. }) => true,
            Err(error) => panic!("bit {bit}: {error}"),
        };
        // Only corruption of the redundant segment headers may go unreported.
        assert!(detected || bit < 1024 * 8, "bit {bit} was not detected");
    }
}

/// A run whose newest segment is a recycled file with old content.
fn recycled_run() -> Recorded {
    let config = Config { segment_bytes: 8 << 10, queue_bytes: 2 << 10, ..tiny() };
    let mut recycled_flushes = 0;
    record(5, config, |world| {
        let newest = (world.flushes > 0).then(|| newest(&world.disk));
        let bytes = newest.and_then(|path| world.disk.contents(&path));
        // Byte 17 of the header is the `zeroed` flag.
        let recycled = bytes.is_some_and(|bytes| bytes[17] == 0);
        recycled_flushes = if recycled { recycled_flushes + 1 } else { 0 };
        recycled_flushes == 4
    })
}

/// Flips bits throughout the file, including its unused space.
#[test]
pub(crate) fn bit_flip_in_confirmed_log_is_not_torn_tail() {
    for (recorded, fresh) in [(small_run(), true), (recycled_run(), false)] {
        let recorded = confirmed(recorded);
        let path = newest(&recorded.disk);
        let bytes = recorded.disk.contents(&path).unwrap();
        let end = end_of_batches(&bytes);
        let every = if sim::seeds(1).end > 1 { 1 } else { 13 };
        for bit in (0..bytes.len() as u64 * 8).step_by(every) {
            let disk = recorded.disk.fork(bit);
            disk.flip_bit(&path, bit);
            let context = format!("bit {bit} of {} bytes, batches end at {end}", bytes.len());
            let (log, recovery) = match open(&disk, &recorded.config) {
                Ok(opened) => opened,
                Err(error) => panic!("{context}: {error}"),
            };
            let reported = check_served_or_reported(&log, &recovery, &recorded.model);
            let detected = !reported.is_empty() || !recovery.damage.is_empty();
            let confirmation = end - 512;
            match bit / 8 {
                // The final empty batch affects no group, whether it appears torn or corrupt.
                at if confirmation <= at && at < end => {
                    assert!(detected || recovery.torn.is_some(), "{context}: not detected");
                    assert!(reported.is_empty(), "{context}: blamed {reported:?}");
                }
                at if at < end => {
                    assert!(detected, "{context}: not detected");
                    assert_eq!(
                        recovery.torn, None,
                        "{context}: corruption was truncated as a torn tail"
                    );
                }
                // A flipped bit in zeroed space looks like a torn write and is erased.
                _ if fresh => assert!(recovery.torn.is_some(), "{context}: not detected"),
                // The old content of a recycled file is ignored.
                _ => assert!(!detected && recovery.torn.is_none(), "{context}: {recovery:?}"),
            }
        }
    }
}

/// Returns the offset after the last trailer with the segment's salt.
fn end_of_batches(bytes: &[u8]) -> u64 {
    let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
    let ours = |end: &usize| {
        let trailer = end - 32;
        let crc = crc32c::crc32c_append(u32_at(20), &bytes[trailer..trailer + 20]);
        bytes[trailer + 24..*end] == *b"QTCOMMIT" && u32_at(trailer + 20) == crc
    };
    let ends = (1..=bytes.len() / 512).map(|sector| sector * 512);
    ends.filter(ours).max().expect("something was written") as u64
}

/// A run with live entries in both a sealed hot segment and a cold one.
fn long_run() -> Recorded {
    record(3, tiny(), |world| {
        let sealed = segments(&world.disk, "wal").len() > 1;
        sealed && !segments(&world.disk, "cold").is_empty() && world.acked.groups.len() > 2
    })
}

/// Flips a sample of bits in sealed and cold segments.
#[test]
pub(crate) fn bit_flip_in_old_segment_affects_only_its_groups() {
    let recorded = long_run();
    let mut spared = 0;
    let mut hit = 0;
    for path in recorded.disk.files() {
        if path == newest(&recorded.disk) || path.extension().is_none_or(|e| e == "spare") {
            continue;
        }
        let bits = recorded.disk.contents(&path).unwrap().len() as u64 * 8;
        for bit in (0..bits).step_by(1_999) {
            let disk = recorded.disk.fork(bit);
            disk.flip_bit(&path, bit);
            let (log, recovery) = open(&disk, &recorded.config).unwrap();
            let reported = check_served_or_reported(&log, &recovery, &recorded.model);
            hit += reported.len();
            spared += recorded.model.groups.len() - reported.len();
        }
    }
    assert!(hit > 20, "some flips hit live entries: {hit}");
    assert!(spared > hit, "most groups are spared: {spared} to {hit}");
}

/// The corruption happens after recovery has verified the files.
#[test]
pub(crate) fn bit_flip_after_open_is_not_served() {
    let recorded = long_run();
    let mut hit = 0;
    for path in segments(&recorded.disk, "wal").into_iter().chain(segments(&recorded.disk, "cold"))
    {
        let bits = recorded.disk.contents(&path).unwrap().len() as u64 * 8;
        for bit in (0..bits).step_by(4_999) {
            let disk = recorded.disk.fork(bit);
            let (log, recovery) = open(&disk, &recorded.config).unwrap();
            disk.flip_bit(&path, bit);
            hit += check_served_or_reported(&log, &recovery, &recorded.model).len();
        }
    }
    assert!(hit > 10, "some flips hit live entries: {hit}");
}

#[test]
pub(crate) fn missing_segment_marks_its_groups_faulty() {
    let recorded = long_run();
    let mut hit = 0;
    for path in segments(&recorded.disk, "wal").into_iter().chain(segments(&recorded.disk, "cold"))
    {
        if path == newest(&recorded.disk) {
            continue;
        }
        let disk = recorded.disk.fork(1);
        disk.lose_file(&path);
        let (log, recovery) = open(&disk, &recorded.config).unwrap();
        hit += check_served_or_reported(&log, &recovery, &recorded.model).len();
    }
    assert!(hit > 0);
}

#[test]
pub(crate) fn zeroed_middle_sector_is_corruption() {
    let recorded = small_run();
    let path = newest(&recorded.disk);
    let bytes = recorded.disk.contents(&path).unwrap();
    // Skip the last batch: only a batch with a successor is known to be acknowledged.
    let last = recorded.steps[recorded.steps.len() - 2].used;
    for sector in (1024 + 2 * 512) / 512..last / 512 {
        let at = usize::try_from(sector * 512).unwrap();
        let mut bad = bytes.clone();
        bad[at..at + 512].fill(0);
        let disk = recorded.disk.fork(sector);
        disk.replace(&path, bad);
        let (log, recovery) = open(&disk, &recorded.config).unwrap();
        assert_eq!(recovery.torn, None, "sector {sector}");
        assert!(!recovery.damage.is_empty(), "sector {sector}");
        check_served_or_reported(&log, &recovery, &recorded.model);
    }
}

/// Simulates a misdirected write: an intact batch at the wrong offset.
#[test]
pub(crate) fn misdirected_batch_is_detected() {
    let recorded = small_run();
    let path = newest(&recorded.disk);
    let bytes = recorded.disk.contents(&path).unwrap();
    let ends: Vec<usize> =
        recorded.steps.iter().map(|step| usize::try_from(step.used).unwrap()).collect();
    let mut swapped = 0;
    for (a, b) in (1..ends.len()).flat_map(|b| (1..b).map(move |a| (a, b))) {
        let first = ends[a - 1]..ends[a];
        let second = ends[b - 1]..ends[b];
        if first.len() != second.len() || first.is_empty() {
            continue;
        }
        let mut bad = bytes.clone();
        bad.copy_within(second, first.start);
        let disk = recorded.disk.fork(1);
        disk.replace(&path, bad);
        let (log, recovery) = open(&disk, &recorded.config).unwrap();
        assert!(!recovery.damage.is_empty(), "batch {b} stood in for batch {a}");
        check_served_or_reported(&log, &recovery, &recorded.model);
        swapped += 1;
    }
    assert!(swapped > 0, "no two batches of one length");
}

#[test]
pub(crate) fn corruption_is_reported_until_group_reset() {
    let recorded = small_run();
    let path = newest(&recorded.disk);
    let disk = recorded.disk.fork(1);
    // Inside the first batch.
    disk.flip_bit(&path, (1024 + 2 * 512 + 60) * 8);
    let faulty = |recovery: &Recovery| -> Vec<GroupId> {
        recovery.faulty.iter().map(|(group, _)| *group).collect()
    };
    let (log, recovery) = open(&disk, &recorded.config).unwrap();
    let groups = faulty(&recovery);
    assert!(!groups.is_empty());
    drop(log);
    disk.kill();

    let (mut log, recovery) = open(&disk, &recorded.config).unwrap();
    assert_eq!(faulty(&recovery), groups, "a restart heals nothing");
    for group in &groups {
        let next = Index(1_000);
        log.stage(vec![storage::Write::reset(*group, next, consensus::Term(9))]).unwrap();
    }
    log.flush().unwrap();
    drop(log);
    disk.kill();

    let (log, recovery) = open(&disk, &recorded.config).unwrap();
    assert_eq!(faulty(&recovery), []);
    assert_eq!(log.view().group(groups[0]).unwrap().last, Index(999));
}
