//! The broker: topics, subscriptions, queues and streams, over HTTP, the Kafka protocol, AMQP and NATS.
//!
//! This crate only connects the broker's internal crates, which are in its subdirectories:
//!
//! | Crate | Content |
//! | --- | --- |
//! | `broker-core` | The replicated state, and the operations on it |
//! | `broker-http` | The native HTTP API |
//! | `broker-kafka` | The Kafka listener |
//! | `broker-amqp` | The AMQP 0-9-1 listener |
//! | `broker-nats` | The NATS listener |
//! | `broker-sqs` | The SQS-compatible API |
//! | `broker-streams` | The Durable Streams API |
//! | `broker-admin` | Cluster administration, restore and salvage |
//!
//! A protocol crate depends on the core and on no other protocol crate. To add one, give it a section
//! in `settings` and start it in `start`. An HTTP API also lists its authorization rules in `rules`.
//! Every edit of a protocol rebuilds this crate, so it must stay small.

mod config_facade;
mod extract;
mod rules;
mod settings;
mod start;

use std::process::ExitCode;

use chassis::ProcessArgs;

pub use config_facade::{Cluster, Config, Limits};
pub use raft_node::InitialState;
pub use start::start;

/// Runs `quartet-broker`. It is in the library so that the start future is compiled only once.
pub fn run() -> ExitCode {
    let args = ProcessArgs::current();
    broker_admin::run_subcommand(&args.arguments, extract::run)
        .unwrap_or_else(|| chassis::run_service(args, start::start_service))
}
