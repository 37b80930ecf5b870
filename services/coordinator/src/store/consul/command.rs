//! The commands of the Consul-compatible API, and their encoding in the Raft log.
//!
//! They are separate from [`Command`](crate::store::Command), which is released and cannot gain
//! variants. Layout: the version byte 6 or 8, then the postcard encoding of the stamp, the author and
//! the command. Fields and variants may only be appended.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::error::ConsulError;
use super::health::CheckUpdate;
use super::kv::{KvEntry, KvOp, KvVerb};
use super::node::{AGENT, NodeDefinition};
use super::registration::{CatalogRegistration, Removal};
use super::session::Session;
use super::takeover::Takeover;
use crate::store::Store;
use crate::store::auth::{Author, Caller, Denied, Granted, Identity, Permission};
use crate::store::command::{AlarmKind, DecodeError, Stamp};

/// The oldest and the newest version of a [`ConsulCommand`].
pub(crate) const FIRST_VERSION: u8 = 6;
pub(crate) const VERSION: u8 = 8;

/// The size up to which the values of a release are exempt from the quota.
const MAX_RELEASE_BYTES: usize = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ConsulCommand {
    /// Runs the operations in order. A single write is a transaction with one operation.
    Kv(Vec<KvOp>),
    CreateSession(Box<Session>),
    RenewSession {
        id: String,
    },
    DestroySession {
        id: String,
    },
    Register(Box<CatalogRegistration>),
    Deregister {
        node: String,
        removal: Removal,
    },
    UpdateCheck(CheckUpdate),
    /// Fires the timers that are due, and ends the sessions whose checks have failed.
    Expire,
    /// Like `Register`, but also restarts timers, protects the instances of other hosts on the
    /// agent's node, and stores their routing state. This and the next variants have version 8.
    RegisterV8 {
        registration: Box<CatalogRegistration>,
        /// The node is the client's host.
        is_host: bool,
    },
    /// Like `UpdateCheck`, on any node. A change of only the output is stored after
    /// `output_delay_ms`.
    UpdateCheckV8 {
        node: String,
        update: CheckUpdate,
        output_delay_ms: u64,
    },
    /// Creates a session, and its node if that does not exist.
    CreateHostSession(Box<Session>, Box<NodeDefinition>),
    /// Like `Kv`, for operations that write values only to release locks. The quota does not apply.
    Release(Vec<KvOp>),
}

/// The identity against which a command is authorized when it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ConsulAuthor {
    Caller(Caller),
    /// The user of a client certificate.
    Certificate(String),
    /// The permissions of a token from the proposer's tokens file. They are logged because the keys
    /// that an ID refers to are known only when the command is applied.
    Granted(Vec<Permission>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConsulReply {
    Entries(Vec<KvEntry>),
    Session(Arc<Session>),
    /// True if there was something to remove.
    Removed(bool),
    /// The registration replaced a part of another host's.
    TookOver(Takeover),
    Done,
}

impl ConsulCommand {
    /// Returns the command for a transaction.
    pub(crate) fn kv(ops: Vec<KvOp>) -> Self {
        let writes = || ops.iter().filter(|op| op.verb.writes_value());
        let is_release = writes().next().is_some()
            && writes().all(|op| op.verb == KvVerb::Unlock)
            && writes().map(|op| op.value.len()).sum::<usize>() <= MAX_RELEASE_BYTES;
        if is_release { Self::Release(ops) } else { Self::Kv(ops) }
    }

    /// Returns the closest command of version 6, for a cluster with an older member. There is none
    /// for a command of a host, or for one that has that version already.
    pub(crate) fn into_version_6(self) -> Option<Self> {
        match self {
            Self::RegisterV8 { registration, is_host: false } => Some(Self::Register(registration)),
            Self::UpdateCheckV8 { node, update, .. } if node == AGENT => {
                Some(Self::UpdateCheck(update))
            }
            Self::Release(ops) => Some(Self::Kv(ops)),
            _ => None,
        }
    }

    const fn version(&self) -> u8 {
        match self {
            Self::RegisterV8 { .. }
            | Self::UpdateCheckV8 { .. }
            | Self::CreateHostSession(..)
            | Self::Release(_) => VERSION,
            _ => FIRST_VERSION,
        }
    }

    /// Returns the operation name for spans.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Kv(ops) | Self::Release(ops) => match &ops[..] {
                [op] => op.verb.name(),
                _ => "txn",
            },
            Self::CreateSession(_) | Self::CreateHostSession(..) => "session create",
            Self::RenewSession { .. } => "session renew",
            Self::DestroySession { .. } => "session destroy",
            Self::Register(_) | Self::RegisterV8 { .. } => "catalog register",
            Self::Deregister { .. } => "catalog deregister",
            Self::UpdateCheck(_) | Self::UpdateCheckV8 { .. } => "check update",
            Self::Expire => "timer expire",
        }
    }

    /// Returns true if the command stores new data, which the quota and a full disk prevent. Health
    /// and locks stay correct even then.
    pub(crate) fn adds_data(&self) -> bool {
        match self {
            Self::Kv(ops) => ops.iter().any(|op| op.verb.writes_value()),
            Self::CreateSession(_)
            | Self::CreateHostSession(..)
            | Self::Register(_)
            | Self::RegisterV8 { .. } => true,
            Self::RenewSession { .. }
            | Self::DestroySession { .. }
            | Self::Deregister { .. }
            | Self::UpdateCheck(_)
            | Self::UpdateCheckV8 { .. }
            | Self::Release(_)
            | Self::Expire => false,
        }
    }

    /// Returns true if the command may use the space that is reserved on a full disk.
    pub(crate) fn is_freeing(&self) -> bool {
        !self.adds_data()
            && !matches!(
                self,
                Self::RenewSession { .. } | Self::UpdateCheck(_) | Self::UpdateCheckV8 { .. }
            )
    }

    pub(crate) fn encode(&self, stamp: Stamp, author: &ConsulAuthor) -> Bytes {
        let encoded = postcard::to_extend(&(stamp, author, self), vec![self.version()]);
        encoded.expect("serializing a command cannot fail").into()
    }

    /// Returns `None` for a log entry of another version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Result<(Stamp, ConsulAuthor, Self), DecodeError>> {
        let [FIRST_VERSION | VERSION, body @ ..] = bytes else { return None };
        Some(postcard::from_bytes(body).map_err(DecodeError::Malformed))
    }

    fn run(self, draft: &mut Draft<'_>) -> Result<ConsulReply, ConsulError> {
        let done = |()| ConsulReply::Done;
        match self {
            Self::Kv(ops) | Self::Release(ops) => draft.run_txn(ops).map(ConsulReply::Entries),
            Self::CreateSession(session) => draft.create_session(*session).map(done),
            Self::RenewSession { id } => draft.renew_session(id).map(ConsulReply::Session),
            Self::DestroySession { id } => draft.destroy_session(&id).map(done),
            Self::Register(registration) => draft.register(*registration).map(done),
            Self::Deregister { node, removal } => {
                draft.deregister(&node, &removal).map(ConsulReply::Removed)
            }
            Self::UpdateCheck(update) => draft.update_check(AGENT, update, 0).map(done),
            Self::Expire => draft.expire().map(done),
            Self::RegisterV8 { registration, is_host } => {
                let takeover = draft.register_v8(*registration, is_host)?;
                Ok(takeover.map_or(ConsulReply::Done, ConsulReply::TookOver))
            }
            Self::UpdateCheckV8 { node, update, output_delay_ms } => {
                draft.update_check(&node, update, output_delay_ms).map(done)
            }
            Self::CreateHostSession(session, host) => {
                draft.add_host(&session.node, *host)?;
                draft.create_session(*session).map(done)
            }
        }
    }
}

