//! Periodic comparison of this node's identity, configuration and log with those of the other members.
//!
//! Every node requests a [`Report`] from each member about once a second. The reports decide whether a
//! static primary accepts writes ([`static_primary`]), fence the members of a replaced group, confirm
//! membership changes, and explain why a node has no primary ([`diagnosis`]). [`admission`] applies
//! the same comparisons to incoming requests.

mod admission;
mod appointment;
mod copies;
mod diagnosis;
mod member_list;
mod moves;
mod releases;
mod safe_to_stop;
mod static_primary;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::copy_progress::CopyStatus;
use chassis::Context;
use chassis::copy_progress::CopyTracker;
use chassis::progress::Progress;
use mutex::{Mutex, MutexGuard};
use replication::MemberId;
use tokio::sync::{mpsc, watch};

use crate::config::{RedisAddress, RedisAddresses, Settings};
use crate::driver::Input;
use crate::features::FeatureGate;
use crate::membership::{Roster, RosterEntry};
use crate::peer::report::{Mode, Profile, Reply, Report};
use crate::peer::rpc::Members;
use crate::view::{RoleState, View};

pub(crate) use task::{SurveyTask, publish_cluster_id};

/// Handle to the results of the survey. Clones share them.
#[derive(Clone)]
pub(crate) struct Survey {
    shared: Arc<Shared>,
}

struct Shared {
    config: Arc<Settings>,
    force_new_cluster: bool,
    members: Members,
    inbox: mpsc::Sender<Input>,
    view: watch::Receiver<Arc<View>>,
    copies: CopyTracker,
    features: FeatureGate,
    progress: Progress,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The process that was last found at each member's `peer_url`, with that URL.
    instances: BTreeMap<MemberId, (u64, String)>,
    /// The process that was last rejected under each member's name.
    duplicates: BTreeMap<MemberId, u64>,
    /// The last known Redis listeners of each voter.
    redis: BTreeMap<MemberId, RedisMember>,
    /// The copies in the latest report of each member.
    copies: BTreeMap<MemberId, Vec<CopyStatus>>,
    replaces: BTreeSet<String>,
    /// See [`Survey::detect_lost_members`].
    listed_by: Option<String>,
    findings: Findings,
    health: Option<chassis::health::Health>,
}

impl State {
    fn record_instance(&mut self, member: &RosterEntry, instance: u64) {
        self.instances.insert(member.id, (instance, member.peer_url.clone()));
    }

    fn has_instance(&self, member: &RosterEntry, instance: u64) -> bool {
        let found = self.instances.get(&member.id);
        found.is_some_and(|(found, url)| *found == instance && *url == member.peer_url)
    }

    fn forget_removed(&mut self, roster: &Roster) {
        let is_contact = |id: &MemberId| roster.contacts().any(|contact| contact.id == *id);
        self.instances.retain(|id, _| is_contact(id));
        self.duplicates.retain(|id, _| is_contact(id));
        self.copies.retain(|id, _| is_contact(id));
        self.redis.retain(|id, _| roster.other_voters().any(|voter| voter.id == *id));
    }
}

/// Conclusions from the latest round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Findings {
    objection: Option<String>,
    /// The only objection is that members have not responded yet.
    awaits_members: bool,
    fault: Option<String>,
    isolation: Option<String>,
    disagreeing_member: Option<String>,
    warnings: Vec<String>,
}

/// Another member, as seen by the survey.
#[derive(Clone, Debug)]
struct Peer {
    name: String,
    url: String,
    /// Outcome of the latest request.
    reply: Reply,
    /// The latest reply that came from the member itself, since this process started.
    last_response: Option<Reply>,
}

impl Peer {
    fn new(name: &str, url: &str) -> Self {
        let reply = Reply::Unreachable("no request has been sent yet".to_owned());
        Self { name: name.to_owned(), url: url.to_owned(), reply, last_response: None }
    }

    fn record(&mut self, reply: Reply) {
        if reply.is_response() {
            self.last_response = Some(reply.clone());
        }
        self.reply = reply;
    }
}

/// The Redis listeners of a member.
#[derive(Default)]
struct RedisMember {
    addresses: RedisAddresses,
    /// The member responded to the latest survey.
    responds: bool,
    /// It reported a stall in that survey.
    is_stalled: bool,
    /// It reported that it is or follows a primary.
    has_primary: bool,
}

/// One Redis listener of a member.
#[derive(Clone, Debug)]
pub(crate) struct RedisListener {
    pub(crate) member: String,
    pub(crate) address: RedisAddress,
    /// The member responded to the latest survey.
    pub(crate) responds: bool,
    pub(crate) is_stalled: bool,
}

