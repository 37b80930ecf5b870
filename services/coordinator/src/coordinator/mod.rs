//! The [`Coordinator`] handle, through which all APIs propose commands and read snapshots.

mod archive;
mod consul;
mod node_command;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::Index;
use raft_node::{Group, Leadership, ProposeError};
use tokio::sync::{mpsc, watch};

use crate::error::{CommandError, Failure};
use crate::limits::Capacity;
use crate::metrics::Metrics;
use crate::state_machine::clock::StoreClock;
use crate::state_machine::pins::Pins;
use crate::state_machine::recent_history::HistoryReader;
use crate::state_machine::{Outcome, SharedStore, StoreMachine};
use crate::store::{
    Access, Actor, AlarmKind, AuthCommand, AuthError, Author, Command, Compacted, Denied,
    Deregistered, Enqueue, EnqueueError, EntryTime, GrantError, Identity, KeyRange, Lease, LeaseId,
    LeaseNotFound, LeaseSeen, RangeReads, Registered, Registration, Reply, Request, Revision,
    RevisionError, Revoked, Snapshot, Stamp, Store, Subject, TokenDigest, Txn, TxnError, TxnResult,
    Waiter,
};
use crate::subscriptions::{Subscriber, Subscriptions};
use crate::trace;

/// After this time, the outcome of a command is unknown.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Lag behind the leader at which a member stops accepting writes and linearizable reads.
const MAX_LAG: Duration = Duration::from_secs(1);
/// The longest wait of a write for a Raft snapshot to release memory, and its poll interval.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Revisions that one command compacts, which takes a few milliseconds.
const COMPACTION_STEP: usize = 1000;

/// Capacity of the queue of tokens to refresh.
const MAX_USED_TOKENS: usize = 1024;

/// A cheaply cloneable handle to the replicated store, which acts on behalf of one [`Actor`].
///
/// Commands are authorized automatically. Code that reads a snapshot must call
/// [`Coordinator::may_read`] first.
#[derive(Clone)]
pub struct Coordinator {
    inner: Arc<Inner>,
    subject: Subject,
}

impl std::fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Coordinator").field("term", &self.term()).finish_non_exhaustive()
    }
}

struct Inner {
    group: Group<StoreMachine>,
    shared_store: SharedStore,
    published: watch::Receiver<Snapshot>,
    subscriptions: Subscriptions,
    clock: StoreClock,
    capacity: Capacity,
    metrics: Metrics,
    used_tokens: mpsc::Sender<TokenDigest>,
    is_in_minority: watch::Sender<bool>,
}

impl Coordinator {
    pub(crate) fn new(
        group: Group<StoreMachine>,
        shared_store: SharedStore,
        published: watch::Receiver<Snapshot>,
        subscriptions: Subscriptions,
        clock: StoreClock,
        capacity: Capacity,
        metrics: Metrics,
    ) -> (Self, mpsc::Receiver<TokenDigest>) {
        let (used_tokens, used) = mpsc::channel(MAX_USED_TOKENS);
        let inner = Inner {
            group,
            shared_store,
            published,
            subscriptions,
            clock,
            capacity,
            metrics,
            used_tokens,
            is_in_minority: watch::Sender::new(false),
        };
        (Self { inner: Arc::new(inner), subject: Subject::Node }, used)
    }

    /// Returns a handle that acts on behalf of `actor`.
    #[must_use]
    pub fn acting_for(&self, actor: Actor) -> Self {
        self.with_subject(actor.into())
    }

    /// Like [`acting_for`](Self::acting_for), for any kind of client.
    pub(crate) fn with_subject(&self, subject: Subject) -> Self {
        Self { inner: Arc::clone(&self.inner), subject }
    }

    /// Returns true if requests need credentials, because of the store's users or a tokens file.
    #[must_use]
    pub fn requires_auth(&self) -> bool {
        self.is_auth_enabled()
            || matches!(
                self.subject,
                Subject::Granted(_) | Subject::Observer(_) | Subject::Rejected(_)
            )
    }

    /// Fails unless the caller may read every key in the range.
    pub fn may_read(&self, store: &Store, range: &KeyRange) -> Result<(), Failure> {
        self.authorize(store, |identity| store.auth.check(identity, Access::Read, range))
    }

