//! A running node's access to its data directory, which a simulation redirects to a simulated disk.
//!
//! This module is internal to Quartet, so any release may change its items.

pub use crate::file_system::current::{
    exists, file_size, file_system, read_file, replace_file, replace_file_unsynced,
};
pub use crate::space::{DiskSpace, disk_space};
