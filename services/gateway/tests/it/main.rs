//! The gateway as its clients and upstreams meet it: real sockets on both sides.
//!
//! Tests named after a row of the proxy checklist (`f1_…`, `h2_…`) say what that row demands.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod support;

mod async_authorization;
mod async_calls;
mod balance;
mod bodies;
mod breaker_attribution;
mod browser;
mod check_config;
mod clusters;
mod control_api;
mod discovery;
mod error_causes;
mod framing;
mod grpc;
mod headers;
mod health;
mod hosts;
mod index;
mod memory_budget;
mod metrics;
mod outcomes;
mod passthrough;
mod patch;
mod retries;
mod rolling_restart;
mod routes;
mod routes_file;
mod span_details;
mod stored_definitions;
mod target;
mod tls;
mod traces;
mod ui;
mod ui_health;
mod ui_pages;
mod upgrades;
mod uploads;
