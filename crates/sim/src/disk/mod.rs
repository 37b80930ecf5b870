//! A simulated file system with crash and fault injection.
//!
//! [`SimDisk`] implements the WAL's file system in memory. After a [crash](SimDisk::crash), each
//! sector of an unsynced write survives or not independently, and unsynced directory entries may
//! vanish. The disk can also flip bits, fill up, lose power, tear the nth write, or fail the nth
//! fsync. As on Linux, a failed fsync marks its pages clean: they stay readable, also for the next
//! process, but no later fsync writes them.
//!
//! **Invariant:** its behavior depends only on its seed and the calls that it receives.

mod contents;
mod inode;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mutex::{Mutex, MutexGuard};
use storage::{File, FileSystem, Lock};

use crate::rng::Rng;
use inode::Inode;

/// The unit of atomic writes, in bytes.
pub const SECTOR: usize = 512;

/// A simulated disk. Clones are handles to the same one.
#[derive(Clone)]
pub struct SimDisk {
    disk: Arc<Mutex<Disk>>,
}

struct Disk {
    rng: Rng,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// The number of open handles of each inode that has any.
    handles: BTreeMap<u64, usize>,
    /// The directories that were created explicitly. They are durable immediately.
    dirs: BTreeSet<PathBuf>,
    /// The directory entries that programs see.
    names: BTreeMap<PathBuf, u64>,
    /// The directory entries that survive a crash.
    durable_names: BTreeMap<PathBuf, u64>,
    unsynced: Vec<NameChange>,
    locks: BTreeSet<PathBuf>,
    /// Incremented by each crash, which invalidates all open files.
    epoch: u64,
    capacity: Option<u64>,
    counts: Counts,
    plan: FailurePlan,
}

#[derive(Clone)]
enum NameChange {
    Link(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

/// Operation counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Writes, including those that failed.
    pub writes: u64,
    /// Syncs of files and directories, including those that failed.
    pub syncs: u64,
    /// All mutating operations: writes, syncs, allocations and directory changes.
    pub changes: u64,
}

/// Scheduled failures, as absolute operation counts.
#[derive(Clone, Copy, Debug, Default)]
struct FailurePlan {
    write: Option<u64>,
    sync: Option<u64>,
    power: Option<u64>,
}

impl SimDisk {
    /// Creates an empty disk of unlimited capacity.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let disk = Disk {
            rng: Rng::new(seed),
            inodes: BTreeMap::new(),
            next_inode: 1,
            handles: BTreeMap::new(),
            dirs: BTreeSet::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            unsynced: Vec::new(),
            locks: BTreeSet::new(),
            epoch: 0,
            capacity: None,
            counts: Counts::default(),
            plan: FailurePlan::default(),
        };
        Self { disk: Arc::new(Mutex::new(disk)) }
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock()
    }

    /// Returns an independent copy of the disk, without its locks.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let disk = self.disk();
        let copy = Disk {
            rng: Rng::new(seed),
            inodes: disk.inodes.clone(),
            next_inode: disk.next_inode,
            handles: BTreeMap::new(),
            dirs: disk.dirs.clone(),
            names: disk.names.clone(),
            durable_names: disk.durable_names.clone(),
            unsynced: disk.unsynced.clone(),
            locks: BTreeSet::new(),
            epoch: disk.epoch + 1,
            capacity: disk.capacity,
            counts: Counts::default(),
            plan: FailurePlan::default(),
        };
        Self { disk: Arc::new(Mutex::new(copy)) }
    }

    /// Simulates a power failure and reboot. Unsynced data survives only in part. Open files, locks
    /// and scheduled failures are dropped.
    pub fn crash(&self) {
        let mut disk = self.disk();
        let disk = &mut *disk;
        let kept = disk.rng.index(disk.unsynced.len() + 1);
        let changes: Vec<NameChange> = disk.unsynced.drain(..).take(kept).collect();
        for change in changes {
            change.apply(&mut disk.durable_names);
        }
        disk.names = disk.durable_names.clone();
        let named: BTreeSet<u64> = disk.names.values().copied().collect();
        disk.inodes.retain(|number, _| named.contains(number));
        for inode in disk.inodes.values_mut() {
            inode.crash(&mut disk.rng);
        }
        disk.handles.clear();
        disk.locks.clear();
        disk.epoch += 1;
        disk.plan = FailurePlan::default();
    }

    /// Simulates a process crash. No data is lost, but open files, locks and scheduled failures are
    /// dropped.
    pub fn kill(&self) {
        let mut disk = self.disk();
        disk.handles.clear();
        disk.locks.clear();
        disk.epoch += 1;
        disk.plan = FailurePlan::default();
    }

    /// Fails every mutating operation from the nth on (1 is the next), until [`Self::crash`].
    pub fn lose_power_at(&self, nth: u64) {
        let mut disk = self.disk();
        disk.plan.power = Some(disk.counts.changes + nth);
    }

    /// The nth write from now fails (1 is the next); part of it may reach the disk.
    pub fn fail_write(&self, nth: u64) {
        let mut disk = self.disk();
        disk.plan.write = Some(disk.counts.writes + nth);
    }

    /// Fails the nth sync from now (1 is the next). Its data never becomes durable, but stays
    /// readable until a crash or an [eviction](File::evict).
    pub fn fail_sync(&self, nth: u64) {
        let mut disk = self.disk();
        disk.plan.sync = Some(disk.counts.syncs + nth);
    }

    /// Limits [`used`](Self::used); `None` lifts the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.disk().capacity = bytes;
    }

    /// Returns the sum of all file lengths, without the removed files that are still open.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.disk().used()
    }

    /// Returns the operation counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.disk().counts
    }

    /// Returns all file paths, sorted.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        self.disk().names.keys().cloned().collect()
    }

    /// Returns a file's contents, or `None` if it does not exist.
    #[must_use]
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.disk();
        disk.names.get(path).map(|number| disk.inodes[number].current.to_vec())
    }

    /// Overwrites a file durably, bypassing the file system interface.
    pub fn replace(&self, path: &Path, bytes: Vec<u8>) {
        let mut disk = self.disk();
        if let Some(number) = disk.names.get(path).copied() {
            disk.inodes.insert(number, Inode::with_contents(&bytes));
        }
    }

    /// Flips one bit of a file, durably. Bits count from the lowest of the first byte.
    pub fn flip_bit(&self, path: &Path, bit: u64) {
        if let Some(mut bytes) = self.contents(path)
            && let Some(byte) = usize::try_from(bit / 8).ok().and_then(|at| bytes.get_mut(at))
        {
            *byte ^= 1 << (bit % 8);
            self.replace(path, bytes);
        }
    }

    /// Removes a file durably, bypassing the file system interface.
    pub fn lose_file(&self, path: &Path) {
        let mut disk = self.disk();
        disk.names.remove(path);
        disk.durable_names.remove(path);
    }
}

