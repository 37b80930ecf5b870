//! Integration tests of the replica service over real sockets. Each test starts its own nodes.

#![expect(clippy::unwrap_used, reason = "a test helper fails by panicking")]

mod authorization;
mod backup;
mod bad_input;
mod batch_get;
mod catch_up;
mod changes;
mod cluster_fixture;
mod damage;
mod data_dir;
mod data_loss;
mod digests;
mod disk_use;
mod engine_files;
mod expiry;
mod failover;
mod followers;
mod force_new_cluster;
mod forwarding;
mod kv;
mod lease;
mod prefix;
mod rate_limits;
mod redis_addresses;
mod redis_client;
mod redis_commands;
mod redis_group;
mod redis_protocol;
mod redis_reads;
mod redis_time;
mod redis_transactions;
mod replication;
mod restore;
mod resync;
mod retries;
mod safe_to_stop;
mod sessions;
mod sharded_restore;
mod slots;
mod stalls;
mod static_primary;
mod streams;
mod support;
mod trace;
mod updates;
