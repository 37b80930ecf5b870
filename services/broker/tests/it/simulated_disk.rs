//! Moves the output of an offline command into a simulation.

use std::path::Path;

use storage::FileSystem;

/// The file in which a command has recorded the real clocks, which mean nothing in a simulation.
const CLOCK_FILE: &str = "clock";
const CHUNK_BYTES: usize = 64 << 10;

/// Copies the contents of the real data directory `from` to the directory `to` on a simulated disk.
pub(crate) fn copy_data_dir(from: &Path, disk: &dyn FileSystem, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            disk.create_dir_all(&target).unwrap();
            copy_data_dir(&entry.path(), disk, &target);
        } else if entry.file_name() != CLOCK_FILE {
            copy_file(&entry.path(), disk, &target);
            disk.sync_dir(to).unwrap();
        }
    }
}

fn copy_file(from: &Path, disk: &dyn FileSystem, to: &Path) {
    let bytes = std::fs::read(from).unwrap();
    let file = disk.create(to).unwrap();
    file.allocate(bytes.len() as u64).unwrap();
    // Most of a WAL segment is preallocated space.
    let zeros = vec![0; CHUNK_BYTES];
    for (index, chunk) in bytes.chunks(CHUNK_BYTES).enumerate() {
        if !zeros.starts_with(chunk) {
            file.write_at(chunk, (index * CHUNK_BYTES) as u64).unwrap();
        }
    }
    file.sync_data().unwrap();
}
