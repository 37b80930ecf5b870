//! The gateway: one entry point to every service, which retries what may be retried and keeps
//! away from what is broken.
//!
//! A request that is not for the gateway itself is judged ([`target`]), routed ([`table`]),
//! cleaned of what belongs to its connection ([`headers`]) and called ([`call`]): as many attempts
//! ([`attempt`]) as are safe, each to the endpoint that looks best ([`upstream`]) over a pooled
//! connection ([`pool`]). Its response streams back ([`relay`]), or becomes a tunnel ([`upgrade`]).
//!
//! **Invariant:** no body is gathered. What is kept of a request for a retry is at most 64 KiB.
//! **Invariant:** a request that may have been carried out is never sent again, unless doing it
//! twice is the same as doing it once.
//! **Invariant:** a response that ends early for the gateway ends early for the client.
//! **Invariant:** a breaker counts only failures that its endpoint caused ([`attribution`]).

mod config;
mod start;

#[cfg(test)]
mod any;

mod access_log;
mod edge;
mod gateway;
mod handlers;
mod later;

mod browser;
mod cause;
mod compress;
mod cors;
mod grpc;
mod guard;
mod headers;
mod prefix;
mod proxies;
mod refusals;
mod rewrite;
mod table;
mod target;
mod underscores;
mod visit;

mod attempt;
mod attribution;
mod body;
mod call;
mod content;
mod dial;
mod line;
mod mirror;
mod pool;
mod relay;
mod streams;
mod timeouts;
mod upgrade;
mod upload;

mod address;
mod availability;
mod clusters;
mod discovery;
mod file;
mod health;
mod kept;
mod lenient;
mod names;
mod registry;
mod routes;
mod rpc;
mod share;
mod staleness;
mod upstream;

mod metrics;
mod spans;

pub use config::{AccessLog, Breaker, Callbacks, Config, Endpoints, Pool, RetryBudget};
pub use start::{run, start};
