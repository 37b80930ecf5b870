//! The service over real HTTP, each test on a server of its own.
#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod auth;
mod backup;
mod bad_input;
mod captures;
mod cluster_fixture;
mod data_dir;
mod differential;
mod durability;
mod elections;
mod error_messages;
mod etcd_flags;
mod etcd_limits;
mod etcd_rejections;
mod force_new_cluster;
mod health_checks;
mod idempotency;
mod idempotency_model;
mod kv;
mod large_responses;
mod lease_expiry;
mod leases;
mod locks;
mod maintenance;
mod members;
mod model;
mod patch;
mod quorum_loss;
mod ready;
mod restore;
mod server;
mod services;
mod stream;
mod tokens_file;
mod trace;
mod watch;
