//! What every service shares: settings, listener, middleware, problems, health, drain.
//!
//! A service is a start function: it gets a [`Context`], opens what it owns, and returns a
//! [`Service`], which is routers, their OpenAPI document and a future that says when the process
//! must end.
//!
//! **Invariant:** axum appears in here and in `services/*/src/handlers`, nowhere else.
//! **Invariant:** every error answer of ours is a [`problem::Problem`]; only a compatible face
//! shows it in another form ([`faces`]).
//! **Invariant:** what a path needs of its caller stands in a table of the service, and what is not there is
//! closed ([`auth`]).
//! **Invariant:** nothing waits without a bound: heads, bodies, idle connections, requests, drains.
//! A service names the paths on which it keeps one of its own ([`bounds`]).

#[cfg(test)]
mod fuzz;

pub mod config;
mod context;
mod listen;
mod process;
mod server;
mod text_file;
mod write_batching;

mod layers;
mod system_routes;

pub mod access_log;
pub mod auth;
pub mod browser;
pub mod budget;
pub mod clock;
pub mod clock_file;
pub mod cors;
pub mod deadline;
pub mod error_formats;
pub mod extract;
pub mod fast_path;
pub mod forwarded;
mod header_lookup;
pub mod health;
pub mod limit_overrides;
pub mod long_poll;
pub mod operation_span;
mod per_ip_limit;
pub mod problem;
pub mod sse;
pub mod testing;
pub mod wal_metrics;

pub use auth::Caller;
pub use config::{Base, ServiceConfig, milliseconds, seconds};
pub use context::{Context, Members, PeerGate, Service, StartError};
pub use fast_path::Front;
pub use fast_path::route_table::RouteTable;
pub use header_lookup::field;
pub use layers::route;
pub use listen::{is_body_received, is_secure, peer_address, quietly};
pub use process::{Given, run, run_given};
pub use server::registration::{bearer, coordinator, is_registration_rejected};
pub use write_batching::join_burst;

/// The version of everything in this workspace.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

pub use {
    error_formats as faces, fast_path as front, limit_overrides as bounds, wal_metrics as log,
};
