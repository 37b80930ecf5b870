//! Who may do what.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::super::Store;
use super::super::command::{AlarmKind, Command};
use super::super::ids::{KeyRange, LeaseId};
use super::super::txn::{Op, Txn};
use super::super::wait_queue::places;
use super::permission::{Access, Permission, cover};
use super::token::TokenDigest;
use super::{Auth, ROOT};

/// On whose behalf something is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A request without credentials. What forgets to say who asks is this, and gets nothing.
    #[default]
    Anonymous,
    Token(TokenDigest),
    /// The node itself, in its own duties.
    Node,
}

/// Whose rights count.
#[derive(Clone, Debug)]
pub enum Actor {
    /// As the store knows its users.
    Caller(Caller),
    /// Somebody this node vouches for, by a token of its own.
    Granted(Arc<Granted>),
    /// Nobody, where this node wants to know who asks.
    Refused(Denied),
}

/// What somebody may do whom the store need not know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// Who it is, for the log.
    pub name: String,
    /// Everything.
    pub is_root: bool,
    pub permissions: Vec<Permission>,
}

/// Nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error(
        "authentication is enabled; send `Authorization: Bearer TOKEN` with a token from POST \
         /v3/auth/authenticate"
    )]
    NoToken,
    #[error("the token is unknown or has expired; authenticate again")]
    InvalidToken,
    /// Only a file says whose tokens are good.
    #[error("authentication is required; send `Authorization: Bearer TOKEN`")]
    NoTokenOfFile,
    #[error(
        "the token is unknown or has expired; an administrator can create one with `quartet token \
         new`"
    )]
    NotInFile,
    #[error(
        "permission denied; the user or token needs a role that allows this operation on these keys \
         (to write Quartet's own keys, a token needs the role `admin` or the prefix `quartet/`)"
    )]
    Forbidden,
    #[error(
        "the CORRUPT alarm is active, so writes are rejected; repair the affected member, then \
         deactivate the alarm with POST /v3/maintenance/alarm"
    )]
    Corrupt,
}

/// What a caller turned out to be.
#[derive(Clone, Copy, Debug)]
enum Identity<'a> {
    /// Nobody asks, or the node itself acts.
    Unlimited,
    Nobody,
    User(&'a str),
    Granted(&'a Granted),
}

impl Auth {
    fn identify_actor<'a>(&'a self, actor: &'a Actor, now_ms: u64) -> Result<Identity<'a>, Denied> {
        match actor {
            Actor::Caller(caller) => self.identify(*caller, now_ms),
            Actor::Granted(granted) => Ok(Identity::Granted(granted)),
            Actor::Refused(denied) => Err(*denied),
        }
    }

    fn identify(&self, caller: Caller, now_ms: u64) -> Result<Identity<'_>, Denied> {
        if !self.enabled {
            return Ok(Identity::Unlimited);
        }
        match caller {
            Caller::Node => Ok(Identity::Unlimited),
            Caller::Anonymous => Ok(Identity::Nobody),
            Caller::Token(token) => {
                self.tokens.user(token, now_ms).map(Identity::User).ok_or(Denied::InvalidToken)
            }
        }
    }

    /// The user behind a token that is worth something; `None`: nobody asks, or it is no user of the store.
    pub fn user_of(&self, actor: &Actor, now_ms: u64) -> Result<Option<&str>, Denied> {
        let Actor::Caller(caller) = actor else {
            return self.identify_actor(actor, now_ms).map(|_| None);
        };
        match self.identify(*caller, now_ms)? {
            Identity::Unlimited | Identity::Granted(_) => Ok(None),
            Identity::Nobody => Err(Denied::NoToken),
            Identity::User(name) => Ok(Some(name)),
        }
    }

    /// Whether a token was used long enough ago that this use must be noted.
    #[must_use]
    pub fn is_worn(&self, token: TokenDigest, now_ms: u64) -> bool {
        self.tokens.is_worn(token, now_ms)
    }

    /// Fails unless this user may have this access to every key of the range.
    pub fn check_user(&self, user: &str, access: Access, range: &KeyRange) -> Result<(), Denied> {
        let user = self.users.get(user).ok_or(Denied::Forbidden)?;
        if user.roles.contains(ROOT) {
            return Ok(());
        }
        let permissions = user
            .roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .filter(|permission| permission.grants(access))
            .map(|Permission { range, .. }| range);
        if cover(permissions, range) { Ok(()) } else { Err(Denied::Forbidden) }
    }

    fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(ROOT))
    }

    fn check(
        &self,
        identity: Identity<'_>,
        access: Access,
        range: &KeyRange,
    ) -> Result<(), Denied> {
        match identity {
            Identity::Unlimited => Ok(()),
            Identity::Nobody => Err(Denied::NoToken),
            Identity::User(name) => self.check_user(name, access, range),
            Identity::Granted(granted) => granted.check(access, range),
        }
    }

    fn check_root(&self, identity: Identity<'_>) -> Result<(), Denied> {
        match identity {
            Identity::Unlimited => Ok(()),
            Identity::Nobody => Err(Denied::NoToken),
            Identity::User(name) if self.is_root(name) => Ok(()),
            Identity::Granted(granted) if granted.is_root => Ok(()),
            Identity::User(_) | Identity::Granted(_) => Err(Denied::Forbidden),
        }
    }
}

impl Granted {
    fn check(&self, access: Access, range: &KeyRange) -> Result<(), Denied> {
        let permissions = self.permissions.iter().filter(|permission| permission.grants(access));
        let is_allowed =
            self.is_root || cover(permissions.map(|permission| &permission.range), range);
        if is_allowed { Ok(()) } else { Err(Denied::Forbidden) }
    }
}

