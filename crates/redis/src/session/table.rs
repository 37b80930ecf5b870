//! Finds a command by its name, among the tables of all four kinds of commands.

use super::transaction::TransactionCommand;
use super::{LocalCommand, connection, sentinel, server, subscriptions, transaction};
use crate::arguments::{Arity, Keyword};
use crate::commands::{self, Command};
use crate::script::{self, ScriptCommand};

const LOCAL_TABLES: [&[LocalCommand]; 4] =
    [connection::COMMANDS, server::COMMANDS, sentinel::COMMANDS, subscriptions::COMMANDS];

/// A command of any kind.
#[derive(Clone, Copy)]
pub(crate) enum AnyCommand {
    Keyed(&'static Command),
    Local(&'static LocalCommand),
    Transaction(&'static TransactionCommand),
    Script(&'static ScriptCommand),
}

impl AnyCommand {
    /// Returns all commands, in the order in which `COMMAND` lists them.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        commands::all().map(Self::Keyed).chain(Self::without_keys())
    }

    pub(super) fn find(name: &Keyword) -> Option<Self> {
        if let Some(command) = commands::find(name) {
            return Some(Self::Keyed(command));
        }
        let name = name.as_str();
        Self::without_keys().find(|command| command.name() == name)
    }

    fn without_keys() -> impl Iterator<Item = Self> {
        let local = LOCAL_TABLES.into_iter().flatten().map(Self::Local);
        let transactions = transaction::COMMANDS.iter().map(Self::Transaction);
        let scripts = script::COMMANDS.iter().map(Self::Script);
        local.chain(transactions).chain(scripts)
    }

    /// Returns the name in lower case.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Keyed(command) => command.name,
            Self::Local(command) => command.name,
            Self::Transaction(command) => command.name,
            Self::Script(command) => command.name,
        }
    }

    pub(crate) const fn arity(self) -> Arity {
        match self {
            Self::Keyed(command) => command.arity,
            Self::Local(command) => command.arity,
            Self::Transaction(command) => command.arity,
            Self::Script(command) => command.arity,
        }
    }

    /// Returns whether `COMMAND` reports the flag `write`.
    pub(super) const fn writes(self) -> bool {
        matches!(self, Self::Keyed(command) if command.effect.writes())
    }
}
