//! Decides whether a node may register. This module does no I/O.
//!
//! A node is rejected while a node of a conflicting cluster, or another process with its name, is
//! registered. The service's [`ClusterRecord`] also protects a cluster whose nodes are all down.
//! Another cluster replaces the recorded one only in these cases:
//!
//! - Its nodes run at a majority of the recorded addresses, as after a restore in place.
//! - It has never run beside the recorded cluster, which stays away for the grace period.
//! - An operator deletes the record.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::coordinator::InstanceValue;
use erased::InsertEach as _;

use super::identity::{RecordedCluster, record_key};
use super::{
    ClusterIdentity, ClusterKeys, ClusterRecord, LeaseId, Registration, RegistrationConfig,
    Rejection, RejectionKind,
};

/// Result of a TCP connection attempt to a registered address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reachability {
    Accepts,
    Refuses,
    Unknown,
}

/// A registration that belongs to another process.
#[derive(Clone, Debug)]
pub(super) struct Registered {
    pub(super) name: String,
    pub(super) value: InstanceValue,
    pub(super) lease: LeaseId,
    pub(super) revision: i64,
    pub(super) reachability: Reachability,
}

impl Registered {
    fn identity(&self) -> ClusterIdentity {
        ClusterIdentity::from_meta(&self.value.meta)
    }

    /// Returns true if this registration could block that of `node`.
    pub(super) fn competes_with(&self, node: &RegistrationConfig) -> bool {
        self.name == node.instance || self.identity().conflicts_with(&identity(node))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admit,
    /// The name is registered by a process that may have crashed. If so, its lease will expire.
    AwaitExpiry,
    Reject(Rejection),
}

/// The changes to make in one transaction.
#[derive(Debug)]
pub(super) struct Decision {
    pub(super) verdict: Verdict,
    /// Registrations of processes that are known to have ended.
    pub(super) evicted: Vec<Registered>,
    pub(super) record: ClusterRecord,
    /// The recorded clusters that this node's cluster replaces.
    pub(super) replaced: Vec<ClusterIdentity>,
}

/// The state that one process keeps between its attempts to register.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Start of the current series of unsuccessful attempts.
    blocked_since: Option<Instant>,
    /// The last rejection in favor of a running process, and its time.
    contested: Option<(Rejection, Instant)>,
    /// A process evicts only once, so two that each take the other for dead do not alternate.
    has_evicted: bool,
}

impl Admission {
    /// Restarts the grace period: while the coordinator is unavailable, no node can register.
    pub(super) fn handle_outage(&mut self, now: Instant) {
        self.blocked_since = None;
        if let Some((_, at)) = &mut self.contested {
            *at = now;
        }
    }

    /// Notes that the transaction of `decision` has succeeded.
    pub(super) fn handle_commit(&mut self, decision: &Decision) {
        self.has_evicted |= !decision.evicted.is_empty();
        if decision.verdict == Verdict::Admit {
            self.blocked_since = None;
            self.contested = None;
        }
    }

    pub(super) fn decide(
        &mut self,
        node: &RegistrationConfig,
        registered: Vec<Registered>,
        keys: &ClusterKeys,
        now: Instant,
    ) -> Decision {
        let (evicted, others): (Vec<_>, Vec<_>) =
            registered.into_iter().partition(|other| self.is_predecessor(node, other));
        let is_overdue = now - *self.blocked_since.get_or_insert(now) >= grace(node);
        let mut attempt = Attempt {
            node,
            identity: identity(node),
            rejections: &keys.rejections,
            record: keys.record.clone(),
            is_overdue,
            is_contested: false,
            replaced: Vec::new(),
        };
        let verdict = attempt
            .check_rivals(&others)
            .or_else(|| attempt.check_name(&others))
            .or_else(|| self.check_contested(&attempt, now))
            .or_else(|| attempt.check_record())
            .unwrap_or(Verdict::Admit);
        let Attempt { identity, mut record, is_contested, replaced, .. } = attempt;
        match &verdict {
            Verdict::Admit => record.add(&identity, &node.instance, address(&node.value)),
            Verdict::Reject(rejection) if is_contested => {
                self.contested = Some((rejection.clone(), now));
            }
            Verdict::Reject(_) | Verdict::AwaitExpiry => (),
        }
        Decision { verdict, evicted, record, replaced }
    }

    /// Returns true if `other` was left by a crashed process that this one succeeds.
    fn is_predecessor(&self, node: &RegistrationConfig, other: &Registered) -> bool {
        let has_moved = other.name == node.instance
            && other.reachability == Reachability::Refuses
            && !other.identity().conflicts_with(&identity(node))
            && self.contested.is_none();
        !self.has_evicted
            && !other.lease.is_none()
            && (is_same_socket(&node.value, &other.value) || has_moved)
    }

    /// Keeps a stateful node rejected for the grace period after its competitor has disappeared,
    /// since that may only be restarting. Where the record applies, it decides instead.
    fn check_contested(&self, attempt: &Attempt<'_>, now: Instant) -> Option<Verdict> {
        let (rejection, at) = self.contested.as_ref()?;
        let is_recorded = rejection.kind == RejectionKind::ConflictingCluster
            && !attempt.record.clusters.is_empty();
        let waits = attempt.identity.is_published() && now - *at < grace(attempt.node);
        (waits && !is_recorded).then(|| Verdict::Reject(rejection.clone()))
    }
}

/// One evaluation of the rules. Each check returns `None` if it has no objection.
struct Attempt<'a> {
    node: &'a RegistrationConfig,
    identity: ClusterIdentity,
    rejections: &'a [Rejection],
    record: ClusterRecord,
    /// The node has been blocked for longer than the lease of a crashed process lasts.
    is_overdue: bool,
    /// The node is blocked by a process that is running.
    is_contested: bool,
    replaced: Vec<ClusterIdentity>,
}