    /// Fails unless the client may read every key of a lease.
    pub(crate) fn may_read_lease_keys(&self, store: &Store, lease: &Lease) -> Result<(), Failure> {
        // A lease without keys needs no credentials.
        if lease.keys.is_empty() {
            return Ok(());
        }
        self.authorize(store, |identity| store.auth.check_lease(identity, Access::Read, lease))
    }

    /// Fails unless the caller may write every key in the range.
    pub fn may_write(&self, store: &Store, range: &KeyRange) -> Result<(), Failure> {
        self.authorize(store, |identity| store.auth.check(identity, Access::Write, range))
    }

    /// Fails unless the caller is an administrator.
    pub fn may_administer(&self, store: &Store) -> Result<(), Failure> {
        self.authorize(store, |identity| store.auth.check_root(identity))
    }

    /// Fails unless the caller may run both branches of the transaction.
    pub fn check_txn(&self, store: &Store, txn: &Txn) -> Result<(), Failure> {
        self.authorize(store, |identity| store.check_txn_as(identity, txn))
    }

    /// Returns the caller's user name, or `None` if authentication is disabled or the caller is not
    /// a user of the store.
    pub fn user<'a>(&self, store: &'a Store) -> Result<Option<&'a str>, Failure> {
        let now_ms = self.now_ms();
        let user = store.auth.user_of_subject(&self.subject, now_ms).map_err(Failure::Denied)?;
        self.record_use(store, now_ms);
        Ok(user)
    }

    /// Returns true if the client has authenticated with a password.
    pub(crate) const fn has_login_token(&self) -> bool {
        matches!(self.subject, Subject::Token(_))
    }

    /// Fails unless the client has valid credentials and may write every key of the lease.
    pub(crate) fn may_renew(&self, store: &Store, id: LeaseId) -> Result<(), Failure> {
        self.user(store)?;
        self.may_use_leases()?;
        let Some(lease) = store.leases.get(id) else { return Ok(()) };
        self.authorize(store, |identity| store.auth.check_lease(identity, Access::Write, lease))
    }

    /// Fails for an observer. Any other client may grant, renew and revoke a lease that has no keys.
    fn may_use_leases(&self) -> Result<(), Failure> {
        let Subject::Observer(granted) = &self.subject else { return Ok(()) };
        chassis::auth::set_missing_permission(format!(
            "token `{}` cannot use leases with the role `observe`; use a token with another role",
            granted.name
        ));
        Err(Failure::Denied(Denied::Forbidden))
    }

    fn authorize(
        &self,
        store: &Store,
        check: impl FnOnce(Identity<'_>) -> Result<(), Denied>,
    ) -> Result<(), Failure> {
        let now_ms = self.now_ms();
        let identity = store.auth.identify_subject(&self.subject, now_ms);
        identity.and_then(check).map_err(Failure::Denied)?;
        self.record_use(store, now_ms);
        Ok(())
    }

    /// Extends the lifetime of the client's login token, unless that is fixed.
    fn record_use(&self, store: &Store, now_ms: u64) {
        if let Subject::Token(token) = self.subject
            && token.deadline_ms.is_none()
            && store.auth.needs_refresh(token.digest, now_ms)
        {
            // If the queue is full, a later use refreshes the token.
            let _full = self.inner.used_tokens.try_send(token.digest);
        }
    }

    /// Changes users, roles, permissions or tokens.
    pub async fn auth(&self, command: AuthCommand) -> Result<(), CommandError<AuthError>> {
        match self.propose(Command::Auth(command)).await? {
            Reply::Auth(result) => result.map_err(CommandError::Refused),
            reply => unexpected(&reply),
        }
    }

    /// Returns a linearizable snapshot (ReadIndex): it includes every write that any member has
    /// acknowledged.
    pub async fn snapshot(&self) -> Result<Snapshot, Failure> {
        self.barrier().await?;
        Ok(self.recent().await)
    }

    /// Waits until this node has applied every write that any member has acknowledged.
    pub(crate) async fn barrier(&self) -> Result<(), Failure> {
        if self.is_lagging() || self.is_in_minority() {
            return Err(Failure::NoLeader);
        }
        Ok(self.inner.group.barrier().await?)
    }

    /// Returns true if this member is so far behind the leader that it rejects writes and
    /// linearizable reads. Clients then use another member instead of waiting for the catch-up.
    pub(crate) fn is_lagging(&self) -> bool {
        self.inner.group.lag().is_some_and(|lag| lag >= MAX_LAG)
    }

    /// Returns true if this member is stalled while the others [may have a quorum](crate::cluster::minority).
    /// It then reports no leader, and rejects writes and linearizable reads without waiting for one.
    pub(crate) fn is_in_minority(&self) -> bool {
        *self.inner.is_in_minority.borrow()
    }

    pub(crate) fn set_minority(&self, is_in_minority: bool) {
        if self.is_in_minority() != is_in_minority {
            self.inner.is_in_minority.send_replace(is_in_minority);
        }
    }

    /// Resolves when this member is in the minority.
    pub(crate) async fn entered_minority(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ =
            self.inner.is_in_minority.subscribe().wait_for(|is_in_minority| *is_in_minority).await;
    }

    /// Returns this node's state without contacting the leader (a serializable read). It includes
    /// every write that this node has acknowledged, and never goes back in time.
    pub async fn recent(&self) -> Snapshot {
        self.inner.shared_store.current(&self.inner.group).await
    }

    /// Like [`recent`](Self::recent), but blocks the thread while a command is being applied.
    #[must_use]
    pub fn recent_blocking(&self) -> Snapshot {
        self.inner.shared_store.load()
    }

    /// Like [`recent_blocking`](Self::recent_blocking), and also returns the last applied index.
    pub(crate) fn recent_with_index(&self) -> (Snapshot, Index) {
        self.inner.shared_store.load_with_index(&self.inner.group)
    }

    /// Returns the cluster ID, or 0 until the first leader has assigned it.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.inner.shared_store.cluster_id()
    }

    #[must_use]
    pub fn is_auth_enabled(&self) -> bool {
        self.inner.shared_store.is_auth_enabled()
    }

    /// Subscribes to new snapshots of the store. Several changes may be coalesced into one.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Snapshot> {
        let receiver = self.inner.published.clone();
        self.inner.subscriptions.demand_publication();
        receiver
    }

    /// Subscribes to the changes of selected keys.
    pub(crate) fn subscriber(&self) -> Subscriber {
        self.inner.subscriptions.subscribe()
    }

    /// Registers a watcher for the history that a compaction discards before it has been read.
    pub(crate) fn history_reader(&self) -> HistoryReader {
        self.inner.shared_store.recent_history().reader()
    }

    /// Returns the registry of long-lived clones of the store.
    pub(crate) fn pins(&self) -> &Arc<Pins> {
        self.inner.shared_store.pins()
    }

    /// Returns true if this node's disk has space for a snapshot of the store.
    pub(crate) fn has_disk_space(&self) -> bool {
        self.inner.capacity.fits_snapshot(self.inner.shared_store.used_bytes())
    }

    /// Returns the time on the store's clock.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.inner.clock.follow(self.inner.shared_store.now_ms());
        self.inner.clock.now_ms()
    }

    /// Starts the store's clock when this node becomes the leader.
    pub(crate) fn start_clock(&self) {
        self.inner.clock.start();
    }

    /// Returns the Raft term, which increases with every election.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.inner.group.term().0
    }

    /// Returns true if this node is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.inner.group.leadership().borrow().is_here
    }

    /// Subscribes to leadership changes.
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.group.leadership()
    }

    /// Returns the member ID of the leader, or 0 if none is known.
    #[must_use]
    pub fn leader(&self) -> u64 {
        if self.is_in_minority() {
            return 0;
        }
        self.inner.group.leadership().borrow().leader.map_or(0, |node| node.0)
    }

    /// Returns true if this node knows a leader.
    pub(crate) fn knows_leader(&self) -> bool {
        self.inner.group.leadership().borrow().leader.is_some()
    }

    /// Returns true if this node knows a leader and is not in the minority.
    pub(crate) fn has_leader(&self) -> bool {
        self.knows_leader() && !self.is_in_minority()
    }

    /// Returns the Raft status: role, membership and log positions.
    pub async fn status(&self) -> Result<consensus::Status, Failure> {
        self.inner.group.status().await.map_err(|_stopped| Failure::Stopped)
    }

    /// Returns the index of the last applied log entry.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        self.inner.group.applied().borrow().0
    }

    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        self.inner.capacity.quota_bytes
    }

    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// Prepares one change. With an idempotency key in `request`, it is applied at most once.
    #[must_use]
    pub const fn once(&self, request: Option<Request>) -> Change<'_> {
        Change { coordinator: self, request, ttl_seconds: None }
    }

    /// Runs a transaction that has passed [`Txn::check`] or its etcd counterpart.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResult, CommandError<TxnError>> {
        self.once(None).txn(txn).await
    }

    /// Drops the history before `revision`.
    pub async fn compact(
        &self,
        revision: Revision,
    ) -> Result<Compacted, CommandError<RevisionError>> {
        self.once(None).compact(revision).await
    }

    /// Compacts all but the last step of the history before `revision`. Other commands can run
    /// between the steps.
    pub(crate) async fn compact_in_steps(
        &self,
        revision: Revision,
        after_step: impl Fn(),
    ) -> Result<(), Failure> {
        let steps = self.recent().await.mvcc.compaction_steps(revision, COMPACTION_STEP);
        for revision in steps {
            // A concurrent compaction may have passed this step, so a rejection is ignored.
            self.command(Command::Compact { revision }).await?;
            after_step();
        }
        Ok(())
    }

    /// Returns the error for a compaction below the lowest revision that an API accepts.
    pub(crate) async fn reject_compaction(&self) -> CommandError<RevisionError> {
        let checked = self.snapshot().await.and_then(|store| {
            let command = Command::Compact { revision: Revision(0) };
            self.authorize(&store, |identity| store.check_command_as(identity, &command))?;
            Ok(RevisionError::Compacted { oldest: store.mvcc.compacted() })
        });
        checked.map_or_else(CommandError::Failed, CommandError::Refused)
    }

    /// Grants a lease. With [`LeaseId::NONE`], the store chooses the ID.
    pub async fn grant(
        &self,
        id: LeaseId,
        ttl_seconds: u64,
    ) -> Result<Lease, CommandError<GrantError>> {
        self.once(None).grant(id, ttl_seconds).await
    }

    /// Revokes a lease and deletes its keys.
    pub async fn revoke(&self, id: LeaseId) -> Result<Revoked, CommandError<LeaseNotFound>> {
        self.once(None).revoke(id).await
    }

    /// Renews a lease. Returns once the renewal is durable, so the new TTL survives a crash.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<Lease, CommandError<LeaseNotFound>> {
        if self.requires_auth() && !matches!(self.subject, Subject::Node) {
            // The handlers have made a linearizable read for the request.
            self.may_renew(&*self.recent().await, id)?;
        }
        let reply = self.propose(Command::KeepAlive { id }).await?;
        self.inner.metrics.leases_renewed.inc();
        match reply {
            Reply::KeepAlive(result) => result.map_err(CommandError::Refused),
            reply => unexpected(&reply),
        }
    }

    /// Removes a waiter. A retry with the idempotency key `request` then creates a new one.
    pub(crate) async fn leave(
        &self,
        waiter: &Waiter,
        request: Option<Bytes>,
    ) -> Result<(), Failure> {
        let key = waiter.key.clone();
        self.command(Command::Leave { key, token: waiter.token, request }).await
    }

    /// Revokes the expired leases that have not been renewed since they were observed.
    pub(crate) async fn expire(&self, leases: Vec<LeaseSeen>) -> Result<Vec<LeaseId>, Failure> {
        match self.propose(Command::Expire { leases }).await? {
            Reply::Expire(expired) => Ok(expired),
            reply => unexpected(&reply),
        }
    }

    /// Activates or deactivates an alarm. Returns false if it already had that state.
    pub(crate) async fn set_alarm(
        &self,
        member: u64,
        kind: AlarmKind,
        on: bool,
    ) -> Result<bool, Failure> {
        match self.propose(Command::Alarm { member, kind, on }).await? {
            Reply::Alarm(changed) => Ok(changed),
            reply => unexpected(&reply),
        }
    }

    /// Proposes a command and discards its reply.
    pub(crate) async fn command(&self, command: Command) -> Result<(), Failure> {
        self.propose(command).await.map(|_reply| ())
    }

    async fn propose(&self, command: Command) -> Result<Reply, Failure> {
        self.execute(command, None).await.map(|outcome| outcome.reply)
    }

    /// Waits until a Raft snapshot and the allocator have released enough compacted values.
    async fn wait_for_memory(&self) -> Result<(), Failure> {
        let released = async {
            while self.inner.shared_store.is_over_memory_limit() {
                tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(MEMORY_TIMEOUT, released).await.map_err(|_elapsed| Failure::Overloaded)
    }

    /// `ttl_seconds` applies to the keys that a transaction puts.
    async fn execute(
        &self,
        command: Command,
        ttl_seconds: Option<u64>,
    ) -> Result<Outcome, Failure> {
        if self.inner.shared_store.is_over_memory_limit()
            && command.is_txn()
            && !command.is_freeing()
        {
            // Boxed, because few commands get here and the future of each would grow.
            Box::pin(self.wait_for_memory()).await?;
        }
        let mut author = match &self.subject {
            Subject::Token(token) => Author::Token(token.digest_at(self.now_ms())),
            Subject::Node => Author::Node,
            Subject::Granted(_) | Subject::Observer(_) | Subject::Rejected(_) => {
                let store = self.recent().await;
                self.authorize(&store, |identity| store.check_command_as(identity, &command))?;
                if !command.is_txn() {
                    self.may_use_leases()?;
                }
                Author::Node
            }
            Subject::Certificate(name) if self.is_auth_enabled() => Author::Certificate(name),
            // Without authentication the name is irrelevant, and older members cannot apply it.
            Subject::Certificate(_) | Subject::Anonymous => Author::Anonymous,
        };
        loop {
            let outcome = self.submit(&command, author, ttl_seconds).await;
            match (&outcome, &self.subject, author) {
                // Authentication was enabled before the command was applied, so it changed nothing.
                (
                    Err(Failure::Denied(Denied::NoToken)),
                    Subject::Certificate(name),
                    Author::Anonymous,
                ) => author = Author::Certificate(name),
                // The log has denied the command. Checking it again names the missing permission.
                (Err(Failure::Denied(Denied::Forbidden)), ..) => {
                    let store = self.recent().await;
                    let check = |identity: Identity<'_>| store.check_command_as(identity, &command);
                    let _explained = self.authorize(&store, check);
                    return Err(Failure::Denied(Denied::Forbidden));
                }
                _ => return outcome,
            }
        }
    }

    /// Proposes a command and waits until it has been applied.
    async fn submit(
        &self,
        command: &Command,
        author: Author<'_>,
        ttl_seconds: Option<u64>,
    ) -> Result<Outcome, Failure> {
        // A compaction makes the surcharge obsolete, and it would keep the NOSPACE alarm raised.
        let surcharge = if command.is_compaction() { 0 } else { self.surcharge_bytes() };
        let stamp = self.stamp(surcharge);
        let space = match command.is_freeing() {
            true => SpaceUse::Frees,
            false if command.is_txn() => SpaceUse::Grows,
            false => SpaceUse::Little,
        };
        let span = trace::command(command);
        let encoded = match ttl_seconds {
            None => command.encode_with_author(stamp, author),
            Some(seconds) => command.encode_with_ttl(stamp, author, seconds),
        };
        let outcome = span.instrument(self.replicate(encoded, space)).await;
        trace::finish(
            span,
            outcome.as_ref().map(|outcome| &outcome.reply).map_err(|failure| *failure),
        );
        let mut outcome = outcome?;
        if let Some(full) = outcome.reply.no_space_mut() {
            full.used += surcharge;
            full.quota += surcharge;
        }
        match outcome.reply {
            Reply::Denied(denied) => Err(Failure::Denied(denied)),
            _ => Ok(outcome),
        }
    }

    fn surcharge_bytes(&self) -> u64 {
        self.inner.shared_store.surcharge_bytes().min(self.quota_bytes())
    }

    fn stamp(&self, surcharge_bytes: u64) -> Stamp {
        Stamp { now_ms: self.now_ms(), quota_bytes: self.quota_bytes() - surcharge_bytes }
    }

    /// Appends an encoded command to the log and waits until it has been applied.
    async fn replicate(&self, encoded: Bytes, space: SpaceUse) -> Result<Outcome, Failure> {
        let is_maintenance = matches!(self.subject, Subject::Node);
        let encoded = EntryTime { unix_ms: self.unix_ms(), is_maintenance }.append_to(encoded);
        let group = &self.inner.group;
        let proposed = std::pin::pin!(async {
            match space {
                _ if self.is_lagging() || self.is_in_minority() => {
                    Err(ProposeError::NotLeader { leader: None })
                }
                SpaceUse::Frees => group.propose_freeing(encoded).await,
                SpaceUse::Grows if !self.has_disk_space() => Err(ProposeError::DiskFull),
                SpaceUse::Grows | SpaceUse::Little => group.propose(encoded).await,
            }
        });
        let deadline = tokio::time::Instant::now() + COMMAND_TIMEOUT;
        let outcome = match chassis::timer::timeout_at(deadline, proposed).await {
            Some(applied) => applied.map(|applied| applied.reply).map_err(Failure::from),
            None => Err(Failure::Indeterminate),
        };
        if outcome.is_err() {
            self.inner.metrics.proposals_failed.inc();
        }
        outcome
    }
}

/// The effect of a command on the disk, which decides whether a full disk rejects it.
#[derive(Clone, Copy, Debug)]
enum SpaceUse {
    Frees,
    /// It needs space in the log only.
    Little,
    /// It also needs space in the next snapshot.
    Grows,
}

/// One change with an optional idempotency key. Each method consumes it, because a second change
/// under the same key would get the reply to the first.
#[derive(Debug)]
pub struct Change<'a> {
    coordinator: &'a Coordinator,
    request: Option<Request>,
    ttl_seconds: Option<u64>,
}