impl Disk {
    fn used(&self) -> u64 {
        self.inodes.values().filter(|inode| !inode.is_unlinked).map(Inode::len).sum()
    }

    fn has_power(&self) -> bool {
        self.plan.power.is_none_or(|at| self.counts.changes < at)
    }

    /// Counts a change, and fails it if the power is off.
    fn change(&mut self) -> io::Result<()> {
        self.counts.changes += 1;
        if self.has_power() { Ok(()) } else { Err(io::Error::other("the power is off")) }
    }

    fn name(&mut self, change: NameChange) -> io::Result<()> {
        self.change()?;
        change.apply(&mut self.names);
        self.unsynced.push(change);
        let linked: BTreeSet<u64> =
            self.names.values().chain(self.durable_names.values()).copied().collect();
        let pending = |number: u64| {
            self.unsynced
                .iter()
                .any(|change| matches!(change, NameChange::Link(_, linked) if *linked == number))
        };
        // An inode is freed once no crash can restore a link to it, and it is not open.
        self.inodes.retain(|number, inode| {
            inode.is_unlinked = !linked.contains(number) && !pending(*number);
            !inode.is_unlinked || self.handles.contains_key(number)
        });
        Ok(())
    }

    fn sync_names(&mut self, dir: &Path) {
        let mut rest = Vec::new();
        for change in std::mem::take(&mut self.unsynced) {
            if change.path().parent() == Some(dir) {
                change.apply(&mut self.durable_names);
            } else {
                rest.push(change);
            }
        }
        self.unsynced = rest;
    }

    /// Counts a sync, and fails it if scheduled.
    fn sync(&mut self) -> io::Result<()> {
        self.change()?;
        self.counts.syncs += 1;
        if self.plan.sync == Some(self.counts.syncs) {
            return Err(io::Error::other("the disk failed to sync"));
        }
        Ok(())
    }

    fn check_capacity(&self, more: u64) -> io::Result<()> {
        match self.capacity {
            Some(capacity) if self.used() + more > capacity => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }
}

impl NameChange {
    fn path(&self) -> &Path {
        match self {
            Self::Link(path, _) | Self::Rename(_, path) | Self::Remove(path) => path,
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Link(path, inode) => {
                names.insert(path.clone(), *inode);
            }
            Self::Rename(from, to) => {
                if let Some(inode) = names.remove(from) {
                    names.insert(to.clone(), inode);
                }
            }
            Self::Remove(path) => {
                names.remove(path);
            }
        }
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    epoch: u64,
}

impl Lock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut disk = self.disk.disk();
        if disk.epoch == self.epoch {
            disk.locks.remove(&self.path);
        }
    }
}

