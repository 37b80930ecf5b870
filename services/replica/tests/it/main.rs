//! The service over real HTTP, each test on servers of its own.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod authorization;
mod backup;
mod bad_input;
mod catch_up;
mod changes;
mod cluster;
mod data_dir;
mod digests;
mod failover;
mod followers;
mod force;
mod hops;
mod kv;
mod lease;
mod lease_api;
mod losses;
mod prefix;
mod replication;
mod restore;
mod sessions;
mod slots;
mod static_primary;
mod streams;
mod support;
mod time;
mod trace;
