//! The command line of `quartet bench gateway`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::super::frame::Extent;

/// What can be measured alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Small answers, and with every policy on.
    Small,
    /// The same over HTTP/2, many requests on each connection.
    Http2,
    /// Answers of 1 MiB.
    Large,
    /// What a proxy adds to a request when it has little to do.
    Latency,
    /// Memory of many connections that nobody uses.
    Idle,
    /// Routes change while requests pass.
    Changes,
}

#[derive(Debug, Args)]
pub(crate) struct GatewayArgs {
    #[command(flatten)]
    pub(super) extent: Extent<Part>,
    /// Numbers of connections for small answers.
    #[arg(long, value_delimiter = ',', default_value = "64,512", value_name = "N,…")]
    pub(crate) connections: Vec<u16>,
    /// Measure Quartet alone.
    #[arg(long)]
    pub(crate) alone: bool,
    /// The nginx to start: behind every proxy, and as one of them.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    /// The client that speaks HTTP/2, of Debian's nghttp2-client; without it that is not measured.
    #[arg(long, env = "H2LOAD", default_value = "h2load", value_name = "FILE")]
    pub(crate) h2load: PathBuf,
    /// The HAProxy to start; without it nothing is compared with it.
    #[arg(long, env = "HAPROXY", default_value = "haproxy", value_name = "FILE")]
    pub(crate) haproxy: PathBuf,
}

impl GatewayArgs {
    /// How many connections wait for nothing.
    pub(super) fn idle(&self) -> usize {
        if self.extent.short { 1_000 } else { 10_000 }
    }
}
