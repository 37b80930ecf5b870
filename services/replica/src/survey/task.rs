//! The task that surveys the members and acts on their reports. It also owns the manifest.

use std::sync::Arc;
use std::time::Duration;

use chassis::Context;
use chassis::problem::chain;
use futures_util::StreamExt as _;
use replication::Index;
use replication::promotion::QuorumGrant;
use runtime::Spawn as _;
use tokio::sync::{oneshot, watch};

use super::diagnosis::{self, OwnAddress};
use super::static_primary::{Claimant, Objection, objection};
use super::{Findings, Peer, Survey, is_in_working_group};
use crate::config::Settings;
use crate::data_dir::DataDir;
use crate::driver::{Input, RoleChange};
use crate::membership::RosterEntry;
use crate::peer::report::{Mode, Reply, Report, query_all};
use crate::peer::rpc::Members;
use crate::view::{RoleState, View};

const INTERVAL: Duration = Duration::from_secs(1);
/// Interval while the node has no working group or a membership change is unconfirmed.
const SHORT_INTERVAL: Duration = Duration::from_millis(250);
/// Rounds without a working group before the causes are logged. Startup and failover take fewer.
const GRACE_ROUNDS: u32 = 8;
/// Time for which startup waits for the first round. The members may be waiting for this node's
/// peer listener, which opens only after startup.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(300);

pub(crate) struct SurveyTask {
    survey: Survey,
    dir: DataDir,
    address: OwnAddress,
    /// The contacts of the roster.
    peers: Vec<Peer>,
    /// See [`Claimant`].
    was_primary: bool,
    /// See [`Claimant`].
    is_incumbent: bool,
    /// This process has started an epoch as the static primary.
    has_started_epoch: bool,
    /// The log had no write at startup, unlike that of a restored node.
    was_empty: bool,
    /// The manifest does not record yet that the log has caught up.
    is_filling: bool,
    /// Consecutive rounds without a working group.
    troubled_rounds: u32,
    /// The findings that are already in the log.
    logged: Vec<String>,
}

impl SurveyTask {
    /// `was_primary`: the node was the primary when its previous process stopped.
    pub(crate) fn new(
        context: &Context<Settings>,
        survey: Survey,
        dir: DataDir,
        was_primary: bool,
    ) -> Self {
        let replication = &context.config.replication;
        let own = replication.members.iter().find(|member| member.name == context.node);
        let url = own.map(|member| member.peer_url.clone());
        let log = survey.profile().log;
        let has_committed = log.committed_history().is_some() && log.commit.epoch == log.last.epoch;
        survey.state().replaces = dir.replaced_histories();
        Self {
            is_filling: survey.view().is_filling,
            survey,
            dir,
            address: OwnAddress { listen: context.peer_listen, url },
            peers: Vec::new(),
            was_primary,
            is_incumbent: was_primary && has_committed,
            has_started_epoch: false,
            was_empty: log.last.index <= Index(1),
            troubled_rounds: 0,
            logged: Vec::new(),
        }
    }

    /// Starts the task. The receiver yields the reason why the process must stop.
    ///
    /// A static primary waits briefly for the first round, so that it normally accepts writes as soon
    /// as it listens.
    pub(crate) async fn spawn(self, context: &Context<Settings>) -> oneshot::Receiver<String> {
        let (fenced, reason) = oneshot::channel();
        let (first_round, done) = oneshot::channel();
        context.tasks.spawn_until("survey", context.stop.clone(), async move {
            let _ = fenced.send(self.run(first_round).await);
        });
        if Mode::of(&context.config.replication) == Mode::StaticPrimary {
            let _ = tokio::time::timeout(STARTUP_TIMEOUT, done).await;
        }
        reason
    }

    /// Runs until this node is fenced, and returns the reason.
    async fn run(mut self, first_round: oneshot::Sender<()>) -> String {
        let mut first_round = Some(first_round);
        let mut rosters = self.survey.shared.members.membership.subscribe();
        loop {
            // A member verifies a sender by calling back, which must wait until startup has finished.
            let members = &self.survey.shared.members;
            let members = if first_round.is_some() { members.anonymous() } else { members.clone() };
            if let Err(member) = self.collect(&members).await {
                let reason = self.dir.fence(&member);
                self.store_manifest().await;
                return reason;
            }
            let listed_by = self.survey.state().listed_by.take();
            if let Some(member) = listed_by.filter(|_| self.was_empty) {
                let reason = self.dir.mark_listed_by(member);
                self.store_manifest().await;
                return reason;
            }
            let objection = self.supervise_static_primary(&members).await;
            self.publish(objection.as_ref());
            self.update_manifest().await;
            drop(first_round.take());
            let is_urgent = self.troubled_rounds > 0 || self.dir.is_changing_members();
            Box::pin(self.search_unreachable()).await;
            let interval = if is_urgent { SHORT_INTERVAL } else { INTERVAL };
            let _ = tokio::time::timeout(interval, rosters.changed()).await;
        }
    }

