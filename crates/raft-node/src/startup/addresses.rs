//! Recovery from changed peer addresses.
//!
//! The membership stores each member's peer URL, and changing it takes a quorum. If every address
//! has changed, the members first have to find each other:
//!
//! 1. A node that cannot connect to a member tries the URL in `cluster.initial_peers` and the URL
//!    that the member advertises. It uses one only if the node there has the member's node ID.
//! 2. Once there is a leader, each member that started with a new URL commits that URL.
//!
//! A member commits only a URL that differed when it started, and only if the stored URL does not
//! reach it. Otherwise an outdated configuration would undo an operator's membership update.

use std::fmt;
use std::time::Duration;

use consensus::{Membership, NodeId, Status};
use erased::{boxed, join_all};

use crate::groups::Groups;
use crate::membership::{MemberRequest, address, info_of};
use crate::startup::Startup;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two searches for members whose TLS settings or cluster token differ.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(5);

/// A member whose configured peer URL differs from the stored one.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Mismatch {
    node: NodeId,
    name: String,
    stored: String,
    configured: String,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, stored, configured, .. } = self;
        write!(f, "member {name} is stored as {stored} but configured as {configured}")
    }
}

struct AddressMonitor {
    startup: Startup,
    groups: Groups,
    /// This node started with a new URL that it has yet to commit. `None` until it is a member.
    has_moved: Option<bool>,
    /// The last logged reason why the new URL is not committed.
    last_error: String,
}

