//! The systems under test: launching, readiness, and access to their processes.
//!
//! [`Launcher`] starts a [`Cluster`], using one module per system to write its configuration.
//!
//! **Invariant:** dropping a [`Cluster`] kills every process that was started for it.

mod cluster;
mod etcd;
mod haproxy;
pub(crate) mod kafka;
mod launcher;
mod nats;
pub(crate) mod nginx;
mod quartet;
mod rabbitmq;
mod readiness;
mod redis;
mod server;
mod system;
mod webdis;

pub(crate) use cluster::Cluster;
pub(crate) use launcher::{Launcher, SystemInfo, can_run};
pub(crate) use server::Environment;
pub(crate) use system::System;
