//! The driver task: the event loop of all Raft groups. It feeds them proposals, disk completions,
//! peer messages and time, and executes the resulting effects.
//!
//! Batching needs no tuning: all inputs that are queued in one iteration become one WAL submission
//! and one frame per peer (group commit, see [`propose`]).
//!
//! The driver waits only for its next input, never for the disk, the network or a state machine. A
//! node with a stalled disk therefore still sends heartbeats and can transfer leadership.

mod address_book;
mod backlog;
mod catch_up;
mod control;
mod deferred_compaction;
mod disk;
mod effects;
mod forward;
mod install;
mod lag;
mod leader;
mod leaderless;
mod metrics;
mod positions;
mod propose;
mod read;
mod report;
mod slow_link;
mod snapshot;
mod spans;
mod step_down;
mod timed_batches;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use consensus::{GroupId, Index, Message, Multi, NodeId, Output};
use storage::Wal;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::apply::{ApplyInput, Waiter};
use crate::config::Adopt;
use crate::config::versions::Versions;
use crate::error::ProposeError;
use crate::identity::NodeDescriptor;
use crate::inbox::{AnnouncedCommit, Input, Leadership, PendingRead, Proposal, Start};
use crate::membership::MemberInfo;
use crate::metrics::Metrics;
use crate::snapshots::backfill::Backfiller;
use crate::snapshots::log_pins::LogPins;
use crate::transport::{Incoming, PeerFrame, Transport};
use address_book::AddressBook;
use backlog::Backlog;
use catch_up::Backfills;
use deferred_compaction::DeferredCompactions;
use disk::Disk;
use effects::StoppedGroups;
use forward::Forwards;
use lag::LagTracker;
use leaderless::LeaderlessGroups;
use metrics::DriverMetrics;
pub(crate) use metrics::Lags;
use positions::PeerEpochs;
use propose::PendingProposals;
use read::Reads;
use slow_link::SlowLinkPolicy;
use snapshot::ReceivedSnapshot;
use spans::EntrySpans;
use step_down::StepDownPolicy;

/// Maximum number of inputs taken from a channel per iteration.
const BATCH_MAX: usize = 1024;
/// Delay before retrying writes for which the WAL had no capacity.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct Driver {
    multi: Multi,
    /// Declared before `leadership`, so that it is dropped first. That lets a watcher distinguish
    /// the driver's exit from the failure of its group.
    inbox: mpsc::Receiver<Input>,
    incoming: mpsc::Receiver<Incoming>,
    transport: Transport,
    apply: mpsc::Sender<ApplyInput>,
    /// Inputs that did not fit into the apply task's inbox. While there are any, no proposals or
    /// reads are admitted.
    apply_backlog: Backlog,
    disk: Disk,
    deferred_compactions: DeferredCompactions,
    pins: LogPins,
    versions: Arc<Versions>,
    reads: Reads,
    forwards: Forwards,
    fetched: BTreeMap<GroupId, ReceivedSnapshot>,
    /// Groups that are running or starting.
    reserved: BTreeSet<GroupId>,
    leadership: BTreeMap<GroupId, watch::Sender<Leadership>>,
    stopped: StoppedGroups,
    /// The applied index of each group.
    applied: BTreeMap<GroupId, watch::Receiver<Index>>,
    announced_commits: BTreeMap<GroupId, AnnouncedCommit>,
    /// Proposers of appended entries, passed to the apply task with the next commit.
    waiters: BTreeMap<GroupId, Vec<Waiter>>,
    pending: PendingProposals,
    driver_metrics: DriverMetrics,
    spans: EntrySpans,
    addresses: AddressBook,
    epochs: PeerEpochs,
    started: Instant,
    output: Output,
    /// The frames to send at the end of this iteration.
    frames: BTreeMap<NodeId, PeerFrame>,
    /// Returns results from spawned tasks. Weak, so that the driver exits when all handles are
    /// dropped.
    inputs: mpsc::WeakSender<Input>,
    tasks: TaskTracker,
    stop: CancellationToken,
    fetching: BTreeMap<GroupId, JoinHandle<()>>,
    backfiller: Backfiller,
    backfills: Backfills,
    /// The identity that this node publishes.
    descriptor: NodeDescriptor,
    adopt: Adopt,
    max_command_bytes: usize,
    step_down: StepDownPolicy,
    slow_link: SlowLinkPolicy,
    leaderless: LeaderlessGroups,
    lag: LagTracker,
    /// See [`Groups::isolate_until`](crate::Groups::isolate_until).
    is_isolated: bool,
}

