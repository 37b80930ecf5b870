//! Wire types of Quartet's HTTP APIs.
//!
//! The services respond with these types and `client` parses them. A handler converts a request to
//! domain types on entry, and the result back to a wire type on exit. The doc comments of the types
//! are also their OpenAPI descriptions.
//!
//! - [`broker`], [`coordinator`], [`gateway`], [`replica`]: routes, bodies and limits of each
//!   native API.
//! - [`node`]: routes that the stateful services share.
//! - [`connections`]: the client connections and consumers of a node.
//! - [`copy_progress`]: the progress of bulk copies between nodes.
//! - [`plan`]: dry runs of changes to the resources of the broker and the gateway.
//! - [`etcd`]: messages of the etcd-compatible JSON API.
//! - [`problem`]: error responses (RFC 9457) and their stable codes.
//! - [`headers`]: header names and media types.
//! - [`auth`]: roles and the token file.
//! - [`address`]: validation of hosts, ports and URLs.
//! - [`merge_patch`]: patches that replace some fields of a document.
//! - [`unknown_fields`]: documents that keep the fields of newer versions.
//! - `extensible`: the released and the latest form of responses that gained fields.
//!
//! **Invariant:** this crate is pure data. It uses no clock, I/O, async runtime or HTTP library.
//!
//! **Invariant:** a published field or code never changes its meaning. New ones may be added.

mod extensible;

pub mod address;
pub mod auth;
pub mod headers;
pub mod merge_patch;
pub mod problem;
pub mod unknown_fields;

pub mod archive_status;
pub mod broker;
pub mod connections;
pub mod coordinator;
pub mod copy_progress;
pub mod etcd;
pub mod gateway;
pub mod node;
pub mod plan;
pub mod replica;
