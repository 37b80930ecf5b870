//! The deterministic MVCC store: keys with their history, leases, users and alarms, and the
//! sessions and checks of the Consul-compatible API.
//!
//! [`Store::apply`] executes one [`Command`] at a time, and the same sequence of commands always
//! produces the same state. Cloning a store is O(1) and shares all data, so reads, watches and
//! backups work on clones.
//!
//! **Invariant:** this module reads no clock, generates no random numbers and does no I/O. Time
//! comes from the [`Stamp`] of each command and never decreases.
//!
//! **Invariant:** a rejected command changes only the time and the out-of-space state.

mod auth;
mod command;
mod command_author;
mod compaction;
pub(crate) mod consul;
mod entry_time;
mod footprint;
mod gaps;
mod hash;
mod idempotency;
mod ids;
mod import;
mod key;
mod key_counts;
mod key_ttl;
mod lease;
mod log;
mod mvcc;
mod node_command;
mod quota;
mod range;
mod range_set;
mod records;
mod registration;
mod restore;
mod scan;
mod snapshot;
mod snapshot_input;
mod txn;
mod validate;
mod wait_queue;
mod watch;

use std::sync::Arc;

use consul::Timers;
use idempotency::AppliedAt;
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

pub use auth::{
    Access, Actor, Auth, AuthCommand, AuthError, Caller, Denied, Granted, PasswordHash, Permission,
    PermissionKind, Rights, TokenDigest,
};
pub(crate) use auth::{
    Author, BCRYPT_HASH_BYTES, BcryptError, Identity, LoginToken, Subject, User,
};
pub use command::{AlarmKind, Command, DecodeError, Stamp};
pub use compaction::Compacted;
pub(crate) use entry_time::{AnyCommand, EntryTime, TimedCommand};
pub use hash::KeysHash;
pub use idempotency::{REQUEST_WINDOW_MS, RepeatError, Request, Requests};
pub use ids::{KeyRange, LeaseId, Revision};
pub use key::Key;
pub(crate) use key_ttl::LoggedCommand;
pub use lease::{GrantError, Lease, LeaseNotFound, LeaseSeen, Leases, MAX_TTL_SECONDS};
pub(crate) use mvcc::record_cost;
pub use mvcc::{Mvcc, Record, RevisionError};
pub(crate) use node_command::NodeCommand;
pub use quota::NoSpace;
pub use range::{Page, PageLimit, RangeQuery, RangeResult, RevisionFilter, SortOrder, SortTarget};
pub use registration::{Deregistered, Registered, Registration};
pub use restore::Restoring;
pub(crate) use scan::{RangeReads, RangeRecords, RangeScan};
pub(crate) use snapshot::SnapshotEncoder;
pub use snapshot::SnapshotError;
pub use txn::{Compare, Delete, Op, OpResult, Operand, Put, Relation, Txn, TxnError, TxnResult};
pub use validate::{Overlaps, TxnInvalid};
pub use wait_queue::{Enqueue, EnqueueError, Waiter, waiter_key, waiter_keys};
pub use watch::{Batch, Event, HistoryCompacted, WatchFilter};
pub(crate) use watch::{BatchLimit, Position};

/// The replicated state of a coordinator cluster.
#[derive(Clone, Debug, Default)]
pub struct Store {
    pub mvcc: Mvcc,
    pub leases: Leases,
    /// Cached replies, by idempotency key.
    pub requests: Requests,
    pub auth: Auth,
    pub(crate) timers: Timers,
    alarms: OrdSet<(u64, AlarmKind)>,
    /// Size of the last write that exceeded the quota, for as long as it still would.
    rejected_bytes: Option<u64>,
    /// 0 until the first leader has assigned the ID.
    cluster_id: u64,
    /// The IDs of the clusters from which this one was restored, oldest first.
    ancestors: Arc<[u64]>,
    /// The highest timestamp of any applied command.
    now_ms: u64,
    /// Raft term of the last command, or 0 if none was recorded.
    term: u64,
    /// True after a compaction at revision 0, which discards nothing but succeeds only once.
    was_compacted_at_zero: bool,
}

/// The result of a command. Each kind of command has its own variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Txn(Result<TxnResult, TxnError>),
    Compact(Result<Compacted, RevisionError>),
    Grant(Result<Lease, GrantError>),
    Revoke(Result<Revoked, LeaseNotFound>),
    KeepAlive(Result<Lease, LeaseNotFound>),
    /// The leases that expired.
    Expire(Vec<LeaseId>),
    /// True if the set of alarms changed.
    Alarm(bool),
    Register(Result<Registered, GrantError>),
    Deregister(Deregistered),
    Enqueue(Result<Waiter, EnqueueError>),
    /// The request has an idempotency key, and can neither be executed nor get its original reply.
    NotRepeated(RepeatError),
    Auth(Result<(), AuthError>),
    /// The caller lacks permission, or the CORRUPT alarm blocks writes.
    Denied(Denied),
    Done,
}

