//! Ownership of a data directory, shared by the coordinator, the broker and the replica service.
//!
//! A [`Manifest`] records which service, node and cluster a directory belongs to and which parts it
//! must contain. A [`RestoreTarget`] fills an empty directory from a backup, so that a service never
//! starts on a partial restore.
//!
//! **Invariant:** no error advises deleting data, because the directory may hold the only copy of
//! acknowledged writes.

mod error;
mod manifest;
mod restore_target;

pub use error::DataDirError;
pub use manifest::Manifest;
pub use restore_target::RestoreTarget;

/// Subdirectory that exists while a restore is incomplete.
const STAGING: &str = ".restoring";
