//! Cluster health checks, shared by `quartet doctor` and the gateway's dashboard.
//!
//! [`Survey::collect`] starts from the state of one gateway and queries every node that the gateway
//! knows. [`Survey::findings`] evaluates the responses without further I/O.
//!
//! # Modules
//!
//! Each module imports only those listed after it.
//!
//! - `survey`: collects the responses and runs the checks on them.
//! - `checks`: pure functions from responses to findings.
//! - `workload`: the broker's queues, subscriptions, consumer groups and transactions.
//! - `registry`: the registered services whose health checks fail.
//! - `gauges`: the disk space of each node, from its metrics.
//! - `optional`: queries whose failure leaves the rest of a survey valid.
//! - `archives`: the age of the continuous backups.
//! - `trace_export`: tests of the nodes' span exporters.
//! - `gateway_state`: the input from the gateway.
//! - `node`: queries of individual nodes.
//! - `conflict`: recognition of conflicting clusters and duplicate node names.
//! - `fetcher`: the HTTP client.
//! - `finding`: a problem and its remedy.
//! - `text`: formatting of values.
//!
//! # Invariants
//!
//! - Nodes are queried concurrently, so the number of unresponsive nodes does not affect the
//!   duration of a survey.
//! - A finding means that an operator should act, and it disappears with its cause. A healthy new
//!   cluster has none. Other observations are [notes](Survey::notes).
//! - The numbers of requests and of findings are bounded, however many objects the cluster has.
//! - The caller's token goes only to Quartet's own services, never to a user's service.

mod access;
mod archives;
mod checks;
mod conflict;
mod fetcher;
mod finding;
#[cfg(test)]
mod fixtures;
mod gateway_state;
mod gauges;
mod node;
mod optional;
mod registry;
mod survey;
mod text;
mod trace_export;
mod unregistered;
mod workload;

pub use access::Access;
pub use archives::{ArchiveReport, ArchiveState};
pub use fetcher::{Fetcher, describe};
pub use finding::Finding;
pub use gateway_state::GatewayState;
pub use node::{Check, NodeReport, NodeStatus, Nodes, Readiness, SERVICES, Target};
pub use survey::Survey;
pub use trace_export::ExportTests;
