//! The gateway as its clients and upstreams meet it: real sockets on both sides.
//!
//! Tests named after a row of the proxy checklist (`f1_…`, `h2_…`) say what that row demands.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod support;

mod async_authorization;
mod attribution;
mod balance;
mod bodies;
mod browser;
mod budget;
mod causes;
mod check_config;
mod clusters;
mod control;
mod discovery;
mod file;
mod framing;
mod grpc;
mod headers;
mod health;
mod hosts;
mod index;
mod later;
mod measured;
mod outcomes;
mod passthrough;
mod patch;
mod replaced;
mod retries;
mod routes;
mod span_details;
mod stored;
mod target;
mod tls;
mod traces;
mod ui;
mod ui_health;
mod ui_pages;
mod upgrades;
mod uploads;
