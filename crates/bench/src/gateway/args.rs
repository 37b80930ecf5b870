//! The command line of `quartet bench gateway`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::args::CommonArgs;

/// The scenarios that `--only` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// CPU time and latency for 256-byte responses, with the defaults and with all policies.
    Small,
    /// 256-byte responses over HTTP/2, with 8 connections of 8 concurrent streams each.
    Http2,
    /// Throughput of 1 MiB responses.
    Large,
    /// Latency that the proxy adds at 1,000 requests per second.
    Latency,
    /// Memory usage with 10,000 idle connections.
    Idle,
    /// Errors and latency while the routes file changes under load.
    Changes,
}

#[derive(Debug, Args)]
pub(crate) struct GatewayArgs {
    #[command(flatten)]
    pub(super) common: CommonArgs<Part>,
    /// Connection counts for the small part (comma-separated).
    #[arg(long, value_delimiter = ',', default_value = "64,512", value_name = "N,…")]
    pub(crate) connections: Vec<u16>,
    /// Measure only Quartet, without comparing it with other systems.
    #[arg(long)]
    pub(crate) alone: bool,
    /// Path to nginx, which is both the upstream and one of the compared proxies. It must be
    /// installed, even with --alone.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    /// Path to h2load (Debian package nghttp2-client), which generates the load of the http2 part.
    #[arg(long, env = "H2LOAD", default_value = "h2load", value_name = "FILE")]
    pub(crate) h2load: PathBuf,
    /// Path to HAProxy.
    #[arg(long, env = "HAPROXY", default_value = "haproxy", value_name = "FILE")]
    pub(crate) haproxy: PathBuf,
}
