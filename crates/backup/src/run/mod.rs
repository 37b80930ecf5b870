//! `quartet backup run`: archives a running service.

pub(crate) mod archiver;
mod base;
mod chain;
pub(crate) mod chunk_writer;
pub(crate) mod endpoints;
mod lag_watch;
pub(crate) mod lineage;
mod maintenance;
pub(crate) mod metrics;
mod probe;
pub(crate) mod retire;
pub(crate) mod source;
mod standby_pins;
mod status;
mod takeover;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cli::companion::SharedArgs;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::archiver::{Archiver, Settings};
use self::endpoints::Endpoints;
use self::lineage::Admission;
use self::metrics::Metrics;
use crate::clock;
use crate::repository::Repository;
use crate::service::Service;
use crate::storage::Location;

/// Smaller changes replay within seconds, so a base would save little.
const MIN_CHANGE_BYTES: u64 = 64 << 20;
const MIN_CHANGES_INTERVAL: Duration = Duration::from_millis(100);
/// The archiver's readiness and the pins of the services need a request within every minute.
const MAX_CHANGES_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Service to archive. It can be omitted if --endpoint names its nodes.
    service: Option<Service>,

    /// Archive to write: a directory, or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "ARCHIVE", env = "ARCHIVE")]
    to: Location,

    /// Interval at which changes are stored, from 100ms to 30s. A longer one makes fewer requests to S3,
    /// and a disaster loses more writes.
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = parse_changes_interval)]
    changes_every: Duration,

    /// Longest interval between base backups. A restore replays the changes since the last one.
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = clock::parse_duration)]
    base_every: Duration,

    /// Period for which every point stays recoverable. Older files are deleted.
    #[arg(long, default_value = "7d", value_name = "DURATION", value_parser = clock::parse_duration)]
    keep: Duration,

    /// Continue the archive of a cluster from which this one was not restored, or which still runs.
    #[arg(long)]
    allow_other_cluster: bool,

    /// Serve /metrics, /livez and /readyz at this address, without TLS or tokens.
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
}

fn parse_changes_interval(text: &str) -> Result<Duration, &'static str> {
    let allowed = MIN_CHANGES_INTERVAL..=MAX_CHANGES_INTERVAL;
    let interval = clock::parse_duration(text).ok();
    interval.filter(|interval| allowed.contains(interval)).ok_or("use a duration from 100ms to 30s")
}

#[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
pub(crate) async fn run(args: RunArgs, shared: &SharedArgs) -> Result<()> {
    let source = Arc::new(Endpoints::of_arguments(args.service, shared)?);
    let repository = Repository::new(args.to.open_or_create(shared.ca_file()).await?);

    let _tracing = client::app::init_tracing("quartet-backup")?;
    let registry = client::app::metrics();
    telemetry::register_process_metrics(registry, "backup", env!("CARGO_PKG_VERSION"));
    let metrics = Metrics::register(registry);
    let stop = client::app::shutdown_signal()?;
    let mut server = JoinSet::new();
    if let Some(address) = args.listen {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot listen at {address}"))?;
        tracing::info!(address = %listener.local_addr()?, "serving metrics");
        server.spawn(status::serve(listener, metrics.clone()));
    }

    let admission = if args.allow_other_cluster { Admission::Any } else { Admission::Related };
    let settings = Settings {
        changes_interval: args.changes_every,
        base_interval: args.base_every,
        min_change_bytes: MIN_CHANGE_BYTES,
        keep: args.keep,
        admission,
    };
    let keep = humantime::format_duration(args.keep);
    tracing::info!(archive = %repository, %keep, "started");
    Box::pin(Archiver::new(repository, source, settings, metrics, stop).run()).await
}
