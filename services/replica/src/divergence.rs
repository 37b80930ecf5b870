//! Divergence detection and repair: decides whether this node's state is wrong, and replaces it.
//!
//! The primary periodically logs the digest of its state, and every node compares it with its own
//! ([`crate::store::apply`]). After a mismatch, the members' digests at one index decide which node
//! has diverged. That node is quarantined until it has fetched a snapshot from another member.
//! `docs/reference/replica/replication.md` describes this for operators.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::replica::{Verification, VerifiedNode};
use chassis::problem::chain;
use erased::{SortErased as _, join_all};
use replication::divergence::{DigestReport, Finding, assess};
use replication::{Hash, Index, MemberId, Position};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::config::Role;
use crate::driver::Input;
use crate::encoding::{from_wire, to_wire};
use crate::peer::fetch::{FetchRequest, fetch};
use crate::peer::install::SnapshotReceiver;
use crate::peer::rpc::{MemberOp, MemberReply, MemberRequest, Members};
use crate::peer::{PeerConnector, PeerError, hash_at};
use crate::repair::segments;
use crate::replica::{ReplicaHandle, Shared};
use crate::store::background;
use crate::store::engine::Engine;
use crate::store::engine::generations::{Generations, InstalledSnapshot};
use crate::store::verify::matches_digest_until;
use crate::view::{Quarantine, position_at};

/// Interval between checks while a suspected divergence is unresolved.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between rebuilds. A state that diverges again sooner indicates a faulty disk or
/// memory, which another snapshot would not fix.
const REBUILD_INTERVAL: Duration = Duration::from_secs(600);
/// Minimum interval between full scans of the records.
const SCAN_INTERVAL: Duration = Duration::from_secs(600);
/// Timeout for a switchover, and for the commit index to advance.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Compares this node's state with that of the other members. Clones share it.
#[derive(Clone)]
pub(crate) struct DivergenceChecker {
    replica: ReplicaHandle,
    members: Members,
    generations: Generations,
    snapshots: SnapshotReceiver,
    connector: PeerConnector,
    /// Notified when a member reports that this node's digest differs from its own.
    check_requested: Arc<Notify>,
}

/// Times of the last rate-limited actions.
#[derive(Default)]
struct LastActions {
    scanned: Option<Instant>,
    rebuilt: Option<Instant>,
}

/// The work that a node does for its digest report.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckDepth {
    /// It reports its stored digest.
    Digest,
    /// It also scans all records, to check that they add up to that digest.
    Records,
}

impl CheckDepth {
    /// Converts the flag `count` of a request.
    const fn of_flag(count: bool) -> Self {
        if count { Self::Records } else { Self::Digest }
    }
}

/// The digests that this node and the other members report for one position.
struct DigestReports {
    own: DigestReport,
    others: Vec<(MemberId, DigestReport)>,
}

impl DigestReports {
    fn members_where(&self, predicate: impl Fn(&DigestReport) -> bool) -> Vec<MemberId> {
        self.others
            .iter()
            .filter(|(_, report)| predicate(report))
            .map(|(member, _)| *member)
            .collect()
    }
}

impl DivergenceChecker {
    pub(crate) fn new(
        replica: &ReplicaHandle,
        members: Members,
        generations: Generations,
        snapshots: SnapshotReceiver,
        connector: PeerConnector,
    ) -> Self {
        Self {
            replica: replica.clone(),
            members,
            generations,
            snapshots,
            connector,
            check_requested: Arc::default(),
        }
    }