impl Store {
    /// Authorizes a Consul command for `author` and applies it.
    pub(crate) fn apply_consul(
        &mut self,
        author: ConsulAuthor,
        stamp: Stamp,
        command: ConsulCommand,
    ) -> Result<ConsulReply, ConsulError> {
        self.now_ms = self.now_ms.max(stamp.now_ms);
        let result = self.execute_consul(author, stamp, command);
        let rejected = match &result {
            Err(ConsulError::NoSpace(rejected)) => Some(rejected.wanted),
            _ => None,
        };
        self.update_space_state(rejected, stamp.quota_bytes);
        result
    }

    fn execute_consul(
        &mut self,
        author: ConsulAuthor,
        stamp: Stamp,
        command: ConsulCommand,
    ) -> Result<ConsulReply, ConsulError> {
        if author != ConsulAuthor::Caller(Caller::Node) && self.has_alarm(AlarmKind::Corrupt) {
            return Err(Denied::Corrupt.into());
        }
        // The identity borrows from one of these.
        let granted;
        let user;
        let identity = match author {
            ConsulAuthor::Caller(caller) => {
                // An expired token must be rejected before a use can extend it.
                self.auth.identify_author(caller.into(), self.now_ms)?;
                self.auth.record_use(caller.into(), self.now_ms);
                self.auth.identify_author(caller.into(), self.now_ms)?
            }
            ConsulAuthor::Certificate(name) => {
                user = name;
                self.auth.identify_author(Author::Certificate(&user), self.now_ms)?
            }
            ConsulAuthor::Granted(permissions) => {
                granted = Granted { name: String::new(), is_root: false, permissions };
                Identity::Granted(&granted)
            }
        };
        let mut draft = Draft::new(self, identity)?;
        let adds_data = command.adds_data();
        let reply = command.run(&mut draft)?;
        let changes = draft.finish();
        if adds_data {
            self.check_space(changes.cost(), stamp.quota_bytes)?;
        }
        self.commit(changes);
        Ok(reply)
    }

    /// Runs a transaction that only reads.
    pub(crate) fn read_consul(
        &self,
        identity: Identity<'_>,
        ops: Vec<KvOp>,
    ) -> Result<Vec<KvEntry>, ConsulError> {
        debug_assert!(ops.iter().all(|op| op.verb.is_read()), "a write needs a command");
        Draft::new(self, identity)?.run_txn(ops)
    }
}
