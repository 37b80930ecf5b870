//! The gateway: a reverse proxy and RPC endpoint in front of all services, with load balancing,
//! retries and circuit breakers.
//!
//! # Modules
//!
//! Each module imports only modules further down this list.
//!
//! - `start`: builds the components and spawns their tasks.
//! - `notices`: readiness notices about definitions that the gateway cannot use.
//! - `handlers`: the gateway's own HTTP API.
//! - `ui`: the web dashboard.
//! - `rpc`: synchronous and asynchronous calls by method name.
//! - `proxy`: validates, routes and forwards downstream requests.
//! - `discovery`: keeps the upstreams and the route table up to date.
//! - `availability`: uptime statistics of each upstream.
//! - `gateway`: the state that all requests share.
//! - `call`: the attempts of one upstream request, with retries, hedging and timeouts.
//! - `config_facade`: the released [`Config`], which [`start()`] converts into the settings.
//! - `config`: the settings.
//! - `failover_settings`: the settings for failover to other datacenters.
//! - `authz`: the role that each path requires.
//! - `browser`: `Host` and `Origin` checks for browsers.
//! - `access_log`: one line of JSON per request.
//! - `sites`: the certificate, HTTPS redirect and response headers of each host.
//! - `routing`: the route table, and routes from the coordinator and the routes file.
//! - `acme`: obtains and renews certificates.
//! - `route_auth`: authentication of a route's requests.
//! - `limits`: rate and concurrency limits of routes.
//! - `upstream`: endpoints, load balancing, health checks and connection pools.
//! - `spans`: names and attributes of trace spans.
//! - `operations`: the routes and long polls of Quartet's services.
//! - `metrics`: Prometheus metrics.
//! - `message`: HTTP headers, bodies and request validation.
//! - `recent`: a bounded map of recently used keys.
//! - `state_file`: atomic writes to the data directory.
//! - `timestamp`: RFC 3339 formatting.
//!
//! A request to an application passes through `proxy::application`, `routing::table`,
//! `proxy::user_route`, `proxy::forward`, `call` and `upstream::pool`. Its response returns through `call::response_body`.
//!
//! # Invariants
//!
//! - Proxied bodies are streamed. At most 64 KiB of a request is buffered for retries.
//! - A request that may have been executed is retried only if it is idempotent. A write to a Quartet
//!   service must also be deduplicated or harmless (`call::resend`).
//! - A response that is truncated upstream is also truncated downstream.
//! - A request that cannot be authenticated never reaches the upstream of a protected route.
//! - A public listener does not expose a service that relies on being on loopback (`upstream::exposure`).
//! - A circuit breaker counts only failures that its endpoint caused (`call::attribution`).

mod access_log;
mod acme;
mod authz;
mod availability;
mod browser;
mod call;
mod config;
mod config_facade;
mod discovery;
mod failover_settings;
#[cfg(test)]
mod fuzz;
mod gateway;
mod handlers;
mod limits;
mod message;
mod metrics;
mod notices;
mod operations;
mod proxy;
mod recent;
mod route_auth;
mod routing;
mod rpc;
mod seal;
mod sites;
mod spans;
mod start;
mod state_file;
mod timestamp;
mod ui;
mod upstream;

pub use config_facade::{AccessLog, Breaker, Callbacks, Config, Pool, RetryBudget};
pub use start::{run, start};
pub use upstream::static_endpoints::Endpoints;
