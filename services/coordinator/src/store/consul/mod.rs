//! The replicated state behind the Consul-compatible API: keys, sessions, nodes, services and checks.
//!
//! All of it is stored in ordinary [`keys`], so history, backups and the quota apply to it. Only the
//! [`Timers`] are separate, because a heartbeat must not create a revision. The [`Catalog`] indexes
//! the keys in decoded form.
//!
//! A [`ConsulCommand`] collects its changes in a `Draft`, together with their consequences: a check
//! that turns critical ends sessions, and a session that ends releases its locks.
//!
//! **Invariant:** a command takes effect completely and in one revision, or not at all.
//!
//! **Invariant:** other APIs can write these keys too. A key that cannot be decoded counts as absent.

mod catalog;
mod check;
mod command;
mod compacted;
mod draft;
mod error;
mod health;
mod host;
mod instance;
pub(crate) mod keys;
mod kv;
mod node;
mod registration;
mod session;
mod takeover;
#[cfg(test)]
mod tests;
mod timers;

pub(crate) use catalog::Catalog;
pub(crate) use check::{
    Check, CheckKind, Endpoint, Health, HttpRequest, ProbeDefinition, SERF_HEALTH, TlsOptions,
};
pub(crate) use command::{ConsulAuthor, ConsulCommand, ConsulReply, FIRST_VERSION, VERSION};
pub(crate) use error::{ConsulError, KvError};
pub(crate) use health::{CheckUpdate, UpdateSource};
pub(crate) use instance::{Instance, Service, ServiceAddress, Weights};
pub(crate) use kv::{KvEntry, KvOp, KvVerb};
pub(crate) use node::{AGENT, Node, NodeDefinition};
pub(crate) use registration::{CatalogRegistration, CheckRegistration, Removal};
pub(crate) use session::{Behavior, Session};
pub(crate) use takeover::Takeover;
pub(crate) use timers::Timers;