impl Startup {
    /// Finds members whose address has changed and commits this node's new address. The future runs
    /// until the group stops.
    ///
    /// `report` is called whenever the differences between the configured and the stored peer URLs
    /// change, with their description or with `Ok` once there are none. The description also names the
    /// members whose TLS settings or cluster token differ.
    pub fn monitor_addresses<R>(
        &self,
        groups: &Groups,
        report: R,
    ) -> impl Future<Output = ()> + Send + use<R>
    where
        R: Fn(Result<(), String>) + Send + 'static,
    {
        let startup = self.clone();
        let groups = groups.clone();
        let members = groups.members(self.group);
        let mut monitor =
            AddressMonitor { startup, groups, has_moved: None, last_error: String::new() };
        async move {
            let mut reported = Vec::new();
            let mut rejections = Vec::new();
            let mut diagnose_at = tokio::time::Instant::now() + DIAGNOSIS_INTERVAL;
            while let Ok(status) = members.status().await {
                let mismatches = monitor.mismatches(&status.membership);
                if mismatches != reported {
                    log_changes(&reported, &mismatches);
                    report(describe(&mismatches, &rejections));
                    reported = mismatches;
                }
                monitor.locate_members(&status.membership).await;
                monitor.commit_own_url(&status, &reported).await;
                if tokio::time::Instant::now() >= diagnose_at {
                    let current = monitor.rejections(&status.membership).await;
                    if current != rejections {
                        report(describe(&reported, &current));
                        rejections = current;
                    }
                    diagnose_at = tokio::time::Instant::now() + DIAGNOSIS_INTERVAL;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

impl AddressMonitor {
    fn mismatches(&self, membership: &Membership) -> Vec<Mismatch> {
        let mismatch = |node: NodeId| {
            let info = info_of(membership, node);
            let configured = self.configured_url(node, &info.name)?;
            let matches = info.peer_urls().iter().any(|url| is_same_url(url, configured));
            (!matches && !info.peer_url.is_empty()).then(|| Mismatch {
                node,
                name: info.name,
                stored: info.peer_url,
                configured: configured.clone(),
            })
        };
        membership.members().into_iter().filter_map(mismatch).collect()
    }

    fn configured_url(&self, node: NodeId, name: &str) -> Option<&String> {
        if node != self.groups.node() {
            return self.startup.cluster.initial_peers.get(name);
        }
        // A wildcard listen address says nothing about the URL at which peers reach this node.
        let own = &self.startup.own().peer_url;
        let is_specific = address(own).is_ok_and(|(host, _)| !is_wildcard(&host));
        (is_specific && !self.startup.is_peer_url_derived).then_some(own)
    }

    /// Tries the other known URLs of every member to which this node has no connection.
    #[boxed]
    async fn locate_members(&self, membership: &Membership) {
        let transport = self.groups.transport();
        let unconnected =
            membership.members().into_iter().filter(|node| !transport.is_connected(*node));
        let searches = unconnected.map(|node| async move {
            let Some(dialed) = transport.dialed_url(node) else { return };
            let info = info_of(membership, node);
            let mut candidates = transport.known_urls(node);
            candidates.extend(self.configured_url(node, &info.name).cloned());
            candidates.push(info.peer_url);
            candidates.retain(|url| !url.is_empty() && !is_same_url(url, &dialed));
            candidates.dedup();
            for url in candidates {
                // The connection may only be slow to open, so the current URL gets a last try.
                if self.reaches(&url, node).await && !self.reaches(&dialed, node).await {
                    let member = info.name;
                    tracing::warn!(
                        member,
                        old = dialed,
                        new = url,
                        "found member at a new address"
                    );
                    return transport.redirect(node, url);
                }
            }
        });
        join_all(searches).await;
    }

    /// Describes the members that run, but to which a setting prevents a connection.
    #[boxed]
    async fn rejections(&self, membership: &Membership) -> Vec<String> {
        let transport = self.groups.transport();
        let unconnected =
            membership.members().into_iter().filter(|node| !transport.is_connected(*node));
        let probes = unconnected.map(|node| async move {
            let url = transport.dialed_url(node)?;
            let error = transport.identify(&url).await.err()?;
            let name = info_of(membership, node).name;
            error.is_misconfiguration().then(|| format!("member {name}: {error}"))
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    async fn reaches(&self, url: &str, node: NodeId) -> bool {
        let identity = self.groups.transport().identify(url).await;
        identity.is_ok_and(|descriptor| descriptor.node() == Some(node))
    }

    #[boxed]
    async fn commit_own_url(&mut self, status: &Status, mismatches: &[Mismatch]) {
        let node = self.groups.node();
        if !status.membership.is_member(node) {
            return;
        }
        // A URL that is derived from `peer_listen` may be unreachable from other hosts.
        let is_explicit = !self.startup.cluster.initial_peers.is_empty();
        let own = mismatches.iter().find(|mismatch| mismatch.node == node);
        let has_moved = *self.has_moved.get_or_insert(is_explicit && own.is_some());
        let Some(own) = own else {
            // An update that is not committed can still be lost in an election.
            if status.membership_index <= status.commit {
                self.has_moved = Some(false);
            }
            return;
        };
        if !has_moved || status.leader.is_none() {
            return;
        }
        if self.reaches(&own.stored, node).await {
            self.has_moved = Some(false);
        } else if self.reaches(&own.configured, node).await {
            let request = MemberRequest::Move { node, peer_urls: vec![own.configured.clone()] };
            let moved = self.groups.members(self.startup.group).change(&request).await;
            if let Some(error) = moved.err().map(|error| error.to_string())
                && error != self.last_error
            {
                tracing::warn!(error, "cannot store this node's new peer URL yet; retrying");
                self.last_error = error;
            }
        }
    }
}

/// `host` is that of a URL.
pub(super) fn is_wildcard(host: &str) -> bool {
    matches!(host, "0.0.0.0" | "[::]")
}

fn is_same_url(left: &str, right: &str) -> bool {
    left.trim_end_matches('/').eq_ignore_ascii_case(right.trim_end_matches('/'))
}

fn log_changes(before: &[Mismatch], after: &[Mismatch]) {
    let new = after.iter().filter(|mismatch| !before.contains(mismatch));
    for Mismatch { name, stored, configured, .. } in new {
        tracing::warn!(member = name, stored, configured, "peer URL differs from the membership");
    }
    if after.is_empty() {
        tracing::info!("the configured peer URLs match the membership");
    }
}

fn describe(mismatches: &[Mismatch], rejections: &[String]) -> Result<(), String> {
    if mismatches.is_empty() {
        return if rejections.is_empty() { Ok(()) } else { Err(rejections.join("; ")) };
    }
    let list: Vec<String> = mismatches.iter().map(Mismatch::to_string).collect();
    Err(format!(
        "peer URL mismatch: {}; list the current URL of every member in cluster.initial_peers on \
         every node",
        list.join(", ")
    ))
}
