//! Authorization of commands and reads.

use std::sync::Arc;

use super::super::command::{AlarmKind, Command};
use super::super::ids::{KeyRange, LeaseId};
use super::super::txn::{Op, Txn};
use super::super::wait_queue::waiter_keys;
use super::super::{Lease, Store};
use super::permission::{Access, Permission, cover, end_of_access};
use super::token::{LoginToken, TokenDigest};
use super::{Auth, Needed, ROOT, User};

/// The client for which the node acts.
#[derive(Clone, Debug)]
pub(crate) enum Subject {
    Anonymous,
    /// A login token of a user of the store.
    Token(LoginToken),
    /// The common name of a verified client certificate, which names a user of the store.
    Certificate(Arc<str>),
    /// The node itself, for internal commands.
    Node,
    /// A client with a token from this node's tokens file.
    Granted(Arc<Granted>),
    /// Like `Granted`, for a token that only has the role `observe`. It may not use leases.
    Observer(Arc<Granted>),
    /// A client without the credentials that this node requires.
    Rejected(Denied),
}

/// The identity in a log entry: a [`Subject`] that every member can authorize.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author<'a> {
    Anonymous,
    Token(TokenDigest),
    /// The proposing node has verified the certificate.
    Certificate(&'a str),
    Node,
}

/// The permissions of a client that is not a user of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The token name, for logs.
    pub name: String,
    /// If true, the client has every permission.
    pub is_root: bool,
    pub permissions: Vec<Permission>,
}

/// The reason why a request was denied. The store is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error(
        "authentication is enabled; send `Authorization: Bearer TOKEN` with a token from POST \
         /v3/auth/authenticate"
    )]
    NoToken,
    #[error("the token is unknown or has expired; authenticate again")]
    InvalidToken,
    /// The request has no token, and only tokens from the tokens file are accepted.
    #[error("authentication is required; send `Authorization: Bearer TOKEN`")]
    NoTokenOfFile,
    #[error(
        "the token is unknown or has expired; an administrator can create one with `quartet token \
         new`"
    )]
    NotInFile,
    #[error(
        "permission denied; the user or token needs a role that allows this operation on these keys"
    )]
    Forbidden,
    #[error(
        "the CORRUPT alarm is active, so writes are rejected; repair the affected member, then \
         deactivate the alarm with POST /v3/maintenance/alarm"
    )]
    Corrupt,
}