    /// Handles a request from another member, and passes election requests to `Promotion`.
    pub(crate) async fn handle_request(&self, request: MemberRequest) -> MemberReply {
        let Shared { survey, promotion, .. } = &*self.replica.shared;
        if let Some(reply) = survey.screen(&request).await {
            return reply;
        }
        let operation = request.operation;
        let (at, count) = match operation {
            MemberOp::Digest { at, count } => (at, count),
            MemberOp::Entries { from, through } => {
                // Positions identify entries only within one history.
                let view = self.replica.view();
                let last = Index(through).min(view.visible.index);
                let history = request.sender.and_then(|sender| sender.log.history);
                if history != view.history() || !(1..=last.0).contains(&from) {
                    return MemberReply::Entries(Vec::new());
                }
                let wal = self.replica.shared.log.wal().clone();
                return segments::serve(wal, Index(from)..=last).await;
            }
            MemberOp::ReadIndex => return self.replica.read_index_reply().await,
            MemberOp::Compare => {
                self.check_requested.notify_one();
                return MemberReply::Done;
            }
            _ => {
                let history =
                    request.sender.as_ref().and_then(|sender| sender.log.committed_history());
                let reply = promotion.handle_request(request).await;
                return survey.discount_other_history(history, reply);
            }
        };
        let deadline = self.replica.shared.clock.now() + operation.timeout() / 2;
        match self.local_report(from_wire(at), CheckDepth::of_flag(count), deadline).await {
            Ok((report, history)) => {
                let DigestReport { digest, adds_up } = report;
                MemberReply::Digest { digest, history, adds_up }
            }
            Err(detail) => MemberReply::Failed { detail },
        }
    }

    /// Returns this node's digest and history hash at `at`.
    async fn local_report(
        &self,
        at: Position,
        depth: CheckDepth,
        deadline: Instant,
    ) -> Result<(DigestReport, Hash), String> {
        let digest = self.replica.digest_at(at, deadline).await;
        let (head, digest) = digest.map_err(|error| error.to_string())?;
        let adds_up = match depth {
            CheckDepth::Digest => None,
            CheckDepth::Records => Some(self.scan_records().await?),
        };
        Ok((DigestReport { digest, adds_up }, head.hash))
    }

    /// Checks all records against the stored digest. A mismatch quarantines this node regardless of
    /// the other digests, unless there is no other member to rebuild from.
    async fn scan_records(&self) -> Result<bool, String> {
        let engine = Arc::clone(&self.replica.view().engine);
        let scanned = Arc::clone(&engine);
        // The scan ends when this future is dropped, so that it cannot delay a shutdown.
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let adds_up =
            background::scan("verify_digest", move || matches_digest_until(&*scanned, &cancel))
                .await
                .map_err(|error| chain(&error))?;
        if !adds_up && self.members.others() != 0 {
            self.quarantine_engine(engine).await;
        }
        Ok(adds_up)
    }