impl Survey {
    pub(crate) fn new(
        context: &Context<Settings>,
        members: Members,
        inbox: mpsc::Sender<Input>,
        view: watch::Receiver<Arc<View>>,
        copies: CopyTracker,
        features: FeatureGate,
    ) -> Self {
        let config = Arc::clone(&context.config);
        let force_new_cluster = context.config.base.force_new_cluster;
        let state = Mutex::default();
        let progress = context.progress().clone();
        let shared = Shared {
            config,
            force_new_cluster,
            members,
            inbox,
            view,
            copies,
            features,
            progress,
            state,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the misconfiguration that leaves this node without a working primary, if one is known.
    pub(crate) fn fault(&self) -> Option<String> {
        if self.primary(&self.view()).is_some() {
            return None;
        }
        let findings = &self.state().findings;
        self.exclusion().or_else(|| findings.objection.clone()).or_else(|| findings.fault.clone())
    }

    /// Returns whether this node is a static primary that has not started an epoch in this process, only
    /// because too few members have responded.
    pub(crate) fn awaits_members(&self) -> bool {
        self.state().findings.awaits_members
    }

    /// Returns whether this node is a static primary that will start an epoch without an operator.
    pub(crate) fn is_starting_primary(&self) -> bool {
        let findings = &self.state().findings;
        self.shared.members.mode == Mode::StaticPrimary
            && (findings.objection.is_none() || findings.awaits_members)
    }

    /// Returns the unreachable members, if they leave this node without a majority.
    pub(crate) fn isolation(&self) -> Option<String> {
        let is_working = is_in_working_group(&self.view());
        self.state().findings.isolation.clone().filter(|_| !is_working)
    }

    /// Returns the problems that an operator should fix although this node may be serving.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.state().findings.warnings.clone();
        warnings.extend(self.isolation());
        warnings
    }

    /// Returns the listeners at which the clients of this node's listener `name` reach the other members.
    pub(crate) fn redis_listeners(&self, name: Option<&str>) -> Vec<RedisListener> {
        let mut listeners = Vec::new();
        for (id, member) in &self.state().redis {
            if let Some(address) = member.addresses.for_listener(name) {
                listeners.push(RedisListener {
                    member: self.shared.members.name(*id),
                    address: address.clone(),
                    responds: member.responds,
                    is_stalled: member.is_stalled,
                });
            }
        }
        listeners
    }

    /// Returns the number of other voters that have responded to the latest survey.
    pub(crate) fn responding_members(&self) -> usize {
        self.state().redis.values().filter(|member| member.responds).count()
    }

    /// Returns whether another member has reported a primary in the latest survey.
    pub(crate) fn has_found_primary(&self) -> bool {
        self.state().redis.values().any(|member| member.has_primary)
    }

    /// A member that does not respond keeps its addresses, so that Sentinel can report it as down.
    fn record_redis_listeners(&self, member: MemberId, reply: &Reply) {
        let mut state = self.state();
        let known = state.redis.entry(member).or_default();
        known.responds = reply.is_response();
        known.is_stalled = reply.report().is_some_and(|report| report.is_stalled);
        known.has_primary = reply.report().is_some_and(|report| report.primary.is_some());
        if let Some(report) = reply.report() {
            known.addresses = report.profile.process.redis_addresses();
        }
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.shared.view.borrow())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    fn profile(&self) -> Profile {
        self.shared.members.profile(&self.view())
    }

    /// This node if it accepts writes, or the primary that it is connected to.
    fn primary(&self, view: &View) -> Option<String> {
        match &view.role_state {
            RoleState::Primary { fenced_by: None, .. } => Some(self.shared.members.node.clone()),
            RoleState::Replica { primary, connected: true, .. } => {
                primary.as_deref().map(str::to_owned)
            }
            RoleState::Primary { .. } | RoleState::Replica { .. } => None,
        }
    }

    fn report(&self) -> Report {
        let view = self.view();
        let members = &self.shared.members;
        let profile = members.profile(&view);
        let primary = self.primary(&view);
        let state = self.state();
        // An interrupted `--force-new-cluster` lists the history that the node still has.
        let history = profile.log.history.map(|history| history.to_string());
        let replaces = state.replaces.iter().filter(|replaced| Some(*replaced) != history.as_ref());
        Report {
            node: members.node.clone(),
            group: members.group.clone(),
            profile,
            mode: Mode::of(&self.shared.config.replication),
            epoch: view.epoch,
            is_filling: view.is_filling,
            primary,
            has_quorum: has_quorum(&view),
            has_static_promises: true,
            replaces: replaces.cloned().collect(),
            objection: state.findings.objection.clone(),
            rejection: None,
            requester_url: None,
            moves: members.roster().addresses().moves.clone(),
            impairment: None,
            is_stalled: self.shared.progress.stall().is_some(),
            durable: None,
            copies: Vec::new(),
            member_levels: self.shared.features.member_levels(),
            outdated_followers: self.shared.features.own_outdated_followers(),
        }
    }
}

fn is_in_working_group(view: &View) -> bool {
    has_quorum(view) || matches!(view.role_state, RoleState::Replica { connected: true, .. })
}

/// Returns whether `view` shows a primary with a committed epoch and a connected majority.
fn has_quorum(view: &View) -> bool {
    let RoleState::Primary { fenced_by: None, replicas, .. } = &view.role_state else {
        return false;
    };
    let connected =
        replicas.iter().filter(|(_, progress)| progress.connected && progress.confirmed.is_some());
    view.epochs.at(view.commit) == Some(view.epoch)
        && connected.count() >= replicas.len().div_ceil(2)
}

/// A log of `history` whose entries have these epochs, committed up to index `commit`.
#[cfg(test)]
fn test_log(history: u128, entries: &[u64], commit: u64) -> crate::peer::report::LogSummary {
    use replication::{Epoch, Hash, Index, Position};

    use crate::peer::report::LogSummary;

    let mut log = LogSummary { history: Some(Hash(history)), ..LogSummary::default() };
    for (epoch, index) in entries.iter().zip(1..) {
        log.last = Position { epoch: Epoch(*epoch), index: Index(index) };
        log.epochs.push(log.last);
    }
    log.commit = crate::view::position_at(Index(commit), &log.epochs);
    log
}
