//! The owner of a node's tasks, threads and sockets.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! Each node has one [`Owner`]. Work belongs to the owner of the task that started it, so a function
//! needs no handle to start more. Clippy forbids the spawning functions of Tokio and of the standard library.
//!
//! | Work | Function | A panic |
//! | --- | --- | --- |
//! | A task that the node needs | [`Spawn::spawn_essential`], [`Spawn::spawn_until`] | stops the node |
//! | A task for one request or connection | [`Spawn::spawn_for_request`], [`spawn_until_stop`], [`Executor`] | ends only that task |
//! | A part of the current task's work | [`spawn`], [`spawn_blocking`] | counts as one of the current task |
//! | A thread | [`spawn_thread`], [`spawn_low_priority`] | stops the node |
//!
//! **Invariant:** the owner's tracker holds a task until everything that the task captured or returned
//! has been dropped. When the tracker is empty, no task has a file of the node open.
//!
//! Work that several requests wait for, such as the initialization of a shared value, runs in [`spawn`].
//! It then continues when the request that started it is cancelled.
//!
//! [`net`] has the sockets, and [`simulation`] the interface through which a simulator replaces the machine.

pub mod dual_stack;
mod executor;
pub mod net;
mod owner;
pub mod simulation;
mod subtask;
mod tasks;
#[cfg(test)]
mod tests;
mod threads;

pub use executor::{Executor, spawn_until_stop};
pub use owner::Owner;
pub use subtask::{Subtask, after_blocking, spawn, spawn_blocking};
pub use tasks::Spawn;
pub use threads::{spawn_low_priority, spawn_thread};