pub(crate) struct DriverParts {
    pub(crate) multi: Multi,
    pub(crate) wal: Wal,
    pub(crate) pins: LogPins,
    pub(crate) versions: Arc<Versions>,
    pub(crate) inbox: mpsc::Receiver<Input>,
    pub(crate) inputs: mpsc::WeakSender<Input>,
    pub(crate) incoming: mpsc::Receiver<Incoming>,
    pub(crate) transport: Transport,
    pub(crate) apply: mpsc::Sender<ApplyInput>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) adopt: Adopt,
    pub(crate) max_command_bytes: usize,
    pub(crate) max_batch_bytes: usize,
    pub(crate) snapshot_interval: Duration,
    pub(crate) metrics: Metrics,
    pub(crate) lags: watch::Sender<Lags>,
    /// A leader steps down if its disk trails the majority by this long, and appended proposals
    /// fail after this long without a leader.
    pub(crate) disk_stall_timeout: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) started: Instant,
}

impl Driver {
    pub(crate) fn new(parts: DriverParts) -> Self {
        let descriptor = NodeDescriptor::new(parts.multi.node(), MemberInfo::default());
        let backfiller =
            Backfiller::new(parts.wal.clone(), parts.transport.clone(), parts.max_batch_bytes);
        let lag = LagTracker::new(parts.transport.copies().clone());
        Self {
            multi: parts.multi,
            inbox: parts.inbox,
            incoming: parts.incoming,
            transport: parts.transport,
            apply: parts.apply,
            apply_backlog: Backlog::default(),
            disk: Disk::new(
                parts.wal,
                parts.max_batch_bytes,
                parts.metrics.persist_seconds.clone(),
            ),
            deferred_compactions: DeferredCompactions::new(parts.snapshot_interval),
            pins: parts.pins,
            versions: parts.versions,
            reads: Reads::default(),
            forwards: Forwards::new(),
            fetched: BTreeMap::new(),
            reserved: BTreeSet::new(),
            leadership: BTreeMap::new(),
            stopped: StoppedGroups::default(),
            applied: BTreeMap::new(),
            announced_commits: BTreeMap::new(),
            waiters: BTreeMap::new(),
            pending: PendingProposals::default(),
            driver_metrics: DriverMetrics::new(parts.metrics, parts.lags),
            spans: EntrySpans::default(),
            addresses: AddressBook::default(),
            epochs: PeerEpochs::new(),
            started: parts.started,
            output: Output::default(),
            frames: BTreeMap::new(),
            inputs: parts.inputs,
            tasks: parts.tasks,
            stop: parts.stop,
            fetching: BTreeMap::new(),
            backfiller,
            backfills: Backfills::default(),
            descriptor,
            adopt: parts.adopt,
            max_command_bytes: parts.max_command_bytes,
            step_down: StepDownPolicy::new(parts.disk_stall_timeout),
            slow_link: SlowLinkPolicy::new(parts.election_timeout),
            leaderless: LeaderlessGroups::new(parts.disk_stall_timeout),
            lag,
            is_isolated: false,
        }
    }

    /// Runs until `stop`, or until the WAL fails. Pending proposals then fail with `Indeterminate`.
    pub(crate) async fn run(mut self) {
        let stop = self.stop.clone();
        let mut durable = self.disk.wal().durable();
        let apply = self.apply.clone();
        let mut inputs = Vec::with_capacity(BATCH_MAX);
        let mut frames = Vec::with_capacity(BATCH_MAX);
        // These futures outlive an iteration, so that they are registered once. Registering a timer can
        // also wake another thread.
        let mut stopped = pin!(stop.cancelled());
        let mut apply_closed = pin!(apply.closed());
        let mut timer = pin!(tokio::time::sleep_until(self.wake_at()));
        loop {
            let wake = self.wake_at();
            let is_apply_full = !self.apply_backlog.is_empty();
            timer.as_mut().reset(wake);
            let mut synced = None;
            tokio::select! {
                () = &mut stopped => return,
                () = &mut apply_closed => return,
                changed = durable.changed() => {
                    let now = durable.borrow_and_update().clone();
                    if changed.is_err() || now.failed.is_some() {
                        return;
                    }
                    synced = Some(now.token);
                }
                taken = self.inbox.recv_many(&mut inputs, BATCH_MAX) => {
                    if taken == 0 {
                        return;
                    }
                }
                Some(first) = self.incoming.recv() => frames.push(first),
                permit = apply.reserve(), if is_apply_full => {
                    let Ok(permit) = permit else { return };
                    permit.send(self.apply_backlog.pop().expect("the apply backlog is not empty"));
                }
                () = self.transport.link_advanced(), if self.multi.awaits_send_budget() => {}
                () = &mut timer => {}
            }
            let woken = Instant::now();
            self.driver_metrics.note_woken(wake, woken);
            self.slow_link.note_woken(wake, woken);
            if !inputs.is_empty() && !self.is_lone_proposal(&inputs) {
                // Let other ready tasks enqueue their proposals, so that they share this batch.
                // Otherwise a publish takes 12% more CPU time.
                tokio::task::yield_now().await;
                while inputs.len() < BATCH_MAX
                    && let Ok(input) = self.inbox.try_recv()
                {
                    inputs.push(input);
                }
            }
            // Queued frames share this flush too.
            while frames.len() < BATCH_MAX
                && let Ok(frame) = self.incoming.try_recv()
            {
                frames.push(frame);
            }
            self.poll_links();
            self.multi.tick(self.now_ms());
            if let Some(token) = synced {
                self.handle_durable(token);
            }
            for frame in frames.drain(..) {
                self.handle_incoming(frame);
            }
            self.handle_inputs(inputs.drain(..));
            self.dispatch_pending();
            self.run_periodic_checks();
            self.flush();
        }
    }

