//! Error replies. Clients match their first word, and some match the whole text.

use std::fmt;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// An error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    message: String,
    /// It also ends the enclosing script and transaction, and discards their changes.
    pub(crate) is_fatal: bool,
    /// The command may succeed with a larger allowance of memory.
    pub(crate) needs_budget: bool,
}

impl Error {
    /// Creates an error that fails one command. The message starts with its code, such as `ERR`.
    pub fn new(message: impl fmt::Display) -> Self {
        Self { message: message.to_string(), is_fatal: false, needs_budget: false }
    }

    /// Creates an error that also discards the changes of the enclosing script or transaction.
    pub fn fatal(message: impl fmt::Display) -> Self {
        Self { is_fatal: true, ..Self::new(message) }
    }

    /// The error of a write that did not run because this node is not the primary.
    #[must_use]
    pub fn read_only() -> Self {
        Self::fatal("READONLY You can't write against a read only replica.")
    }

    /// The error of a command that did not run because the node's memory budget is exhausted.
    #[must_use]
    pub fn out_of_memory() -> Self {
        Self::fatal("OOM the node has no memory left for this request (limits.max_buffered_bytes)")
    }

    /// Returns the first word of the message.
    #[must_use]
    pub fn code(&self) -> &str {
        self.message.split(' ').next().unwrap_or_default()
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Creates an error with the code `ERR`.
    pub(crate) fn generic(message: impl fmt::Display) -> Self {
        Self::new(format_args!("ERR {message}"))
    }

    pub(crate) fn syntax() -> Self {
        Self::generic("syntax error")
    }

    pub(crate) fn arity(command: &str) -> Self {
        Self::generic(format_args!("wrong number of arguments for '{command}' command"))
    }

    pub(crate) fn wrong_type() -> Self {
        Self::new("WRONGTYPE Operation against a key holding the wrong kind of value")
    }

    pub(crate) fn disk_full() -> Self {
        Self::fatal("OOM command not allowed when the disk is full; delete keys or add free space")
    }

    pub(crate) fn too_large(what: &str, max: usize) -> Self {
        Self::fatal(format_args!("ERR {what} would exceed {max} bytes; nothing was changed"))
    }

    /// Like [`Self::too_large`], for a limit that grows with the memory budget.
    pub(crate) fn over_budget(what: &str, max: usize) -> Self {
        let error = Self::too_large(what, max);
        Self::lacks_memory(format_args!("{error} (see limits.max_buffered_bytes)"))
    }

    /// Creates a fatal error after which the command may start again with the memory budget.
    pub(crate) fn lacks_memory(message: impl fmt::Display) -> Self {
        Self { needs_budget: true, ..Self::fatal(message) }
    }

    pub(crate) fn subcommand(command: &str, name: &[u8]) -> Self {
        Self::generic(format_args!("unknown subcommand '{}' of {command}", excerpt(name)))
    }
}

/// Returns the error for a header or a page that is unreadable, or that names a missing record.
pub(crate) fn corrupt() -> Error {
    Error::fatal(
        "ERR the records of the collection are corrupt, or were written by a newer version",
    )
}

/// Returns the start of a client's bytes as printable text.
pub(crate) fn excerpt(bytes: &[u8]) -> impl fmt::Display {
    bytes[..bytes.len().min(128)].escape_ascii()
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
