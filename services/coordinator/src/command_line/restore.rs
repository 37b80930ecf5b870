//! `quartet-coordinator restore`: creates a data directory from a backup.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use chassis::clock::Clock;
use clap::{CommandFactory as _, Parser};
use sha2::{Digest as _, Sha256};
use storage::data_dir::{DataDirError, RestoreTarget};

use super::USAGE;
use super::etcd_values::{self, ValueError};
use crate::backup::{self, BackupError};
use crate::state_machine::GROUP;
use crate::store::{Restoring, Revision, Store};

/// The highest revision that a restored cluster may start at. etcd's API has signed revisions.
const MAX_REVISION: u64 = 1 << 62;

/// Create a data directory from a backup downloaded with GET /v1/snapshot.
///
/// The directory belongs to a new cluster that has the keys, leases and users of the backup.
#[derive(Debug, Parser)]
#[command(name = "restore", bin_name = "quartet-coordinator restore", version = chassis::VERSION)]
struct Options {
    /// Backup file
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Add exactly N to the revision, as etcd does. The result must exceed every revision issued
    /// since the backup. Implies --mark-compacted unless N is 0. Default: keep the revision and the
    /// history, and let the first write skip all revisions that may have been issued
    #[arg(long, value_name = "N")]
    bump_revision: Option<u64>,
    /// Name of this member in the new cluster
    #[arg(long, value_name = "NAME", requires = "initial_cluster")]
    name: Option<String>,
    /// Names and peer URLs of all members of the new cluster, such as
    /// n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380. Run the command on each member with the
    /// same backup and options, except --name and --data-dir. Default: a single-node cluster
    #[arg(long, value_name = "LIST", requires = "name")]
    initial_cluster: Option<String>,
    /// Token that all members of --initial-cluster must share in order to form the cluster
    #[arg(long, value_name = "TOKEN", default_value = "")]
    initial_cluster_token: String,
    /// Discard the history, so that watching clients read all keys again
    #[arg(long)]
    mark_compacted: bool,
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error(
        "{} is a directory, not a backup; start its node and run `quartet coordinator snapshot \
         --stale FILE`",
        path.display()
    )]
    Directory { path: PathBuf },
    #[error("cannot restore {}", path.display())]
    Backup { path: PathBuf, source: BackupError },
    #[error(transparent)]
    Target(#[from] DataDirError),
    #[error("cannot initialize {}", dir.display())]
    Import { dir: PathBuf, source: raft_node::ImportError },
    #[error("invalid --initial-cluster")]
    Peers(#[from] ValueError),
    #[error("invalid --initial-cluster: {0}")]
    Members(String),
    #[error("--bump-revision is too large: the new revision must be at most {MAX_REVISION}")]
    Bump,
    #[error("--initial-cluster must include this node, {name}")]
    NotListed { name: String },
    #[error("cannot start the async runtime")]
    Runtime(#[source] std::io::Error),
}

/// Returns the definition of `restore`, for the help, the man page and the completions.
pub(crate) fn command() -> clap::Command {
    Options::command()
}

pub(super) fn run(arguments: Vec<String>) -> ExitCode {
    let options = match Options::try_parse_from(arguments.into_iter().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { USAGE } else { 0 });
        }
    };
    match restore(&options) {
        Ok((store, from)) => {
            for warning in options.warnings(from) {
                telemetry::note!("quartet-coordinator: warning: {warning}");
            }
            let name = options.name.as_ref().map(|name| format!(" --node {name}"));
            telemetry::note!(
                "restored {} keys and {} leases from a backup at revision {from}; the new cluster \
                 is at revision {}\nstart it with: quartet-coordinator{} --data-dir {}",
                store.mvcc.live_keys(),
                store.leases.len(),
                store.revision(),
                name.unwrap_or_default(),
                options.data_dir.display()
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            telemetry::note!("quartet-coordinator: {}", chassis::problem::chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn restore(options: &Options) -> Result<(Store, Revision), RestoreError> {
    let dir = &options.data_dir;
    let cluster = options.parse_cluster()?;
    if options.from.is_dir() {
        return Err(RestoreError::Directory { path: options.from.clone() });
    }
    let target = RestoreTarget::prepare(dir)?;
    let path = || options.from.clone();
    let file = std::fs::read(&options.from)
        .map_err(|source| RestoreError::Unreadable { path: path(), source })?;
    let backup =
        backup::read(&file).map_err(|source| RestoreError::Backup { path: path(), source })?;
    let checksum = Sha256::digest(&file);
    drop(file);
    let from = backup.revision();
    let bump_revision = options.bump_revision.unwrap_or(0);
    if bump_revision > MAX_REVISION.saturating_sub(from.0) {
        return Err(RestoreError::Bump);
    }
    let mut store = backup.restored(Restoring {
        cluster_id: cluster_id(options, cluster.as_ref(), &checksum),
        bump_revision,
        mark_compacted: options.mark_compacted,
    });
    if options.bump_revision.is_none() {
        store.open_revision_gap();
    }
    let now_ms = Clock::system().unix_ms();
    let failed = |source| RestoreError::Import { dir: dir.clone(), source };
    if let Some(InitialCluster { name, peers }) = cluster {
        // The members must agree on the time, so they extend the gap when they first start.
        raft_node::assign_timed_id(target.path(), now_ms).map_err(|error| failed(error.into()))?;
        let snapshot = store.encode().into();
        raft_node::stage_restore(target.path(), GROUP, name, peers, snapshot).map_err(failed)?;
    } else {
        store.extend_revision_gap(now_ms);
        let snapshot = store.encode().into();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(RestoreError::Runtime)?;
        runtime
            .block_on(raft_node::restore_standalone(target.path(), GROUP, snapshot))
            .map_err(failed)?;
    }
    target.commit()?;
    Ok((store, from))
}

/// This member's name and the peer URLs of all initial members.
struct InitialCluster {
    name: String,
    peers: BTreeMap<String, String>,
}

impl Options {
    fn parse_cluster(&self) -> Result<Option<InitialCluster>, RestoreError> {
        let (Some(name), Some(list)) = (&self.name, &self.initial_cluster) else { return Ok(None) };
        let peers = etcd_values::peers_with_tls(list)?;
        if !peers.contains_key(name) {
            return Err(RestoreError::NotListed { name: name.clone() });
        }
        let cluster = raft_node::Cluster { initial_peers: peers, ..Default::default() };
        let invalid = |reason: String| reason.replace("cluster.initial_peers: ", "");
        cluster.validate(name).map_err(invalid).map_err(RestoreError::Members)?;
        Ok(Some(InitialCluster { name: name.clone(), peers: cluster.initial_peers }))
    }

    /// Warnings about a successful restore of a backup at revision `from`.
    fn warnings(&self, from: Revision) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.bump_revision == Some(0) {
            warnings.push(format!(
                "with --bump-revision 0, the new cluster issues the revisions and fencing tokens \
                 after {from} again. If the old cluster accepted writes after this backup, restore \
                 into a new directory without that option"
            ));
        }
        match &self.initial_cluster {
            Some(list) => warnings.extend(etcd_values::unused_peer_urls(list)),
            None if self.initial_cluster_token.is_empty() => {}
            None => warnings
                .push("--initial-cluster-token has no effect without --initial-cluster".to_owned()),
        }
        warnings
    }
}

/// A random ID for a single node. Several members must write the same snapshot, so theirs is
/// derived from what they share, and `bootstrap::renew_restored` makes it unique when they first
/// start.
fn cluster_id(options: &Options, cluster: Option<&InitialCluster>, backup_checksum: &[u8]) -> u64 {
    let Some(InitialCluster { peers, .. }) = cluster else {
        return uuid::Uuid::new_v4().as_u64_pair().0;
    };
    let mut hash = Sha256::new();
    hash.update(backup_checksum);
    hash.update(options.initial_cluster_token.as_bytes());
    hash.update([0]);
    for (name, url) in peers {
        hash.update(format!("{name}={url}\n"));
    }
    hash.update(options.bump_revision.unwrap_or(0).to_le_bytes());
    hash.update([u8::from(options.mark_compacted)]);
    let digest: [u8; 32] = hash.finalize().into();
    let [a, b, c, d, e, f, g, h, ..] = digest;
    u64::from_le_bytes([a, b, c, d, e, f, g, h]).max(1)
}
