//! Stops a former member when it finds that the cluster was forced to continue without it.
//!
//! The survivor rejects the streams of former members, so they cannot disturb it. They could still
//! form their old majority and accept writes, so every node also queries the members to which it
//! has no connection, whether or not it has a leader.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use consensus::{GroupId, NodeId, Status};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use storage::internal::{read_file, replace_file};

use super::ForceError;
use crate::groups::Groups;
use crate::membership::{MembershipRpc, info_of};
use crate::startup::Startup;

/// Marks a fenced data directory and holds the survivor's name. It keeps the old majority from
/// forming again while the survivor is unreachable.
const MARKER: &str = "FENCED";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster was forced to continue without this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node is fenced: member {survivor} continued without it after --force-new-cluster. Keep \
     {}, which may hold writes that the new cluster lacks. To rejoin, move that directory aside \
     and add this node as a new member",
    dir.display()
)]
pub struct Fenced {
    survivor: String,
    dir: PathBuf,
}

impl Fenced {
    /// Fails if `dir` is marked as fenced.
    pub(super) fn check(dir: &Path) -> Result<(), ForceError> {
        let path = dir.join(MARKER);
        match read_file(&path) {
            Ok(name) => {
                let survivor = String::from_utf8_lossy(&name).trim().to_owned();
                Err(Self { survivor, dir: dir.to_owned() }.into())
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(source) => Err(ForceError::Record { path, source }),
        }
    }
}

impl Startup {
    /// Resolves when this node finds that it is fenced. The process must then stop.
    pub fn fenced(&self, groups: &Groups) -> impl Future<Output = Fenced> + Send + use<> {
        let groups = groups.clone();
        let group = self.group;
        async move {
            let survivor = loop {
                if let Some(survivor) = find_survivor(&groups, group).await {
                    break survivor;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            };
            let dir = groups.data_dir().to_owned();
            if let Err(error) = replace_file(&dir.join(MARKER), format!("{survivor}\n").as_bytes())
            {
                tracing::warn!(%error, "cannot mark the data directory as fenced");
            }
            Fenced { survivor, dir }
        }
    }
}

/// Returns the name of a member that has started a new cluster without this node.
async fn find_survivor(groups: &Groups, group: GroupId) -> Option<String> {
    let status = groups.members(group).status().await.ok()?;
    let status = &status;
    let others = status.membership.members().into_iter().filter(|node| *node != groups.node());
    let mut queries: FuturesUnordered<_> = others
        .filter(|node| !groups.transport().is_connected(*node))
        .map(|node| async move { (node, has_fenced_us(groups, group, status, node).await) })
        .collect();
    while let Some((node, is_fenced)) = queries.next().await {
        if is_fenced {
            return Some(info_of(&status.membership, node).name);
        }
    }
    None
}

async fn has_fenced_us(groups: &Groups, group: GroupId, status: &Status, node: NodeId) -> bool {
    let transport = groups.transport();
    let Some(url) = transport.dialed_url(node) else { return false };
    let query = MembershipRpc { group: group.0, request: None, may_forward: false };
    let Ok(Ok(reply)) = transport.members(&url, Some(node), &query, QUERY_TIMEOUT).await else {
        return false;
    };
    reply.term.generation() > status.term.generation() && reply.list.member(groups.node()).is_none()
}