    fn run_periodic_checks(&mut self) {
        self.step_down_if_needed();
        let now = Instant::now();
        self.step_down_if_link_is_slow(now);
        self.compact_deferred(now);
        self.fail_leaderless_proposals(now);
        self.update_gauges(now);
        self.refresh_copies(now);
    }

    /// Returns true for a proposal of a client that has the node to itself, so that no other is about to
    /// follow. A yield would poll the sockets and wake another thread for nothing.
    fn is_lone_proposal(&self, inputs: &[Input]) -> bool {
        matches!(inputs, [Input::Propose(_)])
            && self.pending.follows_single()
            && !self.disk.is_writing()
    }

    /// Passes the state of the links to the groups' flow control and to the failure detector.
    fn poll_links(&mut self) {
        let started = self.started;
        let to_ms =
            |time: Option<Instant>| time.map_or(0, |time| (time - started).as_millis() as u64);
        self.transport.for_each_link(|node, budget, activity| {
            self.multi.set_send_budget(node, budget);
            if !self.is_isolated {
                self.multi.note_traffic(
                    node,
                    to_ms(activity.received_at),
                    to_ms(activity.delivered_at),
                );
            }
        });
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).expect("the uptime fits in 64 bits")
    }

    fn wake_at(&self) -> Instant {
        let timer = self.multi.deadline_ms().map(|ms| self.started + Duration::from_millis(ms));
        let latest = Instant::now() + Duration::from_secs(1);
        let retry = self.disk.has_rejected_writes().then(|| Instant::now() + RETRY_DELAY);
        [timer, retry, self.pending.wake].into_iter().flatten().min().unwrap_or(latest).min(latest)
    }

    /// Reports to the groups that all writes up to `token` are durable.
    fn handle_durable(&mut self, token: storage::IoToken) {
        for (group, ticket) in self.disk.finished(token) {
            if let Some(raft) = self.multi.touch(group) {
                raft.handle_persisted(ticket);
            }
            self.trace_durable(group);
        }
    }

    fn handle_incoming(&mut self, incoming: Incoming) {
        match incoming {
            Incoming::Frame { from, mut frame } => {
                self.filter_if_isolated(&mut frame);
                // Replies come first: a proposer must be registered before its entry commits.
                for reply in frame.replies {
                    self.handle_forward_reply(reply);
                }
                if let Some(heartbeat) = frame.heartbeat {
                    self.note_epoch(from, heartbeat.epoch);
                    self.multi.receive_heartbeat(from, heartbeat);
                }
                for mark in &frame.marks {
                    self.spans.start_persist(mark);
                }
                for (group, message) in frame.messages {
                    self.driver_metrics.note_received(from, group, &message);
                    self.spans.note_received(from, group, &message);
                    let leader = self.leader_position(group, &message);
                    self.receive(from, group, message);
                    if let Some(leader) = leader {
                        self.update_lag(group, from, &leader);
                    }
                }
                for forward in frame.forwards {
                    self.handle_forward(from, forward);
                }
            }
            Incoming::Advertised { node, url } => self.addresses.note_advertised(node, url),
            Incoming::Refused { node } => self.multi.handle_refused(node),
            // Replies from that node may have been lost.
            Incoming::InboundClosed { node } => self.fail_forwards_to(node),
            Incoming::Connected { node } => self.multi.handle_connected(node),
            Incoming::Disconnected { node, unsent } => {
                for id in unsent {
                    self.fail_forward(id, ProposeError::NotLeader { leader: None });
                }
                self.fail_forwards_to(node);
            }
        }
    }

    fn receive(&mut self, from: NodeId, group: GroupId, message: Message) {
        let is_read_index = matches!(message, Message::ReadIndex(_));
        if self.disk.has_capacity_for(&message)
            && !self.multi.receive(from, group, message)
            && is_read_index
        {
            self.notify_if_stopped(from, group);
        }
    }

    fn handle_inputs(&mut self, inputs: impl Iterator<Item = Input>) {
        let mut proposals: BTreeMap<GroupId, Vec<Proposal>> = BTreeMap::new();
        let mut reads: BTreeMap<GroupId, Vec<PendingRead>> = BTreeMap::new();
        for input in inputs {
            match input {
                Input::Propose(proposal) => {
                    proposals.entry(proposal.group).or_default().push(proposal);
                }
                Input::Read(read) => reads.entry(read.group).or_default().push(read),
                Input::AbandonProposals(groups) => self.abandon_proposals(groups),
                Input::Introduce(info, backup_digest) => self.introduce(info, backup_digest),
                Input::BootstrapDigest(digest) => {
                    self.descriptor.bootstrap_digest = Some(digest);
                    self.transport.set_identity(self.descriptor.to_json());
                }
                Input::PeerUrls(nodes) => self.set_peer_urls(nodes),
                Input::Positions { node, done } => drop(done.send(self.positions_for(node))),
                Input::Isolate(is_isolated) => self.is_isolated = is_isolated,
                Input::Report(done) => drop(done.send(self.node_report())),
                Input::ResignAll => {
                    self.propose_all(std::mem::take(&mut proposals));
                    self.dispatch_now();
                    self.resign_all();
                }
                Input::Reserve { group, done } => {
                    let is_free = self.reserved.insert(group);
                    if done.send(is_free).is_err() && is_free {
                        self.reserved.remove(&group);
                    }
                }
                Input::Start(start) => self.start(*start),
                Input::Abandon { group } => {
                    self.stop_group(group);
                    self.reserved.remove(&group);
                }
                Input::Failed { group } => {
                    tracing::error!(%group, "Raft group stopped: its log or snapshot cannot be \
                        applied");
                    self.stop_group(group);
                }
                Input::Remove { group, keep_hard_state, done } => {
                    // Earlier proposals must precede the removal.
                    self.propose_all(std::mem::take(&mut proposals));
                    self.dispatch_now();
                    self.handle_remove(group, keep_hard_state, done);
                }
                Input::Control(group, control) => {
                    self.propose_all(std::mem::take(&mut proposals));
                    self.dispatch_now();
                    self.handle_control(group, control);
                }
                Input::Snapshotted(snapshotted) => self.handle_snapshotted(snapshotted),
                Input::Compactable(compaction) => self.handle_compactable(compaction),
                Input::Loaded { group, from, entries } => {
                    if let Some(raft) = self.multi.touch(group) {
                        raft.handle_loaded(from, entries);
                    }
                }
                Input::Fetched { group, snapshot, body } => {
                    self.handle_fetched(group, snapshot, body);
                }
                Input::SaveFailed { group } => self.set_install_blocked(group, true),
                Input::Installed { group, install } => self.handle_installed(group, install),
                Input::Backfilled { group, ticket } => self.handle_backfilled(group, ticket),
            }
        }
        self.propose_all(proposals);
        for (group, reads) in reads {
            self.handle_reads(group, reads);
        }
    }

    fn introduce(&mut self, info: MemberInfo, backup_digest: Option<String>) {
        self.descriptor.info = info;
        self.descriptor.backup_digest = backup_digest;
        self.transport.set_identity(self.descriptor.to_json());
        self.transport.set_own_url(self.descriptor.info.peer_url.clone());
    }

    fn start(&mut self, start: Start) {
        let Start { group, raft, leadership, catch_up, applied, announced_commit, resume, done } =
            start;
        self.stopped.remove(group);
        self.leadership.insert(group, leadership);
        self.applied.insert(group, applied);
        self.announced_commits.insert(group, announced_commit);
        self.lag.add(group, catch_up);
        let membership = raft.membership().clone();
        if positions::is_sole_voter(&raft, self.multi.node()) {
            self.transport.watermarks().set_sole_voter(true);
        }
        self.multi.add(group, raft);
        self.note_members(group, &membership);
        if membership.members().is_empty() {
            // The group's leader may already have connected as a non-member.
            self.addresses.touch();
            self.lag.expect_data(group);
        }
        if let Some(resume) = resume {
            self.resume(group, resume);
        }
        // The group runs even if the caller was cancelled.
        let _ = done.send(());
    }

    fn flush(&mut self) {
        let mut output = std::mem::take(&mut self.output);
        self.multi.flush(&mut output);
        self.execute_all(&mut output);
        self.output = output;
        let poisoned = self.disk.take_poisoned();
        if !poisoned.is_empty() {
            for group in poisoned {
                self.stop_group(group);
            }
            self.send_frames();
        }
    }

    /// Sends an input to the apply task without blocking.
    fn send_to_apply(&mut self, input: ApplyInput) {
        if self.apply_backlog.is_empty() {
            match self.apply.try_send(input) {
                // If the apply task has exited, the driver exits too.
                Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => {}
                Err(mpsc::error::TrySendError::Full(input)) => self.apply_backlog.push(input),
            }
            return;
        }
        self.apply_backlog.push(input);
    }
}