    /// Investigates every suspected divergence.
    pub(crate) async fn run(self) {
        let mut last = LastActions::default();
        loop {
            let mut status = self.replica.shared.status.clone();
            if self.replica.view().quarantine.is_none() {
                self.snapshots.discard().await;
            }
            tokio::select! {
                () = self.check_requested.notified() => (),
                quarantine = status.wait_for(|status| needs_check(status.quarantine)) => if quarantine.is_err() { return },
            }
            self.investigate(&mut last).await;
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }

    async fn investigate(&self, last: &mut LastActions) {
        let now = self.replica.shared.clock.now();
        let view = self.replica.view();
        if view.quarantine == Some(Quarantine::Rebuilding) {
            return;
        }
        let mut reports = self.collect_digests(CheckDepth::Digest).await;
        let mut finding = self.evaluate(&reports);
        // If the digests alone do not decide, a scan shows whose records contradict their digest.
        let is_due = last.scanned.is_none_or(|at| now >= at + SCAN_INTERVAL);
        if finding == Finding::Open && view.quarantine.is_some() && is_due {
            last.scanned = Some(now);
            reports = self.collect_digests(CheckDepth::Records).await;
            finding = self.evaluate(&reports);
        }
        match finding {
            Finding::Open => tracing::warn!(
                "cannot determine which node has diverged: too few members responded or agree"
            ),
            Finding::Right => {
                let target = Arc::clone(&view.engine);
                self.notify_driver(Input::Verdict { target, quarantine: None }).await;
                // Each of these members verifies the finding itself.
                for member in reports.members_where(|report| report.digest != reports.own.digest) {
                    let _ = self.members.call(member, MemberOp::Compare, STEP_TIMEOUT).await;
                }
            }
            Finding::Wrong { truth } => {
                self.quarantine_engine(Arc::clone(&view.engine)).await;
                let sources = reports
                    .members_where(|report| report.is_credible() && Some(report.digest) == truth);
                self.repair(&sources, last).await;
            }
        }
    }

    /// Collects every member's digest for this node's latest state.
    async fn collect_digests(&self, depth: CheckDepth) -> DigestReports {
        let count = depth == CheckDepth::Records;
        let deadline = self.replica.shared.clock.now() + STEP_TIMEOUT;
        let (head, digest) = self.replica.newest_digest(deadline).await;
        let at = to_wire(head.position);
        let mut replies = self.members.broadcast(MemberOp::Digest { at, count });
        let is_corrupt = matches!(self.replica.view().quarantine, Some(Quarantine::Corrupt(_)));
        let adds_up = if is_corrupt {
            // A corrupt state stays corrupt, so skip the scan.
            Some(false)
        } else if count {
            self.scan_records().await.ok()
        } else {
            None
        };
        let mut others = Vec::new();
        while let Some((member, reply)) = replies.recv().await {
            if let MemberReply::Digest { digest, adds_up, .. } = reply {
                others.push((member, DigestReport { digest, adds_up }));
            }
        }
        DigestReports { own: DigestReport { digest, adds_up }, others }
    }

    fn evaluate(&self, reports: &DigestReports) -> Finding {
        let is_member = self.members.roster().is_voter();
        let others: Vec<_> = reports.others.iter().map(|(_, report)| *report).collect();
        assess(reports.own, is_member, &others, self.members.others() + usize::from(is_member))
    }

    /// Quarantines `target` until it is replaced.
    async fn quarantine_engine(&self, target: Arc<dyn Engine>) {
        if !matches!(self.replica.view().quarantine, Some(Quarantine::Corrupt(_))) {
            let quarantine = Some(Quarantine::Corrupt(target.applied().head.index()));
            self.notify_driver(Input::Verdict { target, quarantine }).await;
        }
    }

    async fn notify_driver(&self, input: Input) {
        // A stopped driver serves no reads anyway.
        let _ = self.replica.shared.inbox.send(input).await;
    }

    /// Replaces the local state with a snapshot from one of `sources`.
    async fn repair(&self, sources: &[MemberId], last: &mut LastActions) {
        self.switch_over(sources).await;
        let now = self.replica.shared.clock.now();
        if last.rebuilt.is_some_and(|at| now < at + REBUILD_INTERVAL) {
            return;
        }
        for source in sources {
            let name = self.members.name(*source);
            match self.rebuild(*source).await {
                Ok(()) => {
                    last.rebuilt = Some(now);
                    tracing::info!(
                        from = name,
                        "replaced the local state with a snapshot from another member"
                    );
                    return;
                }
                Err(error) => {
                    let error = chain(&error);
                    tracing::warn!(
                        from = name,
                        error,
                        "cannot fetch a snapshot to rebuild the local state"
                    );
                }
            }
        }
    }

    /// Switches over if this node is an elected primary. A static primary pauses writes instead.
    async fn switch_over(&self, successors: &[MemberId]) {
        let promotion = &self.replica.shared.promotion;
        if !promotion.elects() || self.replica.view().role != Role::Primary {
            return;
        }
        let deadline = self.replica.shared.clock.now() + STEP_TIMEOUT;
        for member in successors {
            let name = self.members.name(*member);
            match promotion.switch_over(Some(&name), deadline).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(to = name, %error, "switchover before the rebuild failed")
                }
            }
        }
    }

    async fn rebuild(&self, source: MemberId) -> Result<(), PeerError> {
        let shared = &self.replica.shared;
        let (min_head, _) = shared.digests.last().ok_or(PeerError::Stopped)?;
        // The entries after the snapshot are replayed from the local log.
        let log_pin = shared.pins.pin(min_head.index());
        let group = self.members.group.clone();
        let node = shared.node.clone();
        let source = self.members.entry(source).ok_or(PeerError::Closed)?;
        let request = FetchRequest { group, node, source: source.name, min_head };
        let installed = fetch(&source.peer_url, request, &self.snapshots, &self.connector).await?;
        if let Err(error) = self.check_history(&installed).await {
            self.generations.discard(installed);
            return Err(error);
        }
        let rebuilt = Input::Rebuilt { installed: Box::new(installed), log_pin };
        shared.inbox.send(rebuilt).await.map_err(|_| PeerError::Stopped)
    }

    /// Waits until the snapshot's last entry is committed here, and compares the history hashes.
    async fn check_history(&self, installed: &InstalledSnapshot) -> Result<(), PeerError> {
        let shared = &self.replica.shared;
        let at = installed.applied.head;
        let mut views = shared.view.clone();
        let committed = views.wait_for(|view| at.index() <= view.commit);
        let is_committed = matches!(timeout(STEP_TIMEOUT, committed).await, Ok(Ok(_)));
        if !is_committed {
            return Err(PeerError::ForeignHistory);
        }
        let applied = self.replica.view().engine.applied().head;
        match hash_at(&shared.log, &shared.view, at.index(), applied).await? {
            Some(hash) if hash == at.hash => Ok(()),
            _ => Err(PeerError::ForeignHistory),
        }
    }

    async fn verify_member(
        &self,
        member: MemberId,
        operation: MemberOp,
        left: Duration,
    ) -> VerifiedNode {
        let result = match self.members.call(member, operation, left).await {
            Ok(MemberReply::Digest { digest, history, adds_up }) => {
                Ok((DigestReport { digest, adds_up }, history))
            }
            Ok(MemberReply::Failed { detail }) => Err(detail),
            Ok(_) => Err("the node sent an unexpected reply".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        to_verified_node(&self.members.name(member), result)
    }

    /// Compares the members' digests at the commit index. With `count`, each also scans its
    /// records.
    pub(crate) async fn verify(&self, count: bool, deadline: Option<Instant>) -> Verification {
        let view = self.replica.view();
        let at = position_at(view.commit, &view.epochs);
        let operation = MemberOp::Digest { at: to_wire(at), count };
        let until = match deadline {
            Some(_) => self.replica.deadline_or_default(deadline),
            None => self.replica.shared.clock.now() + operation.timeout(),
        };
        let own = async {
            let result = self.local_report(at, CheckDepth::of_flag(count), until).await;
            to_verified_node(&self.replica.shared.node, result)
        };
        let left = until.saturating_duration_since(self.replica.shared.clock.now());
        let others = self.members.all().map(|member| self.verify_member(member, operation, left));
        let (own, mut nodes) = tokio::join!(own, join_all(others));
        nodes.push(own);
        nodes.sort_erased_by(|one, other| one.node.cmp(&other.node));
        let first = nodes[0].clone();
        let is_equal = |node: &VerifiedNode| {
            let same = node.digest == first.digest && node.history == first.history;
            same && node.digest.is_some() && node.adds_up != Some(false)
        };
        Verification { at: to_wire(at), equal: nodes.iter().all(is_equal), nodes }
    }
}

const fn needs_check(quarantine: Option<Quarantine>) -> bool {
    matches!(quarantine, Some(Quarantine::Suspected(_) | Quarantine::Corrupt(_)))
}

fn to_verified_node(node: &str, result: Result<(DigestReport, Hash), String>) -> VerifiedNode {
    let node = node.to_owned();
    match result {
        Ok((DigestReport { digest, adds_up }, history)) => VerifiedNode {
            node,
            digest: Some(digest.to_string()),
            history: Some(history.to_string()),
            adds_up,
            problem: None,
        },
        Err(problem) => VerifiedNode { node, problem: Some(problem), ..VerifiedNode::default() },
    }
}
