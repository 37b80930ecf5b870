//! The replication groups of a sharded store: clients for them, and a cache of their slot tables.
//!
//! [`replication::slots`] has the rules, and `docs/reference/replica/replication.md#sharding` is the user guide.
//!
//! **Invariant:** the cached tables are used only for routing. A group's own log decides which keys
//! it serves.

pub(crate) mod member_lists;
mod metrics;
pub(crate) mod rpc;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::problem::Code;
use chassis::Context;
use chassis::clock::Clock;
use erased::join_all;
use mutex::Mutex;
use replication::slots::{GroupTag, Slot, Table};
use replication::{Epochs, Position};
use telemetry::trace::WithContext as _;

use crate::config::{Member, Settings};
use crate::forward::{Forwarder, NodeList};
use crate::membership::Membership;
use crate::node_clients::NodeClients;

use member_lists::{MemberLists, OtherGroup};
use metrics::Metrics;

/// Minimum interval between refreshes, however many requests are waiting.
const REFRESH_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for refreshing one group.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

/// All groups, as this node knows them. Clones share it.
#[derive(Clone)]
pub(crate) struct Groups(Arc<Shared>);

struct Shared {
    /// This node's group.
    me: String,
    tag: GroupTag,
    clock: Clock,
    /// In the order of the configuration.
    all: Vec<Group>,
    member_lists: MemberLists,
    cached: Mutex<BTreeMap<String, CachedGroup>>,
    /// Time of the last refresh. The lock is held during a refresh.
    refreshed_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
    progress: Mutex<Option<Progress>>,
    metrics: Metrics,
}

/// A group and the clients for its nodes.
pub(crate) struct Group {
    pub(crate) name: String,
    /// For the public listeners.
    pub(crate) forward: Forwarder,
    /// For the peer listeners.
    peers: NodeClients,
    /// Its members in `replication.groups`; empty for this node's group.
    configured: Vec<Member>,
}

impl Group {
    /// Returns the voting members other than this node.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.forward.members.voters()
    }
}

/// The state that a group last reported.
#[derive(Clone, Debug)]
pub(crate) struct CachedGroup {
    pub(crate) table: Arc<Table>,
    pub(crate) at: Position,
    /// The group's history up to `at`. Releases before 0.4.0 do not report it.
    pub(crate) epochs: Option<Arc<Epochs>>,
    /// The report came from its primary.
    leads: bool,
    pub(crate) primary: Option<String>,
    pub(crate) progress: Option<Progress>,
}

/// Progress of the import that a group's primary is running.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Progress {
    /// ID of the move.
    pub(crate) id: u64,
    /// Number of records copied.
    pub(crate) records: u64,
    /// The error that is blocking the import, if any.
    pub(crate) problem: Option<String>,
    /// The bytes left and the estimated time. Releases before 0.3.0 do not send them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) copies: Vec<api::copy_progress::CopyStatus>,
}

impl Groups {
    /// Returns `None` in an unsharded store.
    pub(crate) fn new(context: &Context<Settings>, membership: &Membership) -> Option<Self> {
        let replication = &context.config.replication;
        if replication.groups.is_empty() {
            return None;
        }
        let me = replication.group.clone();
        let member_lists = MemberLists::load(&context.config.base.data_dir);
        let trust = Arc::clone(&context.peer_trust);
        let mut peer_config = client::http::Config { trust, ..Default::default() };
        // The caller decides whether to retry, and on which node.
        peer_config.retry.retries_max = 0;
        let mut all = Vec::new();
        for group in &replication.groups {
            let is_own = group.name == me;
            let members: Box<dyn NodeList> = if is_own {
                Box::new(membership.clone())
            } else {
                Box::new(OtherGroup { configured: group.clone(), lists: member_lists.clone() })
            };
            all.push(Group {
                name: group.name.clone(),
                forward: Forwarder::for_members(&context.node, &context.trust, members, 0),
                peers: NodeClients::new(peer_config.clone()),
                configured: if is_own { Vec::new() } else { group.members.clone() },
            });
        }
        Some(Self(Arc::new(Shared {
            tag: GroupTag::of(&me),
            me,
            clock: context.clock.clone(),
            all,
            member_lists,
            cached: Mutex::default(),
            refreshed_at: Arc::default(),
            progress: Mutex::default(),
            metrics: Metrics::new(&context.metrics),
        })))
    }

    pub(crate) fn member_lists(&self) -> &MemberLists {
        &self.0.member_lists
    }

    /// Returns the name of this node's group.
    pub(crate) fn me(&self) -> &str {
        &self.0.me
    }

    /// Returns the tag that marks this group's versions.
    pub(crate) fn tag(&self) -> GroupTag {
        self.0.tag
    }

    /// Returns whether this node's group initially owns all slots.
    pub(crate) fn is_first(&self) -> bool {
        self.first() == self.0.me
    }

