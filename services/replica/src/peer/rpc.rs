//! JSON RPC between the members of a group, for elections, digests, survey reports and strong reads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use api::replica::Position;
use client::Outcome;
use client::http::{Config, Path};
use http::Method;
use replication::digest::Sum;
use replication::{Hash, MemberId};
use resilience::retry::Repeat;
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connect::PeerConnector;
use super::pause::retry_after_pause;
use super::report::{LogSummary, Mode, Profile, Report};
use super::{HANDSHAKE_TIMEOUT, Process};
use crate::config::Replication;
use crate::features::FeatureGate;
use crate::membership::{Membership, Roster, RosterEntry};
use crate::node_clients::NodeClients;
use crate::view::View;

/// Path on the peer listener.
pub(crate) const RPC_PATH: &str = "/peer/v1/ask";
/// Timeout of a request that needs at most one disk write.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a full scan or a large reply. It equals the services' default request timeout.
const SCAN_TIMEOUT: Duration = Duration::from_secs(120);
const REMOVED: &str = "the member has been removed";

/// A request to a member. Variants and fields may only be added.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberRequest {
    pub(crate) group: String,
    pub(crate) from: String,
    #[serde(rename = "question")]
    pub(crate) operation: MemberOp,
    /// The member that the sender expects at this address.
    #[serde(default)]
    pub(crate) to: Option<String>,
    /// Omitted by older releases and in requests that must not trigger a call back.
    #[serde(default)]
    pub(crate) sender: Option<Profile>,
    /// Requests [`MemberReply::Report`] instead of the reply to `operation`. Older releases ignore it.
    #[serde(default)]
    pub(crate) wants_report: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MemberOp {
    /// Returns the member's epoch, log position and role.
    #[serde(rename = "standing")]
    Status,
    /// Promises to follow no epoch before this one.
    Promise { epoch: u64 },
    /// Like `Promise`, from the static primary to a static replica. Releases before 0.5.0 reject it.
    StaticPromise { epoch: u64 },
    /// Pauses writes, and replies once the sender has all of them.
    #[serde(rename = "hand-over")]
    Switchover { wait_ms: u64 },
    /// Makes the member run for primary.
    Lead { wait_ms: u64 },
    /// Announces that the sender is the primary.
    Follow,
    /// Returns the digest at a position. With `count`, also checks all records against it.
    Digest { at: Position, count: bool },
    /// Starts a divergence check, because the member's digest differs from the majority's.
    Compare,
    /// Returns log entries for a repair. Release 0.1.0 rejects it.
    Entries { from: u64, through: u64 },
    /// Asks the primary to confirm that the sender is a learner. Releases before 0.4.0 reject it.
    ConfirmLearner,
    /// Asks the primary for the state that a strong read must include. Releases before 0.5.0 reject it.
    ReadIndex,
}

