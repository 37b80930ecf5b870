//! The roles and key prefixes of a connection's token, and the other settings that its commands see.

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::reply::Protocol;

/// The settings of a connection at the time of a command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Context {
    pub(crate) database: u8,
    pub(crate) protocol: Protocol,
    pub(crate) access: Access,
}

/// The permissions of a connection.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub(crate) may_read: bool,
    may_write: bool,
    /// True if `may_read` does not extend to scripts.
    reads_passively: bool,
    /// The allowed key prefixes, in order. No prefix starts with another.
    pub(crate) prefixes: Vec<Bytes>,
    /// The name of the token.
    user: Option<String>,
    /// The token has the role `admin` without prefixes.
    pub(crate) is_admin: bool,
}

/// A role of a token.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Read,
    Write,
}

impl Access {
    /// Without `prefixes`, the permissions apply to all keys. They apply to every database.
    #[must_use]
    pub fn new(may_read: bool, may_write: bool, prefixes: &[String]) -> Self {
        let mut prefixes: Vec<Bytes> = prefixes.iter().cloned().map(Bytes::from).collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        if prefixes.is_empty() {
            // Every key starts with the empty prefix.
            prefixes.push(Bytes::new());
        }
        Self { may_read, may_write, reads_passively: false, prefixes, user: None, is_admin: false }
    }

    /// Names the token, and states whether it administers the commands of all tokens.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_identity(self, user: Option<&str>, is_admin: bool) -> Self {
        Self { user: user.map(str::to_owned), is_admin, ..self }
    }

    pub(crate) fn has_same_rights(&self, other: &Self) -> bool {
        self.may_read == other.may_read
            && self.may_write == other.may_write
            && self.reads_passively == other.reads_passively
            && self.is_admin == other.is_admin
            && self.prefixes == other.prefixes
    }

    /// Returns whether the connection may see and end a command that was sent with `sender`.
    pub(crate) fn controls(&self, sender: &Self) -> bool {
        self.is_admin || (self.user == sender.user && self.has_same_rights(sender))
    }

    /// Makes the permission to read that of the role `observe`, which allows no script.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_passive_reads(self) -> Self {
        Self { reads_passively: true, ..self }
    }

    /// Fails unless the connection may load scripts and run read-only ones.
    pub(crate) fn require_scripts(&self, command: &str) -> Result<()> {
        if self.may_write {
            return Ok(());
        }
        if self.reads_passively {
            return Err(Error::fatal(format_args!(
                "NOPERM the role `observe` allows no scripts; '{command}' needs the role `read`"
            )));
        }
        self.require(Role::Read, command)
    }

    /// Fails unless the connection has `role`, which `command` needs.
    pub(crate) fn require(&self, role: Role, command: &str) -> Result<()> {
        let role = match role {
            Role::Read if !self.may_read => "read",
            Role::Write if !self.may_write => "write",
            Role::Read | Role::Write => return Ok(()),
        };
        Err(Error::fatal(format_args!("NOPERM the token lacks the role `{role}` for '{command}'")))
    }
}
