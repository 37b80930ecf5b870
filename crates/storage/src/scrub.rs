//! The interface between stored data and the job that verifies it periodically.

use std::io;

/// Files whose checksums can be verified while they are in use.
pub trait Scrub: Send + Sync + 'static {
    /// Reads all files once and records the damaged ones. Blocks on the disk.
    ///
    /// After each read, it passes the number of bytes to `pace`, which enforces the rate limit. The
    /// pass ends early if `pace` returns false. Damage is not an error.
    fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> io::Result<()>;

    /// Describes each file that is damaged and not repaired yet.
    fn damaged_files(&self) -> Vec<String>;

    /// Returns the number of damaged files that this process has found, repaired or not.
    fn damage_found(&self) -> u64;
}

/// Returns true for the error with which a disk reports an unreadable sector.
pub(crate) fn is_media_error(error: &io::Error) -> bool {
    rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
}
