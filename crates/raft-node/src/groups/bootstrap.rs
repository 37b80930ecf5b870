//! Cluster bootstrap: the initial members agree on their node IDs.
//!
//! Each initial member knows the names and addresses of the others, but not their IDs, which are
//! generated with the data directories. It polls their identities, publishes a digest of the
//! resulting membership, and continues until all publish the same digest. The second step is needed
//! because a node that loses its disk between two polls returns with another ID. All members then
//! write the same first entry.
//!
//! Bootstrap needs all initial members, not only a majority. Otherwise a member that lost its disk
//! could bootstrap the group again with a late one, while the others hold acknowledged writes.
//!
//! A member that arrives after the group has started still writes the same first entry, which is
//! safe because it has not voted yet. A node that is not in the membership has lost its data or
//! never was a member.

use std::collections::BTreeMap;

use consensus::{GroupId, Membership, NodeId};
use tokio::time::{Duration, Instant};

use crate::groups::Groups;
use crate::identity::NodeDescriptor;
use crate::membership::MemberInfo;

/// Interval between two polls of the other members.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of published memberships that are remembered, since peers may have acted on any
/// of them.
const PUBLISHED_MAX: usize = 64;
/// Interval at which unreachable members are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const AWAITED: &str = "all initial members of the cluster";

/// A permanent failure to bootstrap a group.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The group already exists, and this node has lost its data.
    #[error(
        "the cluster already exists, but this data directory does not hold the data of member \
         {name}; set data_dir to that member's own directory. If it is lost, remove the member \
         from the cluster, add it again, and start it with a new data_dir and \
         cluster.initial_state = \"existing\""
    )]
    DataLost {
        /// This node's name.
        name: String,
    },
    /// Two initial members have the same node ID.
    #[error(
        "members {0} and {1} have the same node ID; give each member its own name, peer URL and \
         data directory"
    )]
    Same(String, String),
    /// Another initial member was restored from different data.
    #[error(
        "member {name} and this node have different initial data; restore all initial members from \
         the same backup, with the same member list and options; for an archive, give each the same \
         absolute --until"
    )]
    OtherSeed {
        /// The other member's name.
        name: String,
    },
    /// The node at a configured URL has another name.
    #[error("the node at {url} is named {found}, not {expected}; correct cluster.initial_peers")]
    OtherName {
        /// The peer URL.
        url: String,
        /// The configured name.
        expected: String,
        /// The name that the node reports.
        found: String,
    },
}

impl Groups {
    /// Waits until all `initial_peers` (peer URL by name, including `own`) agree on the initial
    /// membership. Pass the result to [`start_with`](Self::start_with).
    ///
    /// `backup_digest` identifies the restored backup, if any, and must be equal on all members.
    ///
    /// # Errors
    ///
    /// Fails if the members contradict each other, or if the group exists without this node.
    pub async fn bootstrap_membership(
        &self,
        group: GroupId,
        own: &MemberInfo,
        backup_digest: Option<&str>,
        initial_peers: &BTreeMap<String, String>,
    ) -> Result<Membership, BootstrapError> {
        self.bootstrap_reporting(group, own, backup_digest, initial_peers, |_| ()).await
    }