    /// Requests all reports. The error names a member that has replaced this node's history.
    async fn collect(&mut self, members: &Members) -> Result<(), String> {
        self.update_peers();
        let mut replies = query_all(members);
        while let Some((member, reply)) = replies.next().await {
            if let Some(report) = reply.report() {
                let history = self.survey.view().history();
                if history.is_some_and(|history| report.replaces.contains(&history.to_string())) {
                    return Err(report.node.clone());
                }
                if history.is_some() && history == report.profile.log.committed_history() {
                    self.dir.add_replaced(report.replaces.iter().cloned());
                }
            }
            self.record(&member, reply);
        }
        self.survey.state().replaces = self.dir.replaced_histories();
        self.survey.shared.features.end_round();
        Ok(())
    }

    /// Follows the roster. A member keeps its replies while it keeps its address.
    fn update_peers(&mut self) {
        let roster = self.survey.shared.members.roster();
        self.survey.state().forget_removed(&roster);
        let mut known = std::mem::take(&mut self.peers);
        for RosterEntry { name, peer_url, .. } in roster.contacts() {
            let at = known.iter().position(|peer| peer.name == *name && peer.url == *peer_url);
            self.peers
                .push(at.map_or_else(|| Peer::new(name, peer_url), |at| known.swap_remove(at)));
        }
    }