/// The result of revoking a lease and deleting its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    pub revision: Revision,
    pub deleted: u64,
}

/// The context in which one command is applied.
struct Execution<'a> {
    stamp: Stamp,
    /// The time since the previous command.
    paused_ms: u64,
    ttl_seconds: Option<u64>,
    reads: &'a mut RangeReads,
}

impl Store {
    /// Returns the time of the last command, in milliseconds on the store's clock.
    #[must_use]
    pub const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.mvcc.revision()
    }

    /// Returns the revision of the last compaction, if there was one.
    pub(crate) fn last_compaction(&self) -> Option<Revision> {
        Some(self.mvcc.compacted()).filter(|at| at.0 > 0 || self.was_compacted_at_zero)
    }

    /// Returns the cluster ID, which is randomly generated at bootstrap and by a restore.
    #[must_use]
    pub const fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Returns the active alarms, each with its member ID (0 for no particular member).
    pub fn alarms(&self) -> impl Iterator<Item = (u64, AlarmKind)> {
        self.alarms.iter().copied()
    }

    /// Returns true if an alarm of this kind is active for any member.
    #[must_use]
    pub fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.alarms().any(|(_, raised)| raised == kind)
    }

    /// Returns a store without keys and leases that authorizes clients as this one does.
    pub(crate) fn placeholder(&self) -> Self {
        Self { auth: self.auth.clone(), now_ms: self.now_ms, ..Self::default() }
    }

    /// Returns a clone without tokens and password hashes.
    fn without_secrets(&self) -> Self {
        Self { auth: self.auth.without_secrets(), ..self.clone() }
    }

    /// Records the Raft term of the next command. On a term change, lease deadlines move by the
    /// time since the last command: the new leader's clock may be ahead, and clients could not
    /// renew during the election.
    pub fn enter_term(&mut self, term: u64, stamp: Stamp) {
        // The term may also decrease, because a restored backup can come from a later term.
        if self.term != term {
            self.term = term;
            self.shift_deadlines(stamp.now_ms.saturating_sub(self.now_ms));
            self.now_ms = self.now_ms.max(stamp.now_ms);
        }
    }

    fn shift_deadlines(&mut self, pause_ms: u64) {
        self.leases.shift(pause_ms);
        self.timers.shift(pause_ms);
    }

    /// Applies a command on behalf of the node itself.
    pub fn apply(&mut self, stamp: Stamp, command: Command) -> Reply {
        self.apply_for(Caller::Node, stamp, command)
    }

    /// Authorizes a command for `caller` and applies it.
    pub fn apply_for(&mut self, caller: Caller, stamp: Stamp, command: Command) -> Reply {
        let logged = LoggedCommand::new(caller.into(), stamp, command);
        self.apply_logged(logged, &mut RangeReads::collecting())
    }

    /// As [`apply_for`](Self::apply_for). `reads` decides which range reads are deferred, which
    /// does not affect the state.
    pub(crate) fn apply_logged(
        &mut self,
        logged: LoggedCommand<'_>,
        reads: &mut RangeReads,
    ) -> Reply {
        let LoggedCommand { stamp, author, command, ttl_seconds } = logged;
        let paused_ms = stamp.now_ms.saturating_sub(self.now_ms);
        self.now_ms = self.now_ms.max(stamp.now_ms);
        if self.requests.keeps_keys {
            self.requests.expire(self.now_ms);
        }
        if let Err(denied) = self.authorize(author, &command) {
            return Reply::Denied(denied);
        }
        self.auth.record_use(author, self.now_ms);
        let execution = Execution { stamp, paused_ms, ttl_seconds, reads };
        let mut reply = match command {
            Command::Once { request, command } => self.execute_once(execution, request, *command),
            command => self.execute(execution, command),
        };
        let rejected = reply.no_space_mut().map(|rejected| rejected.wanted);
        self.update_space_state(rejected, stamp.quota_bytes);
        reply
    }

    fn execute_once(
        &mut self,
        execution: Execution<'_>,
        request: Request,
        command: Command,
    ) -> Reply {
        self.requests.expire(self.now_ms);
        if let Some(first) = self.requests.lookup(&request, self.now_ms) {
            return first;
        }
        if let Err(full) = self.requests.admit(execution.stamp.quota_bytes, self.now_ms) {
            return Reply::NotRepeated(full);
        }
        let reply = self.execute(execution, command);
        let now = AppliedAt { ms: self.now_ms, revision: self.revision() };
        self.requests.insert(request, &reply, now);
        reply
    }

    fn execute(&mut self, execution: Execution<'_>, command: Command) -> Reply {
        let Execution { stamp, paused_ms, .. } = execution;
        match command {
            Command::Txn(txn) => Reply::Txn(match execution.ttl_seconds {
                None => self.run(&txn, stamp.quota_bytes, execution.reads),
                Some(ttl) => self.run_with_ttl(txn, ttl, stamp.quota_bytes, execution.reads),
            }),
            Command::Compact { revision } => Reply::Compact(self.compact(revision)),
            Command::Grant { id, ttl_seconds } => {
                Reply::Grant(self.grant(id, ttl_seconds, stamp.quota_bytes))
            }
            Command::Revoke { id } => Reply::Revoke(self.revoke(id).ok_or(LeaseNotFound(id))),
            Command::KeepAlive { id } => Reply::KeepAlive(self.keep_alive(id)),
            Command::Expire { leases } => Reply::Expire(self.expire(&leases)),
            Command::Resume => {
                self.shift_deadlines(paused_ms);
                Reply::Done
            }
            Command::Tick => Reply::Done,
            Command::Alarm { member, kind, on } => {
                let alarm = (member, kind);
                let changed = if on {
                    self.alarms.insert(alarm).is_none()
                } else {
                    // Deactivating NOSPACE also clears the automatic out-of-space state, until the
                    // next write is rejected.
                    if kind == AlarmKind::NoSpace {
                        self.rejected_bytes = None;
                    }
                    self.alarms.remove(&alarm).is_some()
                };
                Reply::Alarm(changed)
            }
            Command::Found { cluster_id } => {
                if self.cluster_id == 0 {
                    self.cluster_id = cluster_id;
                }
                Reply::Done
            }
            // `Once` is never nested in practice.
            Command::Once { command, .. } => self.execute(execution, *command),
            Command::Register(registration) => {
                Reply::Register(self.register(registration, stamp.quota_bytes))
            }
            Command::Enqueue(enqueue) => Reply::Enqueue(self.enqueue(enqueue, stamp.quota_bytes)),
            Command::Leave { key, token, request } => {
                self.leave_for(key, token, request.as_ref());
                Reply::Done
            }
            Command::Deregister { key, own } => Reply::Deregister(self.deregister(key, own)),
            Command::Auth(command) => Reply::Auth(self.auth.apply(command, self.now_ms)),
        }
    }

    fn compact(&mut self, at: Revision) -> Result<Compacted, RevisionError> {
        if at == Revision(0) && self.last_compaction().is_none() {
            self.was_compacted_at_zero = true;
        } else {
            self.mvcc.compact(at)?;
        }
        Ok(Compacted { revision: self.revision(), compacted: self.mvcc.compacted() })
    }

    fn grant(&mut self, id: LeaseId, ttl_seconds: u64, quota: u64) -> Result<Lease, GrantError> {
        self.check_space(0, quota)?;
        self.leases.grant(id, ttl_seconds, self.now_ms)
    }

    /// Removes a lease and deletes its keys, in key order and in one revision.
    fn revoke(&mut self, id: LeaseId) -> Option<Revoked> {
        let lease = self.leases.remove(id)?;
        let mut writer = self.mvcc.write();
        for key in &lease.keys {
            writer.delete(&KeyRange::One(key.clone()));
        }
        Some(Revoked { revision: writer.finish(), deleted: lease.keys.len() as u64 })
    }

    /// Renews a lease. An expired lease is revoked instead, because a client may already have seen
    /// its remaining time run out.
    fn keep_alive(&mut self, id: LeaseId) -> Result<Lease, LeaseNotFound> {
        let lease = self.leases.get(id).ok_or(LeaseNotFound(id))?;
        if self.now_ms >= lease.deadline_ms {
            self.revoke(id);
            return Err(LeaseNotFound(id));
        }
        self.leases.keep_alive(id, self.now_ms).ok_or(LeaseNotFound(id))
    }

    /// Revokes the observed leases that have expired and were not renewed since the observation.
    fn expire(&mut self, observed: &[LeaseSeen]) -> Vec<LeaseId> {
        let mut revoked = Vec::new();
        for &LeaseSeen { id, renewals } in observed {
            let is_expired = self.leases.get(id).is_some_and(|lease| {
                lease.renewals == renewals && self.now_ms >= lease.deadline_ms
            });
            if is_expired {
                self.revoke(id);
                revoked.push(id);
            }
        }
        revoked
    }
}

/// An immutable, shared view of the store.
pub type Snapshot = Arc<Store>;

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Place, place_key, places};