    /// Like [`Self::bootstrap_membership`]. `on_wait` receives the reason for the delay when it changes.
    pub(crate) async fn bootstrap_reporting(
        &self,
        group: GroupId,
        own: &MemberInfo,
        backup_digest: Option<&str>,
        initial_peers: &BTreeMap<String, String>,
        mut on_wait: impl FnMut(&str),
    ) -> Result<Membership, BootstrapError> {
        let mut reported = AWAITED.to_owned();
        on_wait(&reported);
        let own = &self.with_version(own.clone());
        let mut published: BTreeMap<String, Membership> = BTreeMap::new();
        let mut log_at = Instant::now() + LOG_INTERVAL;
        loop {
            let should_log = log_at <= Instant::now();
            let mut reason = AWAITED.to_owned();
            let mut discovered = BTreeMap::from([(self.node(), own.clone())]);
            let mut descriptors = Vec::with_capacity(initial_peers.len());
            for (name, url) in initial_peers.iter().filter(|(name, _)| **name != own.name) {
                match self.transport().identify(url).await {
                    Ok(descriptor) => {
                        self.check_peer(group, own, backup_digest, name, &descriptor)?;
                        if let Some(started) = started_membership(group, &descriptor, &published) {
                            return Ok(started);
                        }
                        add_member(&mut discovered, name, url, &descriptor)?;
                        descriptors.push(descriptor);
                    }
                    Err(error) if should_log => {
                        tracing::info!(%name, %url, %error, "waiting for an initial member");
                        if error.is_misconfiguration() {
                            reason = format!("{reason}; member {name}: {error}");
                        }
                    }
                    Err(_) => {}
                }
            }
            if discovered.len() == initial_peers.len() {
                let info = |(node, info): (NodeId, MemberInfo)| (node, info.encode());
                let membership = Membership::of(discovered.into_iter().map(info));
                let digest = digest(&membership);
                let agree =
                    |descriptor: &NodeDescriptor| agrees(group, descriptor, &digest, &membership);
                // The peers can agree only to a membership that this node has published.
                if published.contains_key(&digest) && descriptors.iter().all(agree) {
                    return Ok(membership);
                }
                if published.len() == PUBLISHED_MAX {
                    published.clear();
                }
                published.insert(digest.clone(), membership);
                self.publish_bootstrap_digest(digest).await;
            }
            if should_log {
                if reason != reported {
                    on_wait(&reason);
                    reported = reason;
                }
                log_at = Instant::now() + LOG_INTERVAL;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn check_peer(
        &self,
        group: GroupId,
        own: &MemberInfo,
        backup_digest: Option<&str>,
        name: &str,
        descriptor: &NodeDescriptor,
    ) -> Result<(), BootstrapError> {
        match descriptor.members(group) {
            Some(members) if !members.contains(&self.node()) => {
                Err(BootstrapError::DataLost { name: own.name.clone() })
            }
            None if descriptor.backup_digest.as_deref() != backup_digest => {
                Err(BootstrapError::OtherSeed { name: name.to_owned() })
            }
            _ => Ok(()),
        }
    }
}

/// Returns the membership with which a peer has already started the group, if this node published
/// it too. It stays valid even if a third member has lost its disk since.
fn started_membership(
    group: GroupId,
    descriptor: &NodeDescriptor,
    published: &BTreeMap<String, Membership>,
) -> Option<Membership> {
    descriptor.members(group)?;
    published.get(descriptor.bootstrap_digest.as_ref()?).cloned()
}

/// Returns true if a peer has published the same digest. A peer that has restarted since the
/// bootstrap has no digest, so its membership must contain all initial members instead.
fn agrees(
    group: GroupId,
    descriptor: &NodeDescriptor,
    digest: &str,
    membership: &Membership,
) -> bool {
    let has_all_voters = descriptor
        .members(group)
        .is_some_and(|members| membership.voters.iter().all(|voter| members.contains(voter)));
    descriptor.bootstrap_digest.as_deref() == Some(digest) || has_all_voters
}

fn digest(membership: &Membership) -> String {
    let bytes = membership.encode();
    format!("{:08x}-{}", checksum::crc32c(&bytes), bytes.len())
}

fn add_member(
    discovered: &mut BTreeMap<NodeId, MemberInfo>,
    name: &str,
    url: &str,
    descriptor: &NodeDescriptor,
) -> Result<(), BootstrapError> {
    let found = descriptor.info.name.clone();
    if found != name {
        let url = url.to_owned();
        let expected = name.to_owned();
        return Err(BootstrapError::OtherName { url, expected, found });
    }
    let node = descriptor.node().unwrap_or_default();
    if let Some(other) = discovered.insert(node, descriptor.info.clone()) {
        return Err(BootstrapError::Same(other.name, found));
    }
    Ok(())
}
