//! Full and failing disks: a full disk rejects writes up front, and an I/O error stops the log.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, HardState, Index, Term};
use sim::disk::SimDisk;
use storage::{Entry, SubmitError, Wal, Write};

use crate::world::{DIR, World, tiny};

const GROUP: GroupId = GroupId(1);

fn append(index: u64) -> Write {
    let entry = Entry::command(Term(1), Index(index), Bytes::from(vec![7; 1_000]));
    Write::Append { group: GROUP, entries: vec![entry] }
}

fn hard_state(term: u64) -> Write {
    let hard_state = HardState { term: Term(term), ..HardState::default() };
    Write::HardState { group: GROUP, hard_state }
}

/// Appends until a write is rejected. Returns the last index and the error.
pub(crate) fn fill(world: &mut World, mut index: u64) -> (u64, SubmitError) {
    loop {
        match world.log().stage(vec![append(index + 1)]) {
            Ok(_) => index += 1,
            Err(SubmitError::QueueFull) => (),
            Err(error) => return (index, error),
        }
        assert!(world.flush(), "a full disk is not a failed one");
        assert!(world.run_job());
    }
}

/// Fills the disk and checks that the log stays readable and can reclaim space.
pub(crate) fn check_full_disk(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed, tiny());
    world.try_open()?;
    world.disk.set_capacity(Some(400 << 10));
    let (mut last, rejection) = fill(&mut world, 0);
    if rejection != SubmitError::DiskFull || last < 100 {
        return Err(format!("rejected at {last}: {rejection}"));
    }
    // Space-reclaiming entries, such as acks and deletes, are still accepted.
    for _ in 0..5 {
        let freeing = Entry::command(Term(1), Index(last + 1), Bytes::new());
        let write = Write::Append { group: GROUP, entries: vec![freeing] };
        let staged = world.log().stage_freeing(vec![write]);
        staged.map_err(|error| format!("space-reclaiming entry rejected: {error}"))?;
        last += 1;
        if !world.flush() {
            return Err("the log failed".to_owned());
        }
    }
    for term in 1..50 {
        let staged = world.log().stage(vec![hard_state(term)]);
        staged.map_err(|error| format!("hard state {term} rejected: {error}"))?;
        if !world.flush() {
            return Err("the log failed".to_owned());
        }
    }
    let view = world.log().view();
    if view.read(GROUP, Index(1), 1 << 20).map_err(|error| error.to_string())?.len() as u64 != last
    {
        return Err("not everything can be read".to_owned());
    }
    // A compaction frees segments, after which entries are accepted again.
    let compact = Write::Compact { group: GROUP, through: Index(last), keep: vec![] };
    world.log().stage(vec![compact]).map_err(|error| format!("compaction rejected: {error}"))?;
    for _ in 0..10 {
        world.flush();
        world.run_job();
    }
    let (more, rejection) = fill(&mut world, last);
    if rejection != SubmitError::DiskFull || more < last + 50 {
        return Err(format!("took {} entries after space came back: {rejection}", more - last));
    }
    world.kill();
    let recovery = world.try_open()?;
    if !recovery.faulty.is_empty()
        || world.log().view().group(GROUP).map(|g| g.last.0) != Some(more)
    {
        return Err(format!("lost something: {recovery:?}"));
    }
    Ok(())
}

#[test]
pub(crate) fn full_disk_accepts_only_space_reclaiming_writes() {
    check_full_disk(1).unwrap();
}

#[test]
pub(crate) fn externally_freed_space_is_used() {
    let mut world = World::new(1, tiny());
    world.try_open().unwrap();
    world.disk.set_capacity(Some(300 << 10));
    let (last, _) = fill(&mut world, 0);
    assert!(world.log().is_full() && world.log().stats().disk_full);
    world.disk.set_capacity(None);
    world.log().retry_space();
    while world.log().is_full() {
        assert!(world.run_job());
    }
    assert!(world.run_job());
    world.log().stage(vec![append(last + 1)]).unwrap();
    assert!(world.flush());
}

