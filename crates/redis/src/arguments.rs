//! The arguments of a command: their number, their names and their options.
//!
//! A command first names its positional arguments, with [`Arguments::exactly`] or
//! [`Arguments::take`], and then reads its options with [`Arguments::next_option`]. Nothing here
//! allocates, except for an error.

use bytes::Bytes;

use crate::error::{Error, Result};

/// No command and no option has a longer name.
const MAX_KEYWORD_BYTES: usize = 32;

/// The number of arguments that follow the name of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Arity {
    Exactly(u8),
    AtLeast(u8),
}

impl Arity {
    /// Checks a `request`, which starts with the name of `command`.
    pub(crate) fn check(self, command: &'static str, request: &[Bytes]) -> Result<()> {
        let count = Arguments::of_request(command, request).len();
        let is_valid = match self {
            Self::Exactly(expected) => count == usize::from(expected),
            Self::AtLeast(minimum) => count >= usize::from(minimum),
        };
        if is_valid { Ok(()) } else { Err(Error::arity(command)) }
    }

    /// Returns the arity as `COMMAND` reports it: it counts the name, and a minimum is negative.
    pub(crate) fn reported(self) -> i64 {
        match self {
            Self::Exactly(expected) => i64::from(expected) + 1,
            Self::AtLeast(minimum) => -(i64::from(minimum) + 1),
        }
    }
}

/// The name of a command, a subcommand or an option in lower case, stored without an allocation.
pub(crate) struct Keyword {
    buffer: [u8; MAX_KEYWORD_BYTES],
    len: usize,
}

impl Keyword {
    /// An argument that is too long, or is not text, yields the empty keyword, which names nothing.
    pub(crate) fn new(argument: &[u8]) -> Self {
        let mut keyword = Self { buffer: [0; MAX_KEYWORD_BYTES], len: 0 };
        if let Some(used) = keyword.buffer.get_mut(..argument.len()) {
            used.copy_from_slice(argument);
            used.make_ascii_lowercase();
            keyword.len = argument.len();
        }
        keyword
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.buffer[..self.len]).unwrap_or_default()
    }
}

/// A cursor over the arguments that follow the name of a command.
#[derive(Clone, Copy)]
pub(crate) struct Arguments<'a> {
    command: &'static str,
    unread: &'a [Bytes],
}

impl<'a> Arguments<'a> {
    /// `request` starts with the name of `command`, in the client's spelling.
    pub(crate) fn of_request(command: &'static str, request: &'a [Bytes]) -> Self {
        Self { command, unread: request.get(1..).unwrap_or_default() }
    }

    /// Returns the name of the command in lower case.
    pub(crate) const fn command(self) -> &'static str {
        self.command
    }

    /// Returns the number of unread arguments.
    pub(crate) const fn len(self) -> usize {
        self.unread.len()
    }

    /// Returns the error for a wrong number of arguments.
    pub(crate) fn arity_error(self) -> Error {
        Error::arity(self.command)
    }

    /// Returns the unread arguments, of which there must be `N`.
    pub(crate) fn exactly<const N: usize>(self) -> Result<&'a [Bytes; N]> {
        self.unread.try_into().map_err(|_| self.arity_error())
    }

    /// Reads the next `N` positional arguments.
    pub(crate) fn take<const N: usize>(&mut self) -> Result<&'a [Bytes; N]> {
        self.next_chunk().ok_or_else(|| self.arity_error())
    }

    /// Returns all unread arguments.
    pub(crate) const fn rest(self) -> &'a [Bytes] {
        self.unread
    }

    /// Returns the unread arguments in pairs, such as keys and their values.
    pub(crate) fn pairs(self) -> Result<&'a [[Bytes; 2]]> {
        match self.unread.as_chunks() {
            (pairs, []) => Ok(pairs),
            _ => Err(self.arity_error()),
        }
    }

    /// Returns an optional last argument. A further argument is a syntax error.
    pub(crate) fn optional(self) -> Result<Option<&'a Bytes>> {
        match self.unread {
            [] => Ok(None),
            [argument] => Ok(Some(argument)),
            _ => Err(Error::syntax()),
        }
    }

    /// Reads the next argument, if there is one.
    pub(crate) fn next_argument(&mut self) -> Option<&'a Bytes> {
        self.unread.split_off_first()
    }

    /// Reads the next `count` arguments, if there are that many.
    pub(crate) fn next_arguments(&mut self, count: usize) -> Option<&'a [Bytes]> {
        self.unread.split_off(..count)
    }

    /// Reads the name of the next option, if there is one.
    pub(crate) fn next_option(&mut self) -> Option<Keyword> {
        self.next_argument().map(|argument| Keyword::new(argument))
    }

    /// Returns the next argument as the name of an option, and leaves it unread.
    pub(crate) fn peek_option(self) -> Option<Keyword> {
        self.unread.first().map(|argument| Keyword::new(argument))
    }

    /// Reads the `N` values of the option that was just read. A missing value is a syntax error.
    pub(crate) fn option_values<const N: usize>(&mut self) -> Result<&'a [Bytes; N]> {
        self.next_chunk().ok_or_else(Error::syntax)
    }

    fn next_chunk<const N: usize>(&mut self) -> Option<&'a [Bytes; N]> {
        let (chunk, rest) = self.unread.split_first_chunk()?;
        self.unread = rest;
        Some(chunk)
    }
}
