//! The chassis over real sockets: a small service started as every service is.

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
mod outcomes;
#[cfg(test)]
mod parse_errors;
#[cfg(test)]
mod problems;
#[cfg(test)]
mod process;
#[cfg(test)]
mod raw;
mod service;
#[cfg(test)]
mod system_routes;
#[cfg(test)]
mod tls;
#[cfg(test)]
mod trial;

use chassis::config::Base;
use chassis::testing::{self, Running};

/// The service with default settings, changed by `change`.
#[cfg(test)]
async fn running(change: impl FnOnce(&mut Base)) -> Running<service::Config> {
    let mut config = service::Config::default();
    change(&mut config.base);
    testing::start(config, service::start).await
}
