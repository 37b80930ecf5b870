//! The released identity types, which cannot gain a variant, as facades over [`Subject`] and
//! [`Author`]. [`Caller`] is also the stored form of an author.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Access, Auth, Author, Denied, Granted, LoginToken, Subject, TokenDigest};
use crate::store::{Command, KeyRange, Store, Txn};

/// The identity that is logged with a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A request without credentials. It is the default, so code that omits the caller gets no
    /// permissions.
    #[default]
    Anonymous,
    Token(TokenDigest),
    /// The node itself, for internal commands.
    Node,
}

/// The identity against which a request is authorized.
#[derive(Clone, Debug)]
pub enum Actor {
    /// A caller whose permissions are in the store.
    Caller(Caller),
    /// A client with a token from this node's tokens file.
    Granted(Arc<Granted>),
    /// A client without the credentials that this node requires.
    Refused(Denied),
}

impl From<Caller> for Author<'_> {
    fn from(caller: Caller) -> Self {
        match caller {
            Caller::Anonymous => Self::Anonymous,
            Caller::Token(token) => Self::Token(token),
            Caller::Node => Self::Node,
        }
    }
}

impl From<Actor> for Subject {
    fn from(actor: Actor) -> Self {
        match actor {
            Actor::Caller(Caller::Anonymous) => Self::Anonymous,
            Actor::Caller(Caller::Token(digest)) => {
                Self::Token(LoginToken { digest, deadline_ms: None })
            }
            Actor::Caller(Caller::Node) => Self::Node,
            Actor::Granted(granted) => Self::Granted(granted),
            Actor::Refused(denied) => Self::Rejected(denied),
        }
    }
}

impl Auth {
    /// Returns the user of a valid token. Returns `None` if authentication is disabled or the actor
    /// is not a user of the store.
    pub fn user_of(&self, actor: &Actor, now_ms: u64) -> Result<Option<&str>, Denied> {
        self.user_of_subject(&actor.clone().into(), now_ms)
    }
}

impl Store {
    /// Fails unless the actor has `access` to every key in the range.
    pub fn check_access(
        &self,
        actor: &Actor,
        now_ms: u64,
        access: Access,
        range: &KeyRange,
    ) -> Result<(), Denied> {
        self.auth.check(self.auth.identify_subject(&actor.clone().into(), now_ms)?, access, range)
    }

    /// Fails unless the actor is an administrator.
    pub fn check_root(&self, actor: &Actor, now_ms: u64) -> Result<(), Denied> {
        self.auth.check_root(self.auth.identify_subject(&actor.clone().into(), now_ms)?)
    }

    /// Fails unless the actor may run both branches, so that the choice of branch reveals nothing
    /// that it could not read.
    pub fn check_txn(&self, actor: &Actor, now_ms: u64, txn: &Txn) -> Result<(), Denied> {
        self.check_txn_as(self.auth.identify_subject(&actor.clone().into(), now_ms)?, txn)
    }

    /// Authorizes a command before it is proposed, for an actor that the log cannot represent. The
    /// node then proposes the command as [`Caller::Node`].
    pub fn check_command(&self, actor: &Actor, command: &Command) -> Result<(), Denied> {
        self.check_command_as(
            self.auth.identify_subject(&actor.clone().into(), self.now_ms)?,
            command,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_actor_keeps_its_permissions() {
        let mut store = Store::default();
        store.auth.enabled = true;
        let granted = |is_root| {
            Actor::Granted(Granted { name: "ci".into(), is_root, permissions: Vec::new() }.into())
        };
        for (actor, expected) in [
            (Actor::Caller(Caller::Node), Ok(())),
            (Actor::Caller(Caller::Anonymous), Err(Denied::NoToken)),
            (
                Actor::Caller(Caller::Token(crate::authn::digest("unknown"))),
                Err(Denied::InvalidToken),
            ),
            (granted(true), Ok(())),
            (granted(false), Err(Denied::Forbidden)),
            (Actor::Refused(Denied::NotInFile), Err(Denied::NotInFile)),
        ] {
            assert_eq!(store.check_root(&actor, 0), expected, "{actor:?}");
        }
    }
}