impl FileSystem for SimDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.dirs.insert(dir.to_owned());
        if let Some(parent) = dir.parent().filter(|_| disk.has_power()) {
            disk.sync_names(parent);
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let disk = self.disk();
        // A directory also exists as the prefix of a name.
        let is_dir = disk.dirs.iter().any(|created| created.starts_with(dir))
            || disk.names.keys().any(|path| path != dir && path.starts_with(dir));
        if !is_dir {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = disk.names.keys().filter(|path| path.parent() == Some(dir));
        let name = |path: &PathBuf| Some(path.file_name()?.to_str()?.to_owned());
        Ok(inside.filter_map(name).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut disk = self.disk();
        if let Some(number) = disk.names.get(path).copied() {
            disk.change()?;
            disk.inodes.get_mut(&number).expect("a name has an inode").truncate();
            return Ok(SimFile::open(self, &mut disk, number));
        }
        let number = disk.next_inode;
        disk.next_inode += 1;
        disk.inodes.insert(number, Inode::default());
        disk.name(NameChange::Link(path.to_owned(), number))?;
        Ok(SimFile::open(self, &mut disk, number))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut disk = self.disk();
        let number = *disk.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(SimFile::open(self, &mut disk, number))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        if !disk.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        disk.name(NameChange::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        if !disk.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        disk.name(NameChange::Remove(path.to_owned()))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.sync()?;
        disk.sync_names(dir);
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Lock>>> {
        let mut disk = self.disk();
        if !disk.locks.insert(path.to_owned()) {
            return Ok(None);
        }
        let epoch = disk.epoch;
        Ok(Some(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), epoch })))
    }

    fn nonce(&self) -> u64 {
        self.disk().rng.next_u64()
    }
}

struct SimFile {
    disk: SimDisk,
    number: u64,
    epoch: u64,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut disk = self.disk.disk();
        if disk.epoch == self.epoch
            && let Some(count) = disk.handles.remove(&self.number)
            && count > 1
        {
            disk.handles.insert(self.number, count - 1);
        }
    }
}

impl SimFile {
    fn open(handle: &SimDisk, disk: &mut Disk, number: u64) -> Arc<dyn File> {
        *disk.handles.entry(number).or_default() += 1;
        Arc::new(Self { disk: handle.clone(), number, epoch: disk.epoch })
    }

    fn with<T>(&self, each: impl FnOnce(&mut Disk, u64) -> io::Result<T>) -> io::Result<T> {
        let mut disk = self.disk.disk();
        if disk.epoch != self.epoch {
            return Err(io::Error::other("this file was opened before the crash"));
        }
        each(&mut disk, self.number)
    }
}

