//! The segmented write-ahead log (WAL) that all Raft groups of a process share, and their
//! snapshots.
//!
//! # Modules
//!
//! - `wal`: the log: group commit, segments, recovery, reads and garbage collection.
//! - [`snapshot`]: checksummed snapshot files, one per group.
//! - [`data_dir`]: the manifest and the restore staging area of a data directory.
//! - `file_system`: the file operations, behind a trait that the simulator also implements.
//! - `internal`: the file system of the current node, which a simulation replaces.
//! - `scrub`: the interface of periodic verification.
//! - `space`: free disk space and the reserve file.
//! - `types`: the writes, tokens and group state of the log's interface.
//! - `config`: sizes and limits.
//! - `error`: one error type per operation.
//! - `mutants`: injected bugs for mutation testing.
//!
//! # Contract
//!
//! 1. [`Wal::open`] locks the directory, recovers, and reports a truncated torn tail, corruption,
//!    and the groups that lost data to it. A log that has [lost writes](Wal::lost_writes) from its
//!    end opens only with [`Wal::open_for_repair`].
//! 2. [`Wal::submit`] atomically queues writes of any groups and returns a token immediately.
//! 3. [`Wal::durable`] reports the newest durable token. Tokens become durable in order. Only then
//!    may the caller acknowledge a write, and only then do readers see it.
//! 4. [`Wal::read`] and [`Wal::cached`] return recent entries from memory and older ones from disk.
//!    Entries that a compaction retains stay readable, so a message store needs no second copy.
//! 5. When [`Durable::failed`] is set, the process must exit. A restart recovers.
//!
//! [`Log`] is the same log without threads. The tests drive it on a simulated disk that loses,
//! tears and reorders writes, flips bits and fills up.
//!
//! **Invariant:** a token is durable only after the fsync of its batch.
//!
//! **Invariant:** a corrupt byte in a batch is detected and never served. Once the log has been
//! idle, corruption is also never mistaken for a torn tail.
//!
//! **Invariant:** a failed write or fsync stops the log permanently. A full disk does not.
//!
//! **Invariant:** one fsync serves all groups.
//!
//! **Invariant:** memory is bounded by the configuration, the number of groups and segments, and
//! the ranges that compactions retain; never by the number of entries.

mod config;
mod types;

mod wal;

mod compat;
pub mod data_dir;
mod error;
mod file_system;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;
mod scrub;
pub mod snapshot;
mod space;

pub use config::Config;
pub use consensus::{Entry, EntryKind};
pub use error::{Fault, OpenError, ReadError, SubmitError, WriteError};
pub use file_system::{File, FileSystem, Lock, RealFileSystem};
pub use scrub::Scrub;
pub use space::{SpaceReserve, free_bytes};
pub use types::{Durable, GroupState, IoToken, Write};
pub use wal::{DurableLsn, Job, JobControl, JobDone, Log, LogView, Recovery, Stats, Wal, WalFiles};
pub use wal::{OfflineGroup, OfflineLog, RepairSession};

#[allow(deprecated, reason = "keeps the old paths")]
pub use compat::Told;
