//! `quartet-coordinator migrate`: copies an etcd cluster into a data directory or a backup.

use std::error::Error;
use std::path::PathBuf;

use clap::{ArgGroup, CommandFactory as _, Parser};

use super::cluster_options::ClusterOptions;
use super::etcdctl_options::EtcdctlOptions;
use crate::limits::{DEFAULT_MAX_REQUEST_BYTES, DEFAULT_QUOTA_BYTES};
use crate::migration::{self, Destination, ImportOptions, Migration, Report};

/// Copy the keys, leases, users and roles of etcd 3.4 to 3.7 into a new coordinator.
///
/// The command reads a snapshot, writes the copy, and compares it with the running etcd, which it
/// does not change. Stop etcd's clients first: later writes are not copied.
#[derive(Debug, Parser)]
#[command(name = "migrate", bin_name = "quartet-coordinator migrate", version = chassis::VERSION)]
#[command(group = ArgGroup::new("destination").required(true))]
pub(super) struct Options {
    #[command(flatten)]
    source: EtcdctlOptions,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR", group = "destination")]
    data_dir: Option<PathBuf>,
    /// Backup file to create instead of a data directory, for `restore` on each member
    #[arg(long, value_name = "FILE", group = "destination")]
    #[arg(conflicts_with_all = ["name", "initial_cluster", "initial_cluster_token"])]
    output: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Add N to etcd's revision. N must exceed the number of writes that etcd accepts after the copy
    #[arg(long, value_name = "N", default_value_t = 1_000_000_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    bump_revision: u64,
    /// Fail if etcd changes during the migration. This is the default
    #[arg(long, conflicts_with = "allow_incomplete")]
    require_unchanged: bool,
    /// Keep the copy even if etcd changes meanwhile, has a CORRUPT alarm or has an invalid password hash
    #[arg(long)]
    allow_incomplete: bool,
    /// The quota_bytes setting of the new cluster, which the data must fit into
    #[arg(long, alias = "quota-backend-bytes", value_name = "BYTES")]
    #[arg(env = "QUARTET_QUOTA_BYTES", default_value_t = DEFAULT_QUOTA_BYTES)]
    quota_bytes: u64,
    /// The max_request_bytes setting of the new cluster, which each key and its value must fit into
    #[arg(long, value_name = "BYTES")]
    #[arg(env = "QUARTET_MAX_REQUEST_BYTES", default_value_t = DEFAULT_MAX_REQUEST_BYTES)]
    max_request_bytes: usize,
}

/// Returns the definition of `migrate`, for the help, the man page and the completions.
pub(crate) fn command() -> clap::Command {
    Options::command()
}

pub(super) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let Options { bump_revision, quota_bytes, max_request_bytes, .. } = *options;
    let destination = match (options.data_dir.clone(), options.output.clone()) {
        (Some(dir), _) => Destination::DataDir { dir, cluster: options.cluster.parse()? },
        (None, path) => Destination::Backup(path.expect("clap requires a destination")),
    };
    let report = migration::run(&Migration {
        source: options.source.source()?,
        destination: destination.clone(),
        import: ImportOptions { bump_revision, quota_bytes, max_request_bytes },
        allow_incomplete: options.allow_incomplete && !options.require_unchanged,
    })?;
    let Report { keys, leases, users, roles, source_revision, revision, .. } = report;
    telemetry::note!(
        "migrated {keys} keys, {leases} leases, {users} users and {roles} roles from etcd at \
         revision {source_revision}; the new cluster is at revision {revision}, with \
         authentication {}\n{}",
        if report.is_auth_enabled { "enabled" } else { "disabled" },
        options.next_step(&destination)
    );
    super::warn(options.cluster.warnings().into_iter().chain(report.warnings));
    Ok(())
}

impl Options {
    fn next_step(&self, destination: &Destination) -> String {
        let mut settings = String::new();
        if self.quota_bytes != DEFAULT_QUOTA_BYTES {
            settings += &format!(" --set quota_bytes={}", self.quota_bytes);
        }
        if self.max_request_bytes != DEFAULT_MAX_REQUEST_BYTES {
            settings += &format!(" --set max_request_bytes={}", self.max_request_bytes);
        }
        match destination {
            Destination::DataDir { dir, .. } => {
                format!("start it with: {}{settings}", self.cluster.start_command(dir))
            }
            Destination::Backup(path) => format!(
                "on each member, run: quartet-coordinator restore --from {} --data-dir DIR --name \
                 NAME --initial-cluster LIST{}{settings}",
                path.display(),
                if settings.is_empty() { "" } else { "\nthen start each member with:" }
            ),
        }
    }
}
