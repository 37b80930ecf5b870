//! Integration tests of the gateway, with real sockets on the client side and the upstream side.
//!
//! A prefix such as `f1_` or `h2_` names the row of `docs/design/proxy-edge-cases.md` that the
//! test covers.

#![expect(clippy::unwrap_used, reason = "a test helper fails by panicking")]

mod support;

mod admin_listener;
mod applications;
mod async_authorization;
mod async_calls;
mod async_failover;
mod async_retries;
mod balance;
mod bodies;
mod breaker_attribution;
mod browser;
mod check_config;
mod clusters;
mod control_api;
mod discovery;
mod drain;
mod error_causes;
mod failover;
mod forward_auth;
mod framing;
mod grpc;
mod headers;
mod health;
mod hosts;
mod http2_streams;
mod index;
mod jwt;
mod memory_budget;
mod metrics;
mod new_endpoints;
mod node_monitor;
mod operations;
mod outcomes;
mod passthrough;
mod patch;
mod patterns;
mod proxy_protocol;
mod public_listener;
mod resends;
mod retries;
mod rolling_restart;
mod route_auth;
mod route_tls;
mod routes;
mod routes_file;
mod site_loading;
mod sites;
mod span_details;
mod stored_definitions;
mod target;
mod tls;
mod traces;
mod typed_client;
mod ui;
mod ui_broker;
mod ui_clients;
mod ui_deletion;
mod ui_health;
mod ui_pages;
mod ui_store;
mod upgrades;
mod uploads;
mod web_server;