impl File for SimFile {
    fn size(&self) -> io::Result<u64> {
        self.with(|disk, number| Ok(disk.inodes[&number].len()))
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.with(|disk, number| {
            let at = usize::try_from(position).unwrap_or(usize::MAX);
            Ok(disk.inodes[&number].current.read(at, buffer))
        })
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.with(|disk, number| {
            let end = position + bytes.len() as u64;
            disk.check_capacity(end.saturating_sub(disk.inodes[&number].len()))?;
            disk.counts.writes += 1;
            let failed = disk.plan.write == Some(disk.counts.writes);
            let powered = disk.change();
            let inode = disk.inodes.get_mut(&number).expect("an open file has an inode");
            if failed || powered.is_err() {
                // A torn write: a prefix of whole sectors may have reached the disk.
                let written_len = position + disk.rng.index(bytes.len() + 1) as u64;
                let written_len =
                    (written_len / SECTOR as u64 * SECTOR as u64).saturating_sub(position);
                let written_len = usize::try_from(written_len).expect("at most bytes.len()");
                inode.write(&bytes[..written_len], position);
                return powered.and(Err(io::Error::other("the disk failed to write")));
            }
            inode.write(bytes, position);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(|disk, number| {
            let synced = disk.sync();
            let lost = synced.is_err() && disk.has_power();
            let inode = disk.inodes.get_mut(&number).expect("an open file has an inode");
            match (&synced, lost) {
                (Ok(()), _) => inode.sync(),
                (Err(_), true) => inode.fail_sync(),
                (Err(_), false) => (),
            }
            synced
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with(|disk, number| {
            disk.check_capacity(len.saturating_sub(disk.inodes[&number].len()))?;
            disk.change()?;
            disk.inodes.get_mut(&number).expect("an open file has an inode").allocate(len);
            Ok(())
        })
    }

    fn evict(&self) {
        let mut disk = self.disk.disk();
        if disk.epoch == self.epoch {
            disk.inodes.get_mut(&self.number).expect("an open file has an inode").evict();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "/d/f";

    fn written(disk: &SimDisk) -> Arc<dyn File> {
        let file = disk.create(Path::new(PATH)).unwrap();
        file.write_at(&[1; 2048], 0).unwrap();
        file
    }

    #[test]
    fn synced_data_survives_every_crash() {
        for seed in crate::seeds(100) {
            let disk = SimDisk::new(seed);
            let file = written(&disk);
            file.sync_data().unwrap();
            disk.sync_dir(Path::new("/d")).unwrap();
            file.write_at(&[2; 1024], 1024).unwrap();
            disk.crash();
            let bytes = disk.contents(Path::new(PATH)).unwrap();
            assert_eq!(&bytes[..1024], &[1; 1024], "seed {seed}");
            for sector in bytes.chunks(SECTOR) {
                assert!(sector.iter().all(|byte| *byte == sector[0]), "seed {seed}: sectors tear");
            }
        }
    }

    #[test]
    fn unsynced_writes_and_names_are_lost_kept_and_torn() {
        let mut unnamed = 0;
        let mut lost = 0;
        let mut kept = 0;
        let mut torn = 0;
        for seed in crate::seeds(300) {
            let disk = SimDisk::new(seed);
            let file = written(&disk);
            disk.crash();
            assert!(file.size().is_err(), "a file from before the crash is dead");
            let Some(bytes) = disk.contents(Path::new(PATH)) else {
                unnamed += 1;
                continue;
            };
            let sectors = bytes.chunks(SECTOR).filter(|sector| sector[0] == 1).count();
            match sectors {
                0 => lost += 1,
                4 => kept += 1,
                _ => torn += 1,
            }
        }
        let few = crate::seeds(300).count() < 100;
        assert!(few || unnamed > 20 && lost > 5 && kept > 5 && torn > 20);
    }

    #[test]
    fn failed_sync_loses_data_despite_later_success() {
        let disk = SimDisk::new(1);
        let file = written(&disk);
        disk.sync_dir(Path::new("/d")).unwrap();
        disk.fail_sync(1);
        assert!(file.sync_data().is_err());
        disk.kill();
        let file = disk.open(Path::new(PATH)).unwrap();
        file.write_at(&[1; 1024], 0).unwrap();
        file.sync_data().unwrap();
        assert_eq!(disk.contents(Path::new(PATH)).unwrap(), [1; 2048]);

        let only_rewritten = [[1; 1024], [0; 1024]].concat();
        let rebooted = disk.fork(1);
        rebooted.crash();
        assert_eq!(rebooted.contents(Path::new(PATH)).unwrap(), only_rewritten);
        file.evict();
        assert_eq!(disk.contents(Path::new(PATH)).unwrap(), only_rewritten);
    }

    #[test]
    fn removed_file_stays_readable_until_closed() {
        let disk = SimDisk::new(1);
        let file = written(&disk);
        disk.remove(Path::new(PATH)).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        disk.create(Path::new("/d/second")).unwrap();
        assert_eq!(file.read_vec(4096, 0).unwrap(), [1; 2048]);
        drop(file);
        disk.create(Path::new("/d/third")).unwrap();
        assert_eq!(disk.disk().inodes.len(), 2);
    }

    #[test]
    fn create_truncates_existing_file_for_all_handles() {
        for seed in crate::seeds(20) {
            let disk = SimDisk::new(seed);
            let first = written(&disk);
            first.sync_data().unwrap();
            disk.sync_dir(Path::new("/d")).unwrap();
            let second = disk.create(Path::new(PATH)).unwrap();
            assert_eq!(first.size().unwrap(), 0);
            second.write_at(&[2], 0).unwrap();

            let unsynced = disk.fork(seed);
            unsynced.crash();
            let bytes = unsynced.contents(Path::new(PATH)).unwrap();
            assert!(bytes == [1; 2048] || bytes == [2] || bytes.is_empty(), "seed {seed}");

            second.sync_data().unwrap();
            disk.crash();
            assert_eq!(disk.contents(Path::new(PATH)).unwrap(), [2], "seed {seed}");
        }
    }

    #[test]
    fn only_existing_directories_are_listed() {
        let disk = SimDisk::new(1);
        written(&disk);
        disk.create_dir_all(Path::new("/e/empty")).unwrap();
        assert_eq!(disk.list(Path::new("/d")).unwrap(), ["f"]);
        assert!(disk.list(Path::new("/e")).unwrap().is_empty());
        assert_eq!(disk.list(Path::new("/absent")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn full_disk_accepts_writes_to_preallocated_space() {
        let disk = SimDisk::new(1);
        disk.set_capacity(Some(4096));
        let file = written(&disk);
        file.allocate(4096).unwrap();
        file.write_at(&[1; 2048], 2048).unwrap();
        let error = file.write_at(&[1; 1], 4096).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
