//! The service over real HTTP, each test on servers of its own.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod authorization;
mod backup;
mod bad_input;
mod catch_up;
mod changes;
mod cluster_fixture;
mod data_dir;
mod data_loss;
mod digests;
mod expiry;
mod failover;
mod followers;
mod force_new_cluster;
mod forwarding;
mod kv;
mod lease;
mod prefix;
mod replication;
mod restore;
mod sessions;
mod slots;
mod static_primary;
mod streams;
mod support;
mod trace;