impl Attempt<'_> {
    fn check_rivals(&mut self, others: &[Registered]) -> Option<Verdict> {
        if !self.identity.is_published() || self.record.contains(&self.identity) {
            return None;
        }
        let is_rival = |other: &&Registered| other.identity().conflicts_with(&self.identity);
        let rivals: Vec<_> = others.iter().filter(is_rival).collect();
        let first = rivals.first()?;
        self.is_contested = rivals.iter().any(|rival| self.is_running(rival));
        if self.is_contested {
            // The record may have been deleted since the rivals registered.
            for rival in &rivals {
                let identity = rival.identity();
                if !self.record.identities().any(|recorded| recorded.conflicts_with(&identity)) {
                    self.record.add(&identity, &rival.name, address(&rival.value));
                }
            }
            self.record.bar(&self.identity);
        }
        let detail = format!(
            "{} belongs to {}, but {} at {} is registered for {}",
            self.node.instance,
            self.identity,
            first.name,
            address(&first.value),
            first.identity()
        );
        Some(self.reject(RejectionKind::ConflictingCluster, detail))
    }

    fn check_name(&mut self, others: &[Registered]) -> Option<Verdict> {
        // A key without a lease was written manually and does not represent a process.
        let name = &self.node.instance;
        let holder = others.iter().find(|other| other.name == *name && !other.lease.is_none())?;
        self.is_contested = self.is_running(holder);
        if !self.is_contested {
            return Some(Verdict::AwaitExpiry);
        }
        let detail = format!(
            "{name} is already registered by another process at {}",
            address(&holder.value)
        );
        Some(self.reject(RejectionKind::DuplicateName, detail))
    }

    fn check_record(&mut self) -> Option<Verdict> {
        if !self.identity.is_published() || self.record.contains(&self.identity) {
            return None;
        }
        let (conflicting, remaining): (Vec<RecordedCluster>, Vec<_>) =
            (self.record.clusters.iter())
                .cloned()
                .partition(|cluster| cluster.identity.conflicts_with(&self.identity));
        let recorded = &conflicting.first()?.identity;
        let nodes: BTreeMap<_, _> =
            conflicting.iter().flat_map(|cluster| cluster.nodes.clone()).insert_each();
        let occupied = nodes.values().filter(|address| self.occupies(address)).count();
        let is_in_place = occupied * 2 > nodes.len();
        let is_barred = self.record.is_barred(&self.identity);
        if !is_in_place && (is_barred || !self.is_overdue) {
            let condition = if is_barred {
                format!("only if the key {} is deleted", record_key(&self.node.service))
            } else {
                format!("unless that returns within {:?}", grace(self.node))
            };
            let detail = format!(
                "{} belongs to {}, but the service belongs to {recorded}, which has no registered \
                 node; {0} takes over {condition}",
                self.node.instance, self.identity
            );
            return Some(self.reject(RejectionKind::ConflictingCluster, detail));
        }
        self.record.clusters = remaining;
        self.replaced = conflicting.into_iter().map(|cluster| cluster.identity).collect();
        for identity in &self.replaced {
            self.record.bar(identity);
        }
        None
    }

    fn is_running(&self, other: &Registered) -> bool {
        let accepts = other.reachability == Reachability::Accepts;
        self.is_overdue || (accepts && !self.occupies(&address(&other.value)))
    }

    /// Returns true if this node, or a rejected node of its cluster, has the address.
    fn occupies(&self, target: &str) -> bool {
        let is_peer = |other: &Rejection| {
            other.kind == RejectionKind::ConflictingCluster
                && other.identity.is_same_cluster(&self.identity)
                && other.url.split_once("://").is_some_and(|(_, address)| address == target)
        };
        address(&self.node.value) == target || self.rejections.iter().any(is_peer)
    }

    fn reject(&self, kind: RejectionKind, detail: String) -> Verdict {
        let value = &self.node.value;
        let scheme = value.meta.get(api::gateway::SCHEME).map_or("http", String::as_str);
        let url = format!("{scheme}://{}", address(value));
        let node = self.node.instance.clone();
        let identity = self.identity.clone();
        Verdict::Reject(Rejection { kind, node, url, identity, detail })
    }
}

/// Time for which an absent cluster or process keeps its claim. It outlasts a lease.
fn grace(node: &RegistrationConfig) -> Duration {
    node.ttl * 3 / 2
}

pub(super) fn identity(node: &RegistrationConfig) -> ClusterIdentity {
    ClusterIdentity::from_meta(&node.value.meta)
}

/// Returns true if both registrations stand for one listening socket, which only one process can
/// hold. A registration without a listener listens on its registered address.
fn is_same_socket(one: &InstanceValue, other: &InstanceValue) -> bool {
    let is_same_address = address(one) == address(other);
    let listens_on = |listener: &str, value| listener.ends_with(&format!("/{}", address(value)));
    match (one.meta.get(Registration::LISTENER_KEY), other.meta.get(Registration::LISTENER_KEY)) {
        (None, None) => is_same_address,
        (Some(listener), None) => is_same_address || listens_on(listener, other),
        (None, Some(listener)) => listens_on(listener, one),
        (Some(listener), Some(others)) => is_same_address && listener == others,
    }
}

/// `host:port`, with an IPv6 address in brackets.
fn address(value: &InstanceValue) -> String {
    match value.address.trim_matches(['[', ']']) {
        host if host.contains(':') => format!("[{host}]:{}", value.port),
        host => format!("{host}:{}", value.port),
    }
}

#[cfg(test)]
mod tests;