impl<'a> Change<'a> {
    /// Returns the coordinator that executes the change.
    #[must_use]
    pub const fn coordinator(&self) -> &'a Coordinator {
        self.coordinator
    }

    /// Gives the keys that a transaction puts a TTL. Every member must support that.
    pub(crate) fn with_ttl(self, ttl_seconds: Option<u64>) -> Self {
        Self { ttl_seconds, ..self }
    }

    /// Runs a transaction that has passed [`Txn::check`]. A read-only one takes no log entry, and a
    /// retry reads again.
    pub async fn txn(self, txn: Txn) -> Result<TxnResult, CommandError<TxnError>> {
        let (mut result, mut reads) = self.txn_deferring(txn).await?;
        if !reads.is_complete() {
            reads.complete(&mut result);
        }
        Ok(result)
    }

    /// As [`txn`](Self::txn), but leaves large range reads for the caller to stream.
    pub(crate) async fn txn_deferring(
        self,
        txn: Txn,
    ) -> Result<(TxnResult, RangeReads), CommandError<TxnError>> {
        self.metrics().count_txn(&txn);
        if txn.is_read_only() {
            let snapshot = self.coordinator.snapshot().await?;
            let mut reads = RangeReads::deferring();
            self.coordinator.check_txn(&snapshot, &txn)?;
            let result = snapshot.read_with(&txn, &mut reads).map_err(CommandError::Refused)?;
            return Ok((result, reads));
        }
        let Outcome { reply, reads, .. } = self.execute(Command::Txn(txn)).await?;
        match reply {
            Reply::Txn(result) => Ok((result.map_err(CommandError::Refused)?, reads)),
            reply => unexpected(&reply),
        }
    }

    /// Runs a transaction through the log even if it only reads, so that its key is stored.
    pub(crate) async fn logged_txn(self, txn: Txn) -> Result<TxnResult, CommandError<TxnError>> {
        self.metrics().count_txn(&txn);
        let Outcome { reply, mut reads, .. } = self.execute(Command::Txn(txn)).await?;
        let Reply::Txn(result) = reply else { unexpected(&reply) };
        let mut result = result.map_err(CommandError::Refused)?;
        if !reads.is_complete() {
            reads.complete(&mut result);
        }
        Ok(result)
    }

    /// Drops history before `revision`.
    pub async fn compact(
        self,
        revision: Revision,
    ) -> Result<Compacted, CommandError<RevisionError>> {
        // The steps carry no idempotency key, so they would take effect before a reused key is
        // rejected.
        if !self.is_key_used().await? {
            self.coordinator.compact_in_steps(revision, || ()).await?;
        }
        match self.propose(Command::Compact { revision }).await? {
            Reply::Compact(result) => result.map_err(CommandError::Refused),
            reply => unexpected(&reply),
        }
    }

    /// Grants a lease. With [`LeaseId::NONE`], the store chooses the ID.
    pub async fn grant(
        self,
        id: LeaseId,
        ttl_seconds: u64,
    ) -> Result<Lease, CommandError<GrantError>> {
        self.metrics().leases_granted.inc();
        match self.propose(Command::Grant { id, ttl_seconds }).await? {
            Reply::Grant(result) => result.map_err(CommandError::Refused),
            reply => unexpected(&reply),
        }
    }

    pub async fn revoke(self, id: LeaseId) -> Result<Revoked, CommandError<LeaseNotFound>> {
        self.metrics().leases_revoked.inc();
        match self.propose(Command::Revoke { id }).await? {
            Reply::Revoke(result) => result.map_err(CommandError::Refused),
            reply => unexpected(&reply),
        }
    }

    /// Writes a service instance together with its lease.
    pub(crate) async fn register(
        self,
        registration: Registration,
    ) -> Result<Registered, CommandError<GrantError>> {
        match self.propose(Command::Register(registration)).await? {
            Reply::Register(result) => result.map_err(CommandError::Refused),
            reply => unexpected(&reply),
        }
    }

    /// Removes a service instance, and the lease `own` if it was granted for that instance.
    pub(crate) async fn deregister(
        self,
        key: Bytes,
        own: LeaseId,
    ) -> Result<Deregistered, Failure> {
        match self.propose(Command::Deregister { key, own }).await? {
            Reply::Deregister(deregistered) => Ok(deregistered),
            reply => unexpected(&reply),
        }
    }

    /// Joins the wait queue of a lock or an election.
    pub(crate) async fn enqueue(
        self,
        enqueue: Enqueue,
    ) -> Result<Waiter, CommandError<EnqueueError>> {
        match self.propose(Command::Enqueue(enqueue)).await? {
            Reply::Enqueue(result) => result.map_err(CommandError::Refused),
            reply => unexpected(&reply),
        }
    }

    async fn is_key_used(&self) -> Result<bool, Failure> {
        let Some(request) = &self.request else { return Ok(false) };
        let store = self.coordinator.snapshot().await?;
        Ok(store.requests.contains(&request.key, self.coordinator.now_ms()))
    }

    fn metrics(&self) -> &'a Metrics {
        &self.coordinator.inner.metrics
    }

    async fn propose(self, command: Command) -> Result<Reply, Failure> {
        self.execute(command).await.map(|outcome| outcome.reply)
    }

    async fn execute(self, command: Command) -> Result<Outcome, Failure> {
        if self.request.is_some() && !self.coordinator.inner.shared_store.keeps_keys() {
            // Boxed, because few commands get here and the future of each would grow.
            Box::pin(self.coordinator.keep_keys()).await?;
        }
        let command = match self.request {
            Some(request) => Command::Once { request, command: Box::new(command) },
            None => command,
        };
        match self.coordinator.execute(command, self.ttl_seconds).await? {
            Outcome { reply: Reply::NotRepeated(error), .. } => Err(error.into()),
            outcome => Ok(outcome),
        }
    }
}

/// Panics on a reply whose variant does not match the command, which is a bug in the store.
fn unexpected(reply: &Reply) -> ! {
    unreachable!("the reply does not match the command: {reply:?}")
}
