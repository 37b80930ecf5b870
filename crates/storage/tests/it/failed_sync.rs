//! A failed fsync, a restart without a power loss, and a later power loss. The restarted process
//! can read data that never reached the disk.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use consensus::{Entry, GroupId, Index, NodeId, Term};
use sim::Rng;
use sim::disk::SimDisk;
use storage::snapshot::{Snapshot, SnapshotOrigin, SnapshotStore};
use storage::{FileSystem as _, Wal, Write};

use crate::world::{DIR, World, tiny};

const GROUP: GroupId = GroupId(1);

fn survive_failed_syncs(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let mut world = World::new(seed, tiny());
    world.has_tables_and_sweeps = rng.chance(1, 2);
    world.open_intact()?;
    for _ in 0..4 {
        world.disk.fail_sync(rng.range(1..30));
        world.steps(30)?;
        world.kill();
        if rng.chance(1, 3) {
            // The disk fails again during recovery, which may follow a power loss within a write.
            if rng.chance(1, 2) {
                world.open_intact()?;
                world.disk.lose_power_at(rng.range(1..20));
                world.steps(20)?;
                world.crash();
            }
            world.disk.fail_sync(1);
            sim::ensure!(world.try_open().is_err(), "recovery has ignored a failed sync");
            world.kill();
        }
        world.open_intact()?;
        world.steps(rng.range(0..8))?;
        world.crash();
        world.open_intact()?;
    }
    Ok(())
}

#[test]
pub(crate) fn restart_after_failed_sync_keeps_later_writes() {
    for seed in sim::costly_seeds(150) {
        survive_failed_syncs(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// Unlike [`World`], the writer of a [`Wal`] records the durable LSN, at which the rewrite starts.
#[test]
fn batch_after_durable_lsn_is_written_again() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let disk = SimDisk::new(1);
    let open = || Wal::open(Arc::new(disk.clone()), Path::new(DIR), tiny()).unwrap();
    let append = |wal: &Wal, index: u64| {
        let entries = vec![Entry::command(Term(1), Index(index), Bytes::from(vec![7; 5000]))];
        let token = wal.submit(vec![Write::Append { group: GROUP, entries }]).unwrap();
        runtime.block_on(wal.durable().wait_for(|durable| durable.token >= token)).unwrap();
    };
    let mark = Path::new(DIR).join("durable-lsn");
    let (wal, _) = open();
    append(&wal, 1);
    drop(wal);
    let before = disk.fork(1);
    let (wal, _) = open();
    append(&wal, 2);
    drop(wal);

    // The batches of the second process are only in the page cache, as after a failed sync.
    let is_segment = |path: &&std::path::PathBuf| path.extension().is_some_and(|end| end == "wal");
    let files = disk.files();
    let segment = files.iter().rfind(is_segment).unwrap();
    let cached = disk.contents(segment).unwrap();
    disk.replace(segment, before.contents(segment).unwrap());
    disk.replace(&mark, before.contents(&mark).unwrap());
    let file = disk.open(segment).unwrap();
    file.write_at(&cached, 0).unwrap();
    disk.fail_sync(1);
    file.sync_data().unwrap_err();
    disk.kill();

    append(&open().0, 3);
    disk.crash();
    let (wal, recovery) = open();
    assert_eq!(recovery.damage, []);
    assert_eq!(wal.group(GROUP).unwrap().last, Index(3));
}

fn snapshots(disk: &SimDisk) -> SnapshotStore {
    SnapshotStore::open(Arc::new(disk.clone()), Path::new(DIR)).unwrap()
}

#[test]
fn snapshot_that_restart_has_seen_survives_power_loss() {
    let snapshot = Snapshot { index: Index(9), term: Term(1), bytes: "state".into() };
    for seed in sim::seeds(20) {
        let disk = SimDisk::new(seed);
        let store = snapshots(&disk);
        // The second sync is that of the directory.
        disk.fail_sync(2);
        store.save(GROUP, &snapshot).unwrap_err();
        disk.kill();
        assert_eq!(snapshots(&disk).load(GROUP).unwrap().as_ref(), Some(&snapshot));
        disk.crash();
        assert_eq!(snapshots(&disk).load(GROUP).unwrap().as_ref(), Some(&snapshot), "seed {seed}");
    }
}

#[test]
fn download_resumed_after_failed_sync_survives_power_loss() {
    let body = vec![7; 3 << 20];
    let (first, rest) = body.split_at(5 << 19);
    let crc = checksum::crc32c(&body);
    let origin = SnapshotOrigin::new(NodeId(2), (Index(9), Term(1)), body.len() as u64, crc);
    let disk = SimDisk::new(1);
    snapshots(&disk).create_partial(GROUP, origin).unwrap().append(first).unwrap();
    // A throttled write syncs after each chunk.
    disk.fail_sync(1);
    disk.open(&disk.files()[0]).unwrap().sync_data().unwrap_err();
    disk.kill();

    let mut download = snapshots(&disk).open_partial(GROUP).unwrap().unwrap();
    download.append(rest).unwrap();
    let (staged, _) = download.finish().unwrap();
    staged.commit().unwrap();
    disk.crash();
    assert!(snapshots(&disk).load(GROUP).unwrap().unwrap().bytes == body);
}
