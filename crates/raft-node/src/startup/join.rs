//! Joins an existing cluster.
//!
//! An operator first adds a member with this node's peer URL. The node generates an incarnation ID
//! for its empty directory, sends it to any member, and receives the node ID that was reserved for
//! that URL. Until then it has no log, peer listener or groups, so it cannot be mistaken for
//! another member.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use client::TlsConfig;
use consensus::GroupId;
use storage::internal::file_system;
use tokio::time::Duration;
use tokio_util::task::TaskTracker;

use crate::error::OpenError;
use crate::identity::{self, Identity};
use crate::membership::{Changed, MemberError, MemberInfo, MemberRequest, MembershipRpc};
use crate::transport::Caller;

/// Delay between two rounds of join requests.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Time that a member has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The parameters of [`join`].
#[derive(Clone, Debug)]
pub struct JoinConfig {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// As in [`Config`](crate::Config).
    pub cluster_id: u64,
    /// The group to join.
    pub group: GroupId,
    /// The node's name and addresses.
    pub own: MemberInfo,
    /// Peer URLs of at least one current member.
    pub peers: BTreeSet<String>,
    /// As in [`Config`](crate::Config).
    pub trust: Arc<TlsConfig>,
}

/// A permanent failure to join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The node ID file cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The directory cannot be created or listed.
    #[error("cannot use the data directory {}", dir.display())]
    Directory {
        /// The data directory.
        dir: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The cluster rejected the node, for example because another one has claimed its member slot.
    #[error("cannot join the cluster: {0}")]
    Refused(MemberError),
}

/// Waits until the cluster has a member slot for this node, and claims it. Does nothing if the
/// directory was used before. `on_wait` is called whenever the reason for the delay changes.
///
/// # Errors
///
/// Fails if the cluster rejects the node permanently or the directory is unusable.
pub async fn join(
    config: &JoinConfig,
    tasks: &TaskTracker,
    mut on_wait: impl FnMut(&str),
) -> Result<(), JoinError> {
    let Some(incarnation) = prepare(config)? else { return Ok(()) };
    let info = config.own.clone();
    let request = Some(MemberRequest::Claim { life: incarnation.node, info });
    let rpc = MembershipRpc { group: config.group.0, request, may_forward: true };
    let caller = Caller {
        tasks,
        cluster: config.cluster_id,
        connect_timeout: CONNECT_TIMEOUT,
        trust: &config.trust,
    };
    let mut reported = String::new();
    loop {
        let mut reasons = BTreeSet::new();
        for url in &config.peers {
            match caller.members(url, None, &rpc, RESPONSE_TIMEOUT).await {
                Ok(Ok(changed)) => return store_identity(config, &changed),
                Ok(Err(error)) if is_permanent(&error) => return Err(JoinError::Refused(error)),
                Ok(Err(MemberError::NotAdded { url })) => {
                    let name = &config.own.name;
                    reasons.insert(format!(
                        "this node has not been added to the cluster yet; send this request to a \
                         member: POST /v1/cluster/members \
                         {{\"name\":\"{name}\",\"peer_url\":\"{url}\"}}"
                    ));
                }
                Ok(Err(error)) => drop(reasons.insert(format!("{url}: {error}"))),
                Err(error) => drop(reasons.insert(format!("{url}: {error}"))),
            }
        }
        let reason = reasons.into_iter().collect::<Vec<_>>().join("; ");
        if reason != reported {
            on_wait(&reason);
            reported = reason;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns the directory's incarnation ID, or `None` if the directory was used before.
fn prepare(config: &JoinConfig) -> Result<Option<Identity>, JoinError> {
    let dir = &config.data_dir;
    let failed = |source| JoinError::Directory { dir: dir.clone(), source };
    file_system().create_dir_all(dir).map_err(failed)?;
    let identity = identity::load_or_generate(dir)?;
    // An initial member never joined, but it has a log.
    let has_log = match file_system().list(&dir.join("wal")) {
        Ok(names) => !names.is_empty(),
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Err(error) => return Err(failed(error)),
    };
    let is_used = identity.joined.is_some() || has_log;
    Ok((!is_used).then_some(identity))
}

fn store_identity(config: &JoinConfig, changed: &Changed) -> Result<(), JoinError> {
    let identity = Identity { node: changed.node, joined: Some(changed.list.since) };
    Ok(identity::store(&config.data_dir, identity)?)
}

fn is_permanent(error: &MemberError) -> bool {
    matches!(
        error,
        MemberError::Claimed { .. }
            | MemberError::OtherName { .. }
            | MemberError::NameTaken { .. }
            | MemberError::BadUrl { .. }
    )
}