impl Store {
    /// Fails unless the caller may have this access to every key of the range.
    pub fn check_access(
        &self,
        actor: &Actor,
        now_ms: u64,
        access: Access,
        range: &KeyRange,
    ) -> Result<(), Denied> {
        self.auth.check(self.auth.identify_actor(actor, now_ms)?, access, range)
    }

    /// Fails unless the caller may do everything.
    pub fn check_root(&self, actor: &Actor, now_ms: u64) -> Result<(), Denied> {
        self.auth.check_root(self.auth.identify_actor(actor, now_ms)?)
    }

    /// Fails unless the caller may do all that is in either branch: which one is taken must tell
    /// nobody more than reading would.
    pub fn check_txn(&self, actor: &Actor, now_ms: u64, txn: &Txn) -> Result<(), Denied> {
        match self.auth.identify_actor(actor, now_ms)? {
            Identity::Unlimited => Ok(()),
            identity => self.authorize_txn(identity, txn),
        }
    }

    /// Judges a command before it is carried out, at the time it is applied.
    pub(in crate::store) fn authorize(
        &self,
        caller: Caller,
        command: &Command,
    ) -> Result<(), Denied> {
        if caller != Caller::Node && self.is_frozen_for(command) {
            return Err(Denied::Corrupt);
        }
        // Clients renew leases without credentials: it gives nothing but time.
        if !self.auth.enabled
            || caller == Caller::Node
            || matches!(command, Command::KeepAlive { .. })
        {
            return Ok(());
        }
        self.authorize_as(self.auth.identify(caller, self.now_ms)?, command)
    }

    /// Judges a command of somebody the log does not know, by the state before it: the node vouches for it
    /// then.
    pub fn check_command(&self, actor: &Actor, command: &Command) -> Result<(), Denied> {
        if self.is_frozen_for(command) {
            return Err(Denied::Corrupt);
        }
        self.authorize_as(self.auth.identify_actor(actor, self.now_ms)?, command)
    }

    fn authorize_as(&self, identity: Identity<'_>, command: &Command) -> Result<(), Denied> {
        let key = |key: &bytes::Bytes| {
            self.auth.check(identity, Access::Write, &KeyRange::One(key.clone()))
        };
        match command {
            // The first answer is for whoever might have been given it.
            Command::Once { command, .. } => self.authorize_as(identity, command),
            Command::Register(registration) => key(&registration.key),
            // Whoever stands in line learns whether others do.
            Command::Enqueue(ask) => {
                let places = places(&ask.name);
                self.auth.check(identity, Access::Write, &places)?;
                self.auth.check(identity, Access::Read, &places)?;
                self.authorize_lease(identity, ask.lease)
            }
            Command::Deregister { key: instance, own } => {
                key(instance)?;
                self.authorize_lease(identity, *own)
            }
            Command::Txn(txn) => self.authorize_txn(identity, txn),
            Command::Revoke { id } => self.authorize_lease(identity, *id),
            // A lease without keys is nobody's.
            Command::Grant { .. } | Command::KeepAlive { .. } => Ok(()),
            Command::Compact { .. } | Command::Alarm { .. } | Command::Auth(_) => {
                self.auth.check_root(identity)
            }
            // The node's own duties.
            Command::Expire { .. }
            | Command::Resume
            | Command::Tick
            | Command::Found { .. }
            | Command::Leave { .. } => Err(Denied::Forbidden),
        }
    }

    /// While members may differ, nothing is added to the difference.
    fn is_frozen_for(&self, command: &Command) -> bool {
        let changes = matches!(
            command,
            Command::Txn(_)
                | Command::Compact { .. }
                | Command::Grant { .. }
                | Command::Revoke { .. }
                | Command::Once { .. }
                | Command::Register(_)
                | Command::Deregister { .. }
                | Command::Enqueue(_)
        );
        changes && self.has_alarm(AlarmKind::Corrupt)
    }

    fn authorize_txn(&self, identity: Identity<'_>, txn: &Txn) -> Result<(), Denied> {
        for compare in &txn.compares {
            self.auth.check(identity, Access::Read, &compare.range)?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| self.authorize_op(identity, op))
    }

    fn authorize_op(&self, identity: Identity<'_>, op: &Op) -> Result<(), Denied> {
        match op {
            Op::Range(query) => self.auth.check(identity, Access::Read, &query.range),
            Op::Put(put) => {
                let range = KeyRange::One(put.key.clone());
                self.auth.check(identity, Access::Write, &range)?;
                if put.previous {
                    self.auth.check(identity, Access::Read, &range)?;
                }
                // Whoever holds the lease decides when the key goes, and others see its keys.
                self.authorize_lease(identity, put.lease.unwrap_or_default())
            }
            Op::Delete(delete) => {
                self.auth.check(identity, Access::Write, &delete.range)?;
                if delete.previous {
                    self.auth.check(identity, Access::Read, &delete.range)?;
                }
                Ok(())
            }
            Op::Txn(txn) => self.authorize_txn(identity, txn),
        }
    }

    /// A lease is its keys': ending it deletes them.
    fn authorize_lease(&self, identity: Identity<'_>, id: LeaseId) -> Result<(), Denied> {
        let Some(lease) = self.leases.get(id) else { return Ok(()) };
        lease.keys.iter().try_for_each(|key| {
            self.auth.check(identity, Access::Write, &KeyRange::One(key.clone()))
        })
    }
}