/// A failed sync stops the log, even though a retry would succeed.
pub(crate) fn failed_sync_is_final(seed: u64) -> Result<(), String> {
    for nth in 1..12 {
        let mut world = World::new(seed * 100 + nth, tiny());
        world.open_intact()?;
        world.steps(3)?;
        world.disk.fail_sync(nth);
        world.steps(20)?;
        let failed = world.log().failure().is_some();
        if failed {
            if world.log().stage(vec![hard_state(1)]) != Err(SubmitError::Failed) {
                return Err("a failed log accepts writes".to_owned());
            }
            if world.flush() || world.log().next_job().is_some() {
                return Err("a failed log keeps working".to_owned());
            }
        }
        world.crash();
        world.open_intact().map_err(|error| format!("sync {nth}: {error}"))?;
        if !failed {
            return Err(format!("failed sync {nth} was not detected"));
        }
    }
    Ok(())
}

#[test]
pub(crate) fn failed_sync_stops_log() {
    for seed in sim::seeds(10) {
        failed_sync_is_final(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
pub(crate) fn failed_write_stops_log() {
    for seed in sim::seeds(30) {
        let mut world = World::new(seed, tiny());
        world.open_intact().unwrap();
        world.steps(3).unwrap();
        world.disk.fail_write(1 + seed % 20);
        world.steps(40).unwrap();
        assert!(world.log().failure().is_some(), "seed {seed}");
        if seed % 2 == 0 {
            world.crash()
        } else {
            world.kill()
        }
        world.open_intact().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        world.steps(20).unwrap();
        world.check().unwrap();
    }
}

/// The handle reports the failure and acknowledges nothing after it.
#[test]
pub(crate) fn log_failure_notifies_all_waiters() {
    let disk = SimDisk::new(1);
    let (wal, _) = Wal::open(Arc::new(disk.clone()), Path::new(DIR), tiny()).unwrap();
    let mut durable = wal.durable();
    let failure = wal.failure();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let token = wal.submit(vec![append(1)]).unwrap();
    runtime.block_on(durable.wait_for(|durable| durable.token >= token)).unwrap();
    assert!(!failure.has_changed().unwrap(), "a batch must not wake failure receivers");
    // The next sync is the writer's or a background job's; either failure stops the log.
    disk.fail_sync(1);
    let last = match wal.submit(vec![append(2)]) {
        Err(SubmitError::Failed) => token,
        submitted => submitted.unwrap(),
    };
    let end = runtime
        .block_on(durable.wait_for(|durable| durable.failed.is_some()))
        .map(|durable| durable.clone())
        .unwrap();
    assert!(failure.has_changed().unwrap() && failure.borrow().is_some());
    assert!(end.token <= last);
    assert!(end.failed.unwrap().to_string().contains("/data/"), "names the file");
    assert_eq!(wal.submit(vec![append(3)]), Err(SubmitError::Failed));
}

/// The writer retries the allocation even if it is never idle.
#[test]
fn busy_writer_detects_freed_space() {
    let disk = SimDisk::new(1);
    disk.set_capacity(Some(300 << 10));
    let (wal, _) = Wal::open(Arc::new(disk.clone()), Path::new(DIR), tiny()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let mut durable = wal.durable();
    let mut wait = |token| {
        runtime.block_on(durable.wait_for(|durable| durable.token >= token)).unwrap();
    };
    let mut next = 1;
    loop {
        match wal.submit(vec![append(next)]) {
            Ok(token) => {
                wait(token);
                next += 1;
            }
            Err(SubmitError::QueueFull) => wait(wal.submit(vec![]).unwrap()),
            Err(error) => {
                assert_eq!(error, SubmitError::DiskFull);
                break;
            }
        }
    }
    assert_eq!(wal.read(GROUP, Index(1), usize::MAX).unwrap().len() as u64, next - 1);
    disk.set_capacity(None);
    while wal.submit(vec![append(next)]).is_err() {
        // An empty submit keeps the writer busy without using space.
        wait(wal.submit(vec![]).unwrap());
    }
}
