//! What services ask of a coordinator: keys, leases and watches over the etcd v3 JSON API.
//!
//! Only the paths that every etcd since 3.4 serves are used, so that a real etcd can take the
//! coordinator's place by changing one URL. Replies of every era are read: integers as strings or
//! numbers, missing fields as zero, both shapes of an error, decided by its numeric code.
//!
//! [`Mirror`] keeps a prefix in memory: it reads the range, then watches from the next revision,
//! and starts over whenever the watch ends. [`Registration`] keeps one key alive under a lease;
//! [`Discovery`] turns the keys of all registrations into endpoint sets.
//!
//! The client moves to another endpoint when one is partitioned or unresponsive, and a watch on such
//! an endpoint ends with an error. A registration is rejected if its name is taken or its cluster
//! conflicts with the one that provides the service: see [`ClusterIdentity`].
//!
//! **Invariant:** code 14 means "ask another node", never "the answer is no".
//! **Invariant:** a mirror shows the last state it knew for as long as nobody can tell it a newer
//! one.

mod auth;
mod client;
mod failover;
mod json_stream;
mod kv;
mod lease;
mod watch;
mod watchdog;
mod wire;

mod admission;
mod discovery;
mod identity;
mod prefix_cache;
mod registrar;
mod registration;

pub use auth::Credentials;
pub use client::Etcd;
pub use discovery::{Discovery, Endpoints, Instance, Services};
pub use identity::{
    CLUSTER_PREFIX, ClusterIdentity, ClusterKeys, ClusterRecord, Rejection, RejectionKind,
};
pub use json_stream::Documents;
pub use kv::{
    Compare, DeleteRequest, DeleteResponse, KeyValue, Operand, PutRequest, RangeRequest,
    RangeResponse, Relation, TxnOp, TxnRequest, TxnResponse, TxnResult, prefix_end,
};
pub use lease::{Lease, LeaseId};
pub use prefix_cache::{Mirror, Snapshot};
pub use registration::{Registration, RegistrationConfig, RegistrationState};
pub use watch::{EventKind, WatchEvent, WatchMessage, WatchRequest, WatchStream};
pub use wire::Header;

pub(crate) use wire::error_from_answer;
