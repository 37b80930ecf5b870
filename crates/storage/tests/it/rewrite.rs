//! The two ways in which a live segment becomes cold: an index file, and a slow rewrite.

use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use storage::{Config, Entry, FileSystem as _, Job, JobControl, Recovery, SubmitError, Write};

use crate::disk_matrix::segments;
use crate::world::{World, tiny};

const GROUP: GroupId = GroupId(1);
/// So many groups in every batch are interleaved too finely for an index file.
const MANY_GROUPS: u64 = 10;

/// Appends 1,000 bytes, divided among `groups` groups.
fn append(world: &mut World, groups: u64, last: &mut u64) -> Result<(), SubmitError> {
    let payload = Bytes::from(vec![*last as u8; 1_000 / groups as usize]);
    let entries = vec![Entry::command(Term(1), Index(*last + 1), payload)];
    let write = |group| Write::Append { group: GroupId(group), entries: entries.clone() };
    world.log().stage((1..=groups).map(write).collect())?;
    assert!(world.flush());
    *last += 1;
    Ok(())
}

/// Appends until the log issues its first rewrite, and returns that job without running it.
fn start_rewrite(world: &mut World, last: &mut u64) -> Job {
    loop {
        append(world, MANY_GROUPS, last).unwrap();
        while let Some(job) = world.log().next_job() {
            if job.is_rewrite() {
                return job;
            }
            world.log().finish_job(job.run(&JobControl::default())).unwrap();
        }
    }
}

#[test]
fn appends_continue_during_rewrite_until_hot_segments_double() {
    let mut world = World::new(1, tiny());
    world.try_open().unwrap();
    let mut last = 0;
    let control = JobControl::default();
    let rewrite = start_rewrite(&mut world, &mut last);
    let rejection = loop {
        world.log().replenish_spares(&control).unwrap();
        if let Err(rejection) = append(&mut world, MANY_GROUPS, &mut last) {
            break rejection;
        }
    };
    assert_eq!(rejection, SubmitError::QueueFull);
    assert_eq!(world.log().stats().hot_segments, 2 * tiny().hot_segments as u64 + 1);

    world.log().finish_job(rewrite.run(&control)).unwrap();
    assert!(world.flush());
    run_jobs(&mut world);
    append(&mut world, MANY_GROUPS, &mut last).unwrap();
    world.crash();
    assert!(world.try_open().unwrap().damage.is_empty());
    let entries = world.log().view().read(GROUP, Index(1), usize::MAX).unwrap();
    assert_eq!(entries.len() as u64, last);
}

fn run_jobs(world: &mut World) {
    while let Some(job) = world.log().next_job() {
        world.log().finish_job(job.run(&JobControl::default())).unwrap();
        assert!(world.flush());
    }
}

/// Fills a log with the live entries of two groups, and returns it with their number.
fn indexed_log() -> (World, u64) {
    let mut world = World::new(1, tiny());
    let mut last = 0;
    world.try_open().unwrap();
    while world.log().stats().cold_segments < 5 {
        append(&mut world, 2, &mut last).unwrap();
        run_jobs(&mut world);
    }
    (world, last)
}

fn assert_reopens_whole(world: &mut World, last: u64) {
    world.crash();
    assert_eq!(world.try_open().unwrap(), Recovery::default());
    for group in [GROUP, GroupId(2)] {
        let entries = world.log().view().read(group, Index(1), usize::MAX).unwrap();
        let first_bytes: Vec<u8> = entries.iter().map(|entry| entry.payload[0]).collect();
        assert_eq!(first_bytes, (0..last).map(|number| number as u8).collect::<Vec<_>>());
    }
}

#[test]
fn live_segments_become_cold_without_copy_and_stay_cold_after_restart() {
    let (mut world, last) = indexed_log();
    let stats = world.log().stats();
    assert_eq!((stats.rewritten_bytes, stats.hot_segments), (0, tiny().hot_segments as u64));
    assert_reopens_whole(&mut world, last);
    assert_eq!(world.log().stats().cold_segments, 5);
}

#[test]
fn segment_with_missing_or_damaged_index_is_scanned_and_indexed_again() {
    let (mut world, last) = indexed_log();
    let indexes = segments(&world.disk, "index");
    world.disk.remove(&indexes[0]).unwrap();
    world.disk.replace_file(&indexes[1], b"QTWALIDX").unwrap();
    assert_reopens_whole(&mut world, last);
    assert_eq!(world.log().stats().cold_segments, 3);
    run_jobs(&mut world);
    assert_eq!(segments(&world.disk, "index"), indexes);
    assert_reopens_whole(&mut world, last);
}

#[test]
fn dead_segment_is_released_with_its_index() {
    let (mut world, last) = indexed_log();
    let compact =
        |group| Write::Compact { group: GroupId(group), through: Index(last), keep: Vec::new() };
    world.log().stage(vec![compact(1), compact(2)]).unwrap();
    assert!(world.flush());
    run_jobs(&mut world);
    assert_eq!((segments(&world.disk, "index").len(), segments(&world.disk, "wal").len()), (0, 1));
}

#[test]
fn reads_skip_large_entries_of_other_groups() {
    let config =
        Config { segment_bytes: 8 << 20, queue_bytes: 1 << 20, batch_bytes: 1 << 20, ..tiny() };
    let mut world = World::new(1, config);
    world.try_open().unwrap();
    let entry =
        |index: u64, len| Entry::command(Term(1), Index(index), vec![index as u8; len].into());
    for index in 1..=30 {
        // The gaps are shorter and longer than the distance between two points of the index.
        let other = entry(index, [1_000, 70_000, 300_000][index as usize % 3]);
        let writes = [(GROUP, entry(index, 20_000)), (GroupId(2), other)];
        let writes = writes.map(|(group, entry)| Write::Append { group, entries: vec![entry] });
        world.log().stage(writes.into()).unwrap();
        assert!(world.flush());
        run_jobs(&mut world);
    }
    world.crash();
    world.try_open().unwrap();
    for from in 1..=30 {
        let read = world.log().view().read(GROUP, Index(from), usize::MAX).unwrap();
        assert_eq!(read, (from..=30).map(|index| entry(index, 20_000)).collect::<Vec<_>>());
    }
}
