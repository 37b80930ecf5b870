//! End-to-end and fault-injection tests of the real service binaries.
//!
//! `tests/e2e/` starts the binaries from the test's own build directory, each with its own ports
//! and data directory, stops or kills them, and checks the result. `tests/faults/` runs
//! Jepsen-style tests: a cluster under load and faults, followed by a history check. Both treat the
//! services as black boxes and use only their HTTP APIs, files and exit codes.
//!
//! This library holds the disk faults that both share:
//! - `damage`: bit flips in WAL segments and snapshots.
//! - `disk`: a small tmpfs that can be filled.
//! - `hanging_disk`: a file system that can be frozen.

mod compat;
mod damage;
mod disk;
mod hanging_disk;

#[allow(deprecated)]
pub use compat::{binary, free_ports};
pub use damage::{flip, segments, snapshots};
pub use disk::Disk;
pub use hanging_disk::HangingDisk;
