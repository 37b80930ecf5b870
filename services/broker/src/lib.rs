//! x

mod backlog;
mod backup;
mod broker;
mod catalog;
mod cluster;
mod config;
mod delivery;
mod directory;
mod encoding;
mod error;
mod handlers;
mod maintenance;
mod metrics;
mod node;
mod peer_ops;
mod queues;
mod replicas;
mod request_reply;
mod route;
mod sqs;
mod start;
mod storage;
mod streams;
mod subscriptions;
mod time;
mod topics;
mod trace;
mod webhooks;

use std::process::ExitCode;

use chassis::Given;

pub use config::{Cluster, Config, Limits};
pub use raft_node::InitialState;
pub use start::start;

/// Runs `quartet-broker`. It is in the library so that the start future is compiled only once.
#[must_use]
pub fn run() -> ExitCode {
    let given = Given::to_process();
    if given.arguments.get(1).is_some_and(|first| first == "restore") {
        return backup::restore::run(given.arguments);
    }
    chassis::run_given(given, start)
}