/// A client after its token has been resolved.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Identity<'a> {
    /// Authentication is disabled, or the node itself is acting.
    Unlimited,
    Anonymous,
    /// The user of a certificate may not exist, and then has no permissions.
    User(&'a str),
    Granted(&'a Granted),
}

impl Auth {
    pub(crate) fn identify_subject<'a>(
        &'a self,
        subject: &'a Subject,
        now_ms: u64,
    ) -> Result<Identity<'a>, Denied> {
        let author = match subject {
            Subject::Anonymous => Author::Anonymous,
            Subject::Token(token) => Author::Token(token.digest_at(now_ms)),
            Subject::Certificate(name) => Author::Certificate(name),
            Subject::Node => Author::Node,
            Subject::Granted(granted) | Subject::Observer(granted) => {
                return Ok(Identity::Granted(granted));
            }
            Subject::Rejected(denied) => return Err(*denied),
        };
        self.identify_author(author, now_ms)
    }

    pub(in crate::store) fn identify_author<'a>(
        &'a self,
        author: Author<'a>,
        now_ms: u64,
    ) -> Result<Identity<'a>, Denied> {
        if !self.enabled {
            return Ok(Identity::Unlimited);
        }
        match author {
            Author::Anonymous => Ok(Identity::Anonymous),
            Author::Token(token) => self.user_of_token(token, now_ms).map(Identity::User),
            Author::Certificate(name) => Ok(Identity::User(name)),
            Author::Node => Ok(Identity::Unlimited),
        }
    }

    /// Returns the subject's user, or `None` if authentication is disabled or the subject is not a
    /// user of the store. A certificate must name an existing user.
    pub(crate) fn user_of_subject(
        &self,
        subject: &Subject,
        now_ms: u64,
    ) -> Result<Option<&str>, Denied> {
        match subject {
            Subject::Rejected(denied) => Err(*denied),
            Subject::Node | Subject::Granted(_) | Subject::Observer(_) => Ok(None),
            _ if !self.enabled => Ok(None),
            Subject::Anonymous => Err(Denied::NoToken),
            Subject::Token(token) => self.user_of_token(token.digest_at(now_ms), now_ms).map(Some),
            Subject::Certificate(name) => {
                let (name, _) = self.users.get_key_value(&**name).ok_or(Denied::Forbidden)?;
                Ok(Some(name))
            }
        }
    }

    fn user_of_token(&self, token: TokenDigest, now_ms: u64) -> Result<&str, Denied> {
        self.tokens.user(token, now_ms).ok_or(Denied::InvalidToken)
    }

    /// Returns true if the token has aged enough that a use should extend its lifetime.
    #[must_use]
    pub fn needs_refresh(&self, token: TokenDigest, now_ms: u64) -> bool {
        self.tokens.needs_refresh(token, now_ms)
    }

    /// Fails unless the user has `access` to every key in the range.
    pub fn check_user(&self, user: &str, access: Access, range: &KeyRange) -> Result<(), Denied> {
        let user = self.users.get(user).ok_or(Denied::Forbidden)?;
        if user.roles.contains(ROOT) {
            return Ok(());
        }
        let permissions = (self.permissions_of(user))
            .filter(|permission| permission.grants(access))
            .map(|Permission { range, .. }| range);
        if cover(permissions, range) { Ok(()) } else { Err(Denied::Forbidden) }
    }

    fn permissions_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Permission> {
        user.roles.iter().filter_map(|role| self.roles.get(role)).flatten()
    }

    /// Returns the permissions of a client that is not an administrator.
    fn permissions<'a>(&'a self, identity: Identity<'a>) -> impl Iterator<Item = &'a Permission> {
        let (user, granted) = match identity {
            Identity::User(name) => (self.users.get(name), &[][..]),
            Identity::Granted(granted) => (None, &granted.permissions[..]),
            Identity::Unlimited | Identity::Anonymous => (None, &[][..]),
        };
        user.into_iter().flat_map(|user| self.permissions_of(user)).chain(granted)
    }

    fn is_administrator(&self, identity: Identity<'_>) -> bool {
        match identity {
            Identity::Unlimited => true,
            Identity::Anonymous => false,
            Identity::User(name) => self.is_root(name),
            Identity::Granted(granted) => granted.is_root,
        }
    }

    fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(ROOT))
    }

    pub(crate) fn check(
        &self,
        identity: Identity<'_>,
        access: Access,
        range: &KeyRange,
    ) -> Result<(), Denied> {
        let checked = match identity {
            Identity::Unlimited => Ok(()),
            Identity::Anonymous => Err(Denied::NoToken),
            Identity::User(name) => self.check_user(name, access, range),
            Identity::Granted(granted) => granted.check(access, range),
        };
        checked.map_err(|denied| Needed::Keys(access, range).explain(identity, denied))
    }

    /// Fails unless the client has `access` to every key of a lease. It checks one key per
    /// permission, so the cost does not depend on the number of keys.
    pub(crate) fn check_lease(
        &self,
        identity: Identity<'_>,
        access: Access,
        lease: &Lease,
    ) -> Result<(), Denied> {
        if self.is_administrator(identity) {
            return Ok(());
        }
        let mut next = lease.keys.get_min();
        while let Some(key) = next {
            self.check(identity, access, &KeyRange::One(key.clone()))
                .map_err(|denied| Needed::LeaseKeys(access).explain(identity, denied))?;
            let end = end_of_access(self.permissions(identity), access, key);
            next = end.and_then(|end| lease.keys.range(end..).next());
        }
        Ok(())
    }

    /// Fails unless the client may write at least one key.
    pub(in crate::store) fn check_any_write(&self, identity: Identity<'_>) -> Result<(), Denied> {
        let is_writer =
            self.permissions(identity).any(|permission| permission.grants(Access::Write));
        if is_writer { Ok(()) } else { self.check_root(identity) }
    }

    pub(crate) fn check_root(&self, identity: Identity<'_>) -> Result<(), Denied> {
        match identity {
            _ if self.is_administrator(identity) => Ok(()),
            Identity::Anonymous => Err(Denied::NoToken),
            _ => Err(Needed::Root.explain(identity, Denied::Forbidden)),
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
    /// Fails unless the client may run both branches, so that the choice of branch reveals nothing
    /// that it could not read.
    pub(crate) fn check_txn_as(&self, identity: Identity<'_>, txn: &Txn) -> Result<(), Denied> {
        match identity {
            Identity::Unlimited => Ok(()),
            identity => self.authorize_txn(identity, txn),
        }
    }

    /// Authorizes a command while it is applied.
    pub(in crate::store) fn authorize(
        &self,
        author: Author<'_>,
        command: &Command,
    ) -> Result<(), Denied> {
        let is_node = author == Author::Node;
        if !is_node && self.is_blocked_by_alarm(command) {
            return Err(Denied::Corrupt);
        }
        // Logs contain keepalives without credentials, so the proposer authorizes them.
        if !self.auth.enabled || is_node || matches!(command, Command::KeepAlive { .. }) {
            return Ok(());
        }
        self.authorize_as(self.auth.identify_author(author, self.now_ms)?, command)
    }

    /// Authorizes a command before it is proposed, for a client that the log cannot represent. The
    /// node then proposes the command as [`Author::Node`].
    pub(crate) fn check_command_as(
        &self,
        identity: Identity<'_>,
        command: &Command,
    ) -> Result<(), Denied> {
        if self.is_blocked_by_alarm(command) {
            return Err(Denied::Corrupt);
        }
        self.authorize_as(identity, command)
    }

    fn authorize_as(&self, identity: Identity<'_>, command: &Command) -> Result<(), Denied> {
        let key = |key: &bytes::Bytes| {
            self.auth.check(identity, Access::Write, &KeyRange::One(key.clone()))
        };
        match command {
            // A cached reply needs the same permissions as the original request.
            Command::Once { command, .. } => self.authorize_as(identity, command),
            Command::Register(registration) => key(&registration.key),
            // A waiter learns whether there are other waiters, so it also needs read access.
            Command::Enqueue(enqueue) => {
                let range = waiter_keys(&enqueue.name);
                self.auth.check(identity, Access::Write, &range)?;
                self.auth.check(identity, Access::Read, &range)?;
                self.authorize_lease(identity, enqueue.lease)
            }
            Command::Deregister { key: instance, own } => {
                key(instance)?;
                self.authorize_lease(identity, *own)
            }
            Command::Txn(txn) => self.authorize_txn(identity, txn),
            Command::Revoke { id } => self.authorize_lease(identity, *id),
            // A lease without keys needs no permission.
            Command::Grant { .. } | Command::KeepAlive { .. } => Ok(()),
            Command::Compact { .. } | Command::Alarm { .. } | Command::Auth(_) => {
                self.auth.check_root(identity)
            }
            // Only the node itself may propose these.
            Command::Expire { .. }
            | Command::Resume
            | Command::Tick
            | Command::Found { .. }
            | Command::Leave { .. } => Err(Denied::Forbidden),
        }
    }

    /// Returns true if the CORRUPT alarm blocks the command, which keeps members from diverging
    /// further.
    fn is_blocked_by_alarm(&self, command: &Command) -> bool {
        let is_write = matches!(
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
        is_write && self.has_alarm(AlarmKind::Corrupt)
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
                // Attaching a key affects the lease: its holder can delete the key, and others can
                // list it.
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

    /// Requires write access to all keys of the lease, because revoking it deletes them.
    fn authorize_lease(&self, identity: Identity<'_>, id: LeaseId) -> Result<(), Denied> {
        let Some(lease) = self.leases.get(id) else { return Ok(()) };
        self.auth.check_lease(identity, Access::Write, lease)
    }
}
