//! Integration tests of the chassis, with a small service on real sockets.

#[cfg(test)]
mod auth;
#[cfg(test)]
mod body_drain;
#[cfg(test)]
mod browser;
#[cfg(test)]
mod budget;
#[cfg(test)]
mod collector;
#[cfg(test)]
mod drain;
#[cfg(test)]
mod fast_path;
#[cfg(test)]
mod forwarded;
#[cfg(test)]
mod h2;
#[cfg(test)]
mod listener;
#[cfg(test)]
mod long_poll_limit;
#[cfg(test)]
mod loopback_guard;
#[cfg(test)]
mod named_listener;
#[cfg(test)]
mod outcomes;
#[cfg(test)]
mod parse_errors;
#[cfg(test)]
mod problems;
#[cfg(test)]
mod process;
#[cfg(test)]
mod rate_limit;
#[cfg(test)]
mod raw;
mod service;
#[cfg(test)]
mod system_routes;
#[cfg(test)]
mod tasks;
#[cfg(test)]
mod tls;
#[cfg(test)]
mod tls_policy;
#[cfg(test)]
mod trial;
#[cfg(test)]
mod wire;

use chassis::config::Base;
use chassis::testing::{self, Running};

/// Starts the test service with the default settings, modified by `change`.
#[cfg(test)]
async fn running(change: impl FnOnce(&mut Base)) -> Running<service::Config> {
    let mut config = service::Config::default();
    change(&mut config.base);
    testing::start(config, service::start).await
}
