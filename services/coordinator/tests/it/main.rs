//! The service over real HTTP, each test on a server of its own.
#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod access;
mod auth;
mod backup;
mod bad_input;
mod captures;
mod cluster_fixture;
mod data_dir;
mod differential;
mod durability;
mod elections;
mod etcd_refusals;
mod force;
mod health_checks;
mod idempotency;
mod kv;
mod large_responses;
mod lease_expiry;
mod leases;
mod locks;
mod maintenance;
mod members;
mod messages;
mod model;
mod patch;
mod process;
mod quorum_loss;
mod ready;
mod requests_model;
mod restore;
mod server;
mod services;
mod stream;
mod tokens_file;
mod trace;
mod watch;
