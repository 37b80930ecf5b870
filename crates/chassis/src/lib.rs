//! The HTTP server framework that all four Quartet services share.
//!
//! A service is a start function that it passes to [`run_service`]. The function takes a
//! [`Context`], opens the service's state, and returns a [`Service`]: its routers, their OpenAPI
//! document and a future that reports fatal errors. A request passes through `listen`, then the
//! router or the [`fast_path`], then the middleware in `layers`, to its handler.
//!
//! | Area | Modules |
//! | --- | --- |
//! | Process | `process` (`main`, flags, signals), [`config`], `review` (contradictory settings), `text_file`, `token_file` |
//! | Lifecycle | `server` (startup, registration, drain), `context`, `drain_period`, `start_error`, [`health`], [`safe_to_stop`], [`progress`] |
//! | Connections | `listen` (accept loop, TLS, HTTP), [`wire`] (other protocols), [`connection_limit`], `connection_log`, `connection_table`, [`connections`] (their list), [`per_ip_limit`], `write_batching` |
//! | Routing | [`routing`], [`fast_path`], [`proxy`] (users' applications), `system_routes` (probes, metrics, API reference), [`operations`] (their summary for gateways) |
//! | Middleware | `layers`, [`budget`] (body memory), [`rate_limit`], [`deadline`], [`limit_overrides`], [`api_conventions`] |
//! | Security | [`auth`], [`browser`] (CSRF, DNS rebinding), [`cors`] |
//! | Requests | [`extract`], `options`, `resource` (entity tags, dry runs), `request_info`, `header_lookup`, [`forwarded`] (proxy headers) |
//! | Responses | [`problem`], [`error_formats`], [`grpc`], [`sse`], [`long_poll`], [`paging`], `payload` (shared payloads) |
//! | Observability | [`access_log`], [`operation_span`], `background` (untraced requests), [`wal_metrics`], [`disk_metrics`], [`group_health`], [`jobs`] (background jobs), [`copy_progress`], [`archive_status`] |
//! | Stored data | [`scrub`] (background verification), [`offline`] (`verify-data`, `salvage`), `in_place_file` |
//! | Time | [`clock`], [`clock_file`] (service time across restarts) |
//! | Support | [`testing`], `compat` (deprecated names) |
//!
//! **Invariant:** only this crate and the services' HTTP layers depend on axum.
//!
//! **Invariant:** every error response is a [`problem::Problem`]. Only a compatible API renders it
//! in another format ([`error_formats`]).
//!
//! **Invariant:** every task of a node belongs to its [`runtime::Owner`]. The panic of an essential
//! task stops the node, and the shutdown waits for all tasks.
//!
//! **Invariant:** access is denied by default. Each service lists the permissions that its routes
//! require ([`auth`]).
//!
//! **Invariant:** every wait has a timeout: headers, bodies, idle connections, requests and the
//! drain. A service lists the paths on which it enforces a limit itself ([`limit_overrides`]).

pub mod access_log;
pub mod api_conventions;
pub mod archive_status;
pub mod auth;
mod background;
pub mod browser;
pub mod budget;
pub mod chunk_reader;
pub mod clock;
pub mod clock_file;
mod compat;
pub mod config;
pub mod connection_limit;
mod connection_log;
mod connection_table;
pub mod connections;
mod context;
pub mod copy_progress;
pub mod cors;
pub mod deadline;
pub mod disk_metrics;
#[doc(hidden)]
pub mod diversion;
mod drain_period;
pub mod error_formats;
pub mod extract;
pub mod fast_path;
pub mod forwarded;
#[cfg(test)]
mod fuzz;
pub mod group_health;
pub mod grpc;
mod header_lookup;
pub mod health;
mod in_place_file;
pub mod jobs;
mod layers;
pub mod limit_overrides;
mod listen;
pub mod long_poll;
pub mod offline;
pub mod operation_span;
pub mod operations;
mod options;
pub mod paging;
#[doc(hidden)]
pub mod payload;
pub mod per_ip_limit;
#[doc(hidden)]
pub mod probe_waits;
pub mod problem;
mod process;
pub mod progress;
pub mod proxy;
pub mod rate_limit;
mod raw_handler;
mod request_info;
#[doc(hidden)]
pub mod resource;
mod review;
pub mod routing;
pub mod safe_to_stop;
pub mod scrub;
mod server;
pub mod sse;
mod start_error;
mod system_routes;
pub mod testing;
mod text_file;
pub mod timer;
mod token_file;
#[doc(hidden)]
pub mod virtual_hosts;
pub mod wal_metrics;
pub mod wire;
mod write_batching;

pub use auth::Caller;
#[allow(deprecated, reason = "keeps the old paths")]
pub use compat::{Front, Given, bounds, faces, field, front, log, quietly, run_given};
#[doc(inline)]
pub use config::{Base, ServiceConfig, ServiceSettings, milliseconds, seconds};
pub use context::{Context, Listeners, Members, PeerGate, Service};
pub use fast_path::{FastPath, RouteTable};
pub use header_lookup::find_header;
pub use listen::client_common_name;
#[doc(hidden)]
pub use process::run_checked_service;
pub use process::{ProcessArgs, print_usage, run, run_service, run_with_args};
pub use raw_handler::{RawConnection, RawStream};
pub use request_info::{is_body_received, is_secure, peer_address, route};
pub use review::ServiceToken;
pub use server::registration::{coordinator, coordinator_client, is_registration_rejected};
pub use start_error::StartError;
pub use token_file::bearer;
pub use write_batching::join_burst;

/// The version of all crates in this workspace.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
