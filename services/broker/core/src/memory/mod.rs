//! Bounds the memory that grows with a backlog or with the number of receivers.

mod budget;
mod copy_window;
mod machine;
pub(crate) mod shared;

pub(crate) use budget::{BacklogBudget, BacklogShare, MemoryUsage};
pub(crate) use copy_window::{CopyPermit, CopyWindow};
