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
mod fuzz;

mod access_log;
mod gateway;
mod handlers;

mod browser;

mod call;

mod availability;
mod discovery;
mod rpc;
mod upstream;

mod authz;
mod limits;
mod message;
mod metrics;
mod proxy;
mod routing;
mod spans;
mod ui;

pub use config::{AccessLog, Breaker, Callbacks, Config, Endpoints, Pool, RetryBudget};
pub use start::{run, start};