    pub(crate) fn first(&self) -> &str {
        &self.0.all[0].name
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Returns the last known primary of `group`.
    pub(crate) fn primary(&self, group: &str) -> Option<String> {
        self.0.cached.lock().get(group)?.primary.clone()
    }

    /// Returns the node that receives requests for `group`: its primary, or else any member. An
    /// unknown primary is looked up first, because a replica rejects a forwarded write.
    pub(crate) async fn target(&self, group: &Group) -> Option<String> {
        if self.primary(&group.name).is_none() {
            self.refresh().await;
        }
        self.primary(&group.name).or_else(|| group.forward.any())
    }

    /// Forgets the primary of `group` if a request to it failed in a way that suggests a failover.
    pub(crate) fn on_failure(&self, group: &Group, code: Code) {
        if code == Code::Fenced || (code.status() >= 500 && code != Code::SlotMoving) {
            self.forget_primary(&group.name);
        }
    }

    pub(crate) fn tags(&self) -> impl Iterator<Item = GroupTag> {
        self.0.all.iter().map(|group| GroupTag::of(&group.name))
    }

    pub(crate) fn all(&self) -> &[Group] {
        &self.0.all
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Group> {
        self.0.all.iter().find(|group| group.name == name)
    }

    pub(crate) fn cached(&self, group: &str) -> Option<CachedGroup> {
        self.0.cached.lock().get(group).cloned()
    }

    /// Returns the last known owner of `slot`. `own` is the table of this node's group.
    pub(crate) fn holder(&self, slot: Slot, own: &Table) -> Option<String> {
        let cached = self.0.cached.lock();
        let others = cached.iter().filter_map(|(name, cached)| cached.table.holder(name, slot));
        newest(own.holder(&self.0.me, slot).into_iter().chain(others)).map(|(holder, _)| holder)
    }

    /// Returns the owner and ownership epoch of each slot. A slot in transfer, or a lost one, has
    /// none.
    pub(crate) fn holders(&self, own: &Table) -> Vec<(Slot, Option<(String, u64)>)> {
        let cached = self.0.cached.lock();
        let holder = |slot| {
            let others = cached.iter().filter(|(name, _)| **name != self.0.me);
            let others = others.map(|(name, cached)| (&**name, &*cached.table));
            let all = others.chain([(&*self.0.me, own)]).filter(|(_, table)| table.owns(slot));
            (slot, newest(all.map(|(name, table)| (name, table.epoch(slot)))))
        };
        Slot::all().map(holder).collect()
    }

    /// Caches a group's report. A lagging replica's report updates only the primary's name.
    fn update_cache(&self, group: &str, reply: CachedGroup) {
        let mut cached = self.0.cached.lock();
        match cached.get_mut(group) {
            // A primary that is behind the cache has lost its log, and is authoritative.
            Some(former) if reply.at < former.at && !reply.leads => former.primary = reply.primary,
            Some(former) => *former = reply,
            None => drop(cached.insert(group.to_owned(), reply)),
        }
    }

    pub(crate) fn forget_primary(&self, group: &str) {
        if let Some(cached) = self.0.cached.lock().get_mut(group) {
            cached.primary = None;
        }
    }

    /// Refreshes the cache from every group. Concurrent callers share one refresh, which continues if
    /// the caller that started it is cancelled.
    pub(crate) async fn refresh(&self) {
        let mut refreshed_at = Arc::clone(&self.0.refreshed_at).lock_owned().await;
        let now = self.0.clock.now();
        if refreshed_at.is_some_and(|refreshed_at| now < refreshed_at + REFRESH_INTERVAL) {
            return;
        }
        let groups = self.clone();
        let refresh = async move {
            join_all(groups.all().iter().map(|group| groups.refresh_group(group))).await;
            *refreshed_at = Some(groups.0.clock.now());
        };
        // If the task fails, the cache keeps its content.
        let _ = runtime::spawn("refresh_groups", refresh.with_current_context()).await;
    }

    pub(crate) fn set_progress(&self, progress: Option<Progress>) {
        *self.0.progress.lock() = progress;
    }

    pub(crate) fn progress(&self) -> Option<Progress> {
        self.0.progress.lock().clone()
    }
}

/// Returns the owner with the highest epoch.
fn newest<'a>(holders: impl Iterator<Item = (&'a str, u64)>) -> Option<(String, u64)> {
    let newest = holders.filter(|(_, epoch)| *epoch > 0).max_by_key(|(_, epoch)| *epoch);
    newest.map(|(holder, epoch)| (holder.to_owned(), epoch))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use telemetry::metrics::Registry;

    use super::*;

    #[tokio::test]
    async fn refresh_is_completed_after_its_request_is_cancelled() {
        let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", unresponsive.local_addr().unwrap());
        let members = vec![Member { name: "b1".to_owned(), url: url.clone(), peer_url: url }];
        let configured = crate::config::Group { name: "b".to_owned(), members };
        let members = Box::new(OtherGroup { configured, lists: MemberLists::default() });
        let forward = Forwarder::for_members("a1", &Arc::default(), members, 0);
        let peers = NodeClients::new(client::http::Config::default());
        let other = Group { name: "b".to_owned(), forward, peers, configured: Vec::new() };
        let groups = Groups(Arc::new(Shared {
            me: "a".to_owned(),
            tag: GroupTag::of("a"),
            clock: Clock::system(),
            all: vec![other],
            member_lists: MemberLists::default(),
            cached: Mutex::default(),
            refreshed_at: Arc::default(),
            progress: Mutex::default(),
            metrics: Metrics::new(&Registry::default()),
        }));
        assert!(groups.refresh().now_or_never().is_none());
        assert!(groups.0.refreshed_at.lock().await.is_some());
    }
}
