//! Runs real nodes in one thread, with simulated time, a simulated network and simulated disks.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! `run` gives a test a `World`. The test adds a `Machine` for each node, starts the node on it, and
//! injects faults. The test itself runs on the machine `World::client`. All tasks share one Tokio runtime
//! with a paused clock, which jumps to the next timer when every task is idle. Work takes no simulated
//! time, so the load of the real machine cannot change a result.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `world` | The start and end of a run, and the faults of the network |
//! | `machine`, `boot` | A machine and its faults; the tasks, disk and sockets of one boot |
//! | `network` | TCP with delay, limited bandwidth and retransmission |
//! | `clock`, `logs` | Simulated time; the nodes' log, with the simulated time and the machine |
//! | `http`, `request` | The HTTP client that replaces reqwest's |
//!
//! **Invariant:** in a new process, the seed determines every byte on the network and its time.
//! `World::digest` proves that.
//!
//! **Invariant:** no service links this crate.

#![cfg(feature = "enabled")]

mod boot;
mod clock;
pub mod http;
mod logs;
mod machine;
mod network;
mod request;
mod world;

pub use machine::Machine;
pub use network::Link;
pub use world::{World, run, test};
