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
mod any;

mod burst;
pub mod config;
mod context;
mod listen;
mod process;
mod register;
mod route_table;
mod routes;
mod server;
mod text_file;

mod layers;
mod operations;

pub mod access_log;
pub mod auth;
pub mod bounds;
pub mod browser;
pub mod budget;
pub mod clock;
pub mod clock_file;
pub mod cors;
pub mod deadline;
pub mod extract;
pub mod faces;
mod field;
pub mod forwarded;
pub mod front;
pub mod health;
pub mod log;
pub mod long_poll;
mod memory;
pub mod operation_span;
pub mod problem;
mod renewed;
pub mod sse;
pub mod testing;

pub use auth::Caller;
pub use burst::join_burst;
pub use config::{Base, ServiceConfig, milliseconds, seconds};
pub use context::{Context, Members, PeerGate, Service, StartError};
pub use field::field;
pub use front::Front;
pub use layers::route;
pub use listen::{is_body_received, is_secure, peer_address, quietly};
pub use process::{Given, run, run_given};
pub use register::{bearer, coordinator, is_registration_rejected};
pub use route_table::RouteTable;

/// The version of everything in this workspace.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
