//! The cluster fixture of the tests of the broker and of its protocol crates.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `cluster_fixture` | A cluster, and requests to its HTTP API |
//! | `cluster_node` | One broker of a cluster: its settings, its start and its end |
//! | `requests`, `poll` | HTTP requests and polling, within and outside a simulation |
//!
//! Each test crate compiles an `async fn` again, so the large functions return boxed futures.
//!
//! **Invariant:** no service links this crate.

#![cfg(feature = "enabled")]
#![expect(clippy::unwrap_used, reason = "test helpers panic on failure, like tests")]

pub mod cluster_fixture;
pub mod cluster_node;
pub mod poll;
pub mod requests;