impl MemberOp {
    pub(crate) const fn timeout(self) -> Duration {
        match self {
            Self::Digest { count: true, .. } => SCAN_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MemberReply {
    /// The member's latest epoch and log position, and whether it is or follows a primary.
    #[serde(rename = "standing")]
    Status {
        epoch: u64,
        last: Position,
        leads: bool,
        #[serde(default)]
        follows: bool,
        /// The member is collecting promises.
        #[serde(default)]
        runs: bool,
        /// Its log may lack entries that it has acknowledged.
        #[serde(default)]
        filling: bool,
        /// Its disk is stalled or full, or its state is quarantined.
        #[serde(default)]
        impaired: bool,
        /// The version of the newest member list that it knows to be committed.
        #[serde(default)]
        committed_list: u64,
    },
    /// The member has promised, and its log ends at `last`.
    Promised {
        last: Position,
        #[serde(default)]
        filling: bool,
    },
    /// The member has already promised this epoch.
    Refused { epoch: u64 },
    /// The requester is a learner of this epoch, and a majority has no newer one.
    Learner { epoch: u64 },
    /// The end of the primary's log and its time for reads, after it has confirmed its leadership.
    ReadIndex { history: Option<Hash>, position: Position, now_ms: u64 },
    /// The operation succeeded.
    Done,
    /// The operation failed or was rejected.
    Failed { detail: String },
    /// The digest, the history hash, and the result of the full scan if one was requested.
    Digest { digest: Sum, history: Hash, adds_up: Option<bool> },
    /// The reply to a request with `wants_report`.
    Report(Box<Report>),
    /// The epoch and the base64 payload of consecutive entries, from the first requested one on.
    Entries(Vec<(u64, String)>),
}

/// RPC clients for the other members.
#[derive(Clone)]
pub(crate) struct Members {
    pub(crate) group: String,
    pub(crate) node: String,
    pub(crate) membership: Membership,
    clients: Arc<NodeClients>,
    tasks: TaskTracker,
    stop: CancellationToken,
    pub(crate) mode: Mode,
    process: Process,
    /// Source of the profile that accompanies each request.
    view: Option<watch::Receiver<Arc<View>>>,
    features: Option<FeatureGate>,
}

impl Members {
    pub(crate) fn new(
        replication: &Replication,
        node: &str,
        membership: Membership,
        connector: PeerConnector,
    ) -> Self {
        let mut config = Config { trust: connector.trust, ..Config::default() };
        // Disable the breaker: a member has no substitute, and may be needed as soon as it is back.
        config.breaker.consecutive_failures = u32::MAX;
        config.breaker.min_volume = u32::MAX;
        Self {
            group: replication.group.clone(),
            node: node.to_owned(),
            membership,
            clients: Arc::new(NodeClients::new(config)),
            tasks: connector.tasks,
            stop: connector.stop,
            mode: Mode::of(replication),
            process: connector.process,
            view: None,
            features: None,
        }
    }

    /// Sends this node's profile with every request.
    pub(crate) fn with_profile(
        self,
        view: watch::Receiver<Arc<View>>,
        features: FeatureGate,
    ) -> Self {
        Self { view: Some(view), features: Some(features), ..self }
    }

    /// Returns a client that sends no profile, so the recipient does not verify the sender.
    pub(crate) fn anonymous(&self) -> Self {
        Self { view: None, ..self.clone() }
    }

    /// Describes this node as of `view`.
    pub(crate) fn profile(&self, view: &View) -> Profile {
        let roster = self.roster();
        let committed = roster.committed();
        let others = roster.other_voters().map(|voter| voter.name.clone());
        let mut members: BTreeSet<_> = others.collect();
        if roster.is_voter() {
            members.insert(self.node.clone());
        }
        let has_follower_before_0_4 =
            self.features.as_ref().is_some_and(FeatureGate::has_own_follower_before_0_4);
        Profile {
            process: self.process.clone(),
            members,
            list_version: roster.version(),
            committed_list: (committed.version > 0).then(|| committed.clone()),
            has_primary: view.is_connected(),
            log: LogSummary::of(view),
            has_follower_before_0_4,
        }
    }

    /// Returns whether the group elects its primary.
    pub(crate) const fn elects(&self) -> bool {
        matches!(self.mode, Mode::Elected)
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        self.membership.roster()
    }

    /// Returns the number of other voters.
    pub(crate) fn others(&self) -> usize {
        self.roster().other_voters().count()
    }

    /// Returns the other voters.
    pub(crate) fn all(&self) -> std::vec::IntoIter<MemberId> {
        let voters: Vec<_> = self.roster().other_voters().map(|voter| voter.id).collect();
        voters.into_iter()
    }

    /// Returns the [contacts](Roster::contacts).
    pub(crate) fn contacts(&self) -> Vec<MemberId> {
        self.roster().contacts().map(|contact| contact.id).collect()
    }

    /// Returns whether `node` is a contact.
    pub(crate) fn contains(&self, node: &str) -> bool {
        node != self.node && self.roster().find(node).is_some()
    }

    pub(crate) fn name(&self, member: MemberId) -> String {
        self.roster().name(member).to_owned()
    }

    /// Returns `None` if the member has been removed.
    pub(crate) fn entry(&self, member: MemberId) -> Option<RosterEntry> {
        self.roster().contacts().find(|contact| contact.id == member).cloned()
    }

    /// Sends a request to one member.
    pub(crate) async fn call(
        &self,
        member: MemberId,
        operation: MemberOp,
        timeout: Duration,
    ) -> Result<MemberReply, client::Error> {
        let member = self.entry(member).ok_or_else(|| not_sent(REMOVED))?;
        self.send(&member, &self.request(&member, operation), timeout).await
    }

    /// Sends a request whose reply may take long on a slow link. It waits for as long as the member
    /// responds to other requests.
    pub(crate) async fn call_while_responsive(
        &self,
        member: MemberId,
        operation: MemberOp,
    ) -> Result<MemberReply, client::Error> {
        let entry = self.entry(member).ok_or_else(|| not_sent(REMOVED))?;
        let unresponsive = async {
            loop {
                tokio::time::sleep(REQUEST_TIMEOUT).await;
                self.request_report(&entry, HANDSHAKE_TIMEOUT).await?;
            }
        };
        tokio::select! {
            reply = self.call(member, operation, SCAN_TIMEOUT) => reply,
            failure = unresponsive => failure,
        }
    }

    /// Requests a member's report. An older release replies as it does to [`MemberOp::Status`].
    pub(crate) async fn request_report(
        &self,
        member: &RosterEntry,
        timeout: Duration,
    ) -> Result<MemberReply, client::Error> {
        let request =
            MemberRequest { wants_report: true, ..self.request(member, MemberOp::Status) };
        retry_after_pause(|| self.send(member, &request, timeout)).await
    }

    /// Notifies all members that this node has become the primary.
    pub(crate) fn announce_primary(&self) {
        drop(self.multicast(&self.contacts(), MemberOp::Follow));
    }

    fn request(&self, member: &RosterEntry, operation: MemberOp) -> MemberRequest {
        let view = self.view.as_ref().map(|view| Arc::clone(&view.borrow()));
        MemberRequest {
            group: self.group.clone(),
            from: self.node.clone(),
            operation,
            to: Some(member.name.clone()),
            sender: view.map(|view| self.profile(&view)),
            wants_report: false,
        }
    }

    async fn send(
        &self,
        member: &RosterEntry,
        request: &MemberRequest,
        timeout: Duration,
    ) -> Result<MemberReply, client::Error> {
        let client = self
            .clients
            .get(&member.peer_url)
            .ok_or_else(|| not_sent("its peer_url is invalid"))?;
        let call =
            client.call(Method::POST, Path::encoded(RPC_PATH)).json(request).timeout(timeout);
        call.repeat(Repeat::Unsafe).send().await?.json()
    }

    /// Like [`Self::multicast`], to the other voters.
    pub(crate) fn broadcast(&self, operation: MemberOp) -> mpsc::Receiver<(MemberId, MemberReply)> {
        self.multicast(self.all().as_slice(), operation)
    }

    /// Sends a request to all `recipients` concurrently, and yields the replies as they arrive.
    /// Unreachable members yield none. The requests continue if the receiver is dropped.
    pub(crate) fn multicast(
        &self,
        recipients: &[MemberId],
        operation: MemberOp,
    ) -> mpsc::Receiver<(MemberId, MemberReply)> {
        let (replies, receiver) = mpsc::channel(recipients.len().max(1));
        for &member in recipients {
            let members = self.clone();
            let replies = replies.clone();
            self.tasks.spawn_for_request_until("member_request", self.stop.clone(), async move {
                match members.call(member, operation, operation.timeout()).await {
                    Ok(reply) => {
                        let _ = replies.send((member, reply)).await;
                    }
                    Err(error) => {
                        let member = members.name(member);
                        tracing::debug!(member, %error, "request to a member failed");
                    }
                }
            });
        }
        receiver
    }
}

fn not_sent(detail: impl Into<String>) -> client::Error {
    client::Error::local(Code::Unavailable, Outcome::NotDone, detail)
}