    fn record(&mut self, member: &RosterEntry, reply: Reply) {
        let survey = &self.survey;
        if let Some(report) = reply.report() {
            let process = &report.profile.process;
            survey.state().record_instance(member, process.instance);
            survey.shared.members.membership.record_announced(&member.name, &process.peer_url);
            survey.record_own_move(report);
            // A node without data ignores the remains of a group that a restore has replaced.
            if report.primary.is_some() || survey.view().cluster_id().is_some() {
                survey.learn_members(&report.profile);
            }
        }
        if !member.is_learner {
            survey.record_redis_listeners(member.id, &reply);
        }
        survey.record_copies(member.id, &reply);
        survey.record_release(&member.name, &reply);
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.name == member.name) {
            peer.record(reply);
        }
    }

    /// Returns the peers that count toward a majority.
    fn voters(&self) -> Vec<Peer> {
        let roster = self.survey.shared.members.roster();
        let is_voter = |peer: &&Peer| roster.other_voters().any(|voter| voter.name == peer.name);
        self.peers.iter().filter(is_voter).cloned().collect()
    }

    async fn search_unreachable(&self) {
        let roster = self.survey.shared.members.roster();
        let reports: Vec<_> = self.peers.iter().filter_map(|peer| peer.reply.report()).collect();
        for peer in &self.peers {
            if !peer.reply.is_response()
                && let Some(member) = roster.find(&peer.name)
                && member.peer_url == peer.url
            {
                self.survey.search(member, &reports).await;
            }
        }
    }

    /// Starts or stops this node's term as the static primary. Returns why it accepts no writes.
    async fn supervise_static_primary(&mut self, members: &Members) -> Option<Objection> {
        let own = self.survey.report();
        if own.mode != Mode::StaticPrimary || (self.peers.is_empty() && own.primary.is_some()) {
            return None;
        }
        if !self.survey.shared.members.roster().is_voter() {
            return Some(Objection::NoVote);
        }
        let voters = self.voters();
        self.is_incumbent |= own.has_quorum;
        let claimant = Claimant {
            report: &own,
            was_primary: self.was_primary,
            is_incumbent: self.is_incumbent,
        };
        if let Some(objection) = objection(claimant, &voters) {
            if own.primary.is_some() {
                let _ = self.survey.shared.inbox.send(Input::Role(RoleChange::StepDown)).await;
            }
            return Some(objection);
        }
        // A fenced primary has a successor unless every member reports otherwise.
        let fenced_by = match self.survey.view().role_state {
            RoleState::Primary { fenced_by, .. } => fenced_by,
            RoleState::Replica { .. } => None,
        };
        let all_reported = voters.iter().all(|peer| peer.reply.report().is_some());
        if own.primary.is_none() && (fenced_by.is_none() || all_reported) {
            let after = own.epoch.max(fenced_by.unwrap_or_default());
            let grant = claimant.appointment(&voters).collect_promises(members, after).await?;
            self.appoint(grant).await;
        }
        None
    }

    /// Starts the epoch that the members have promised.
    async fn appoint(&mut self, grant: QuorumGrant) {
        let epoch = grant.epoch();
        let (reply, appointed) = oneshot::channel();
        let _ =
            self.survey.shared.inbox.send(Input::Role(RoleChange::Appoint { grant, reply })).await;
        if appointed.await == Ok(true) {
            self.was_primary = true;
            self.has_started_epoch = true;
            let mut view = self.survey.shared.view.clone();
            let _ = view.wait_for(|view| view.epoch >= epoch).await;
            // Replicas that are backing off reconnect immediately.
            self.survey.shared.members.announce_primary();
        }
    }

    /// Makes the findings visible, and logs those that are new.
    fn publish(&mut self, objection: Option<&Objection>) {
        let own = self.survey.report();
        let is_working = is_in_working_group(&self.survey.view());
        self.troubled_rounds = if is_working { 0 } else { self.troubled_rounds.saturating_add(1) };
        let is_lasting = self.troubled_rounds >= GRACE_ROUNDS;
        let mut warnings = diagnosis::warnings(&own, &self.address, &self.peers);
        warnings.extend(self.survey.release_warnings());
        warnings.extend(self.survey.check_learners(&own, &self.peers));
        let awaits_members =
            !self.has_started_epoch && matches!(objection, Some(Objection::AwaitingMembers(_)));
        let objection = objection.map(ToString::to_string);
        let findings = Findings {
            objection,
            awaits_members,
            fault: self
                .survey
                .exclusion()
                .or_else(|| diagnosis::fault(&own, &self.peers))
                .filter(|_| own.primary.is_none()),
            isolation: diagnosis::isolation(&self.address, &self.voters()).filter(|_| is_lasting),
            disagreeing_member: diagnosis::disagreeing_member(&own, &self.peers),
            warnings,
        };
        let objection = findings.objection.as_ref().filter(|_| is_lasting || !awaits_members);
        let fault = objection.or(findings.fault.as_ref().filter(|_| is_lasting));
        if let Some(reason) = fault.filter(|reason| !self.logged.contains(reason)) {
            tracing::error!(reason, "node has no working primary; operator action required");
        }
        for problem in findings.warnings.iter().filter(|warning| !self.logged.contains(warning)) {
            tracing::warn!(problem, "members of the group disagree");
        }
        let was_isolated = self.survey.state().findings.isolation.is_some();
        if let Some(problem) = findings.isolation.as_ref().filter(|_| !was_isolated) {
            tracing::warn!(problem, "a majority of the members is unreachable");
        }
        self.logged = findings.warnings.iter().chain(fault).cloned().collect();
        self.survey.state().findings = findings;
    }

    async fn update_manifest(&mut self) {
        let own = self.survey.report();
        if let Some(history) = own.profile.log.committed_history() {
            self.dir.set_history(history.to_string());
            if let Some(list) = &own.profile.committed_list {
                self.dir.record_member_list(list);
            }
        }
        self.dir.record_addresses(self.survey.shared.members.roster().addresses());
        self.dir.record_member_levels(&own.member_levels);
        if self.is_filling && !own.is_filling {
            self.is_filling = false;
            self.dir.mark_verified();
        }
        let is_confirmed = self.dir.is_changing_members() && self.is_membership_confirmed(&own);
        if is_confirmed {
            self.dir.confirm_members();
        }
        self.store_manifest().await;
        if is_confirmed {
            tracing::info!("membership change confirmed");
        }
    }

    /// Returns whether a primary has a quorum under this node's member list, and no member that
    /// responds has another list.
    fn is_membership_confirmed(&self, own: &Report) -> bool {
        let reports = || self.peers.iter().filter_map(|peer| peer.reply.report()).chain([own]);
        own.primary.is_some()
            && !own.is_filling
            && reports().any(|report| report.has_quorum)
            && reports().all(|report| report.profile.members == own.profile.members)
    }

    /// A write that fails, as on a full disk, is retried in the next round.
    async fn store_manifest(&mut self) {
        if !self.dir.is_modified() {
            return;
        }
        let mut dir = self.dir.clone();
        let store = move || dir.store().map(|()| dir);
        match runtime::spawn_blocking("store_manifest", store).await {
            Ok(Ok(stored)) => self.dir = stored,
            Ok(Err(error)) => {
                tracing::debug!(error = chain(&error), "cannot update the manifest");
            }
            Err(error) => tracing::debug!(%error, "the manifest update did not finish"),
        }
    }
}

/// Reports the identity of the history to the chassis once an entry is known to be committed. It
/// cannot change afterwards while the process runs.
pub(crate) fn publish_cluster_id(
    context: &Context<Settings>,
    mut view: watch::Receiver<Arc<View>>,
) {
    if let Some(id) = view.borrow().cluster_id() {
        return context.members.set_cluster_id(id);
    }
    let members = context.members.clone();
    let stop = context.stop.clone();
    context.tasks.spawn_until("publish_cluster_id", stop, async move {
        let identified = view.wait_for(|view| view.cluster_id().is_some()).await;
        if let Some(id) = identified.ok().and_then(|view| view.cluster_id()) {
            members.set_cluster_id(id);
        }
    });
}
