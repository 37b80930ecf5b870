//! `SLOWLOG` and `SCRIPT KILL`. The session runs them, so they never wait behind a slow command.

use bytes::Bytes;

use super::{LocalCommand, Node, Session};
use crate::arguments::{Arguments, Keyword};
use crate::deadline::not_busy;
use crate::error::{Error, Result};
use crate::number::integer;
use crate::reply::Reply;
use crate::slow_log::{SlowCommand, SlowLog};

const DEFAULT_ENTRIES: usize = 10;
const HELP: &[&str] = &[
    "SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET [<count>]",
    "    Return the newest <count> entries (default: 10, -1 for all). Each has an id, a timestamp,",
    "    the duration in microseconds, the arguments, and the client's address and name.",
    "LEN",
    "    Return the number of entries.",
    "RESET",
    "    Remove the entries.",
    "HELP",
    "    Print this help.",
];

pub(super) fn slow_log(node: &dyn Node) -> Result<&SlowLog> {
    let shared = node.shared().ok_or_else(|| Error::generic("this node has no slow log"))?;
    Ok(&shared.slow_log)
}

/// `SLOWLOG <GET [count] | LEN | RESET | HELP>`
pub(super) fn slowlog(
    session: &mut Session,
    node: &mut dyn Node,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    let log = slow_log(node)?;
    let access = &session.context.access;
    match (Keyword::new(subcommand).as_str(), arguments.rest()) {
        ("get", []) => Ok(Reply::Array(log.newest(access, DEFAULT_ENTRIES))),
        ("get", [count]) => Ok(Reply::Array(log.newest(access, parse_count(count)?))),
        ("len", []) => Ok(log.count(access).into()),
        ("reset", []) => {
            // `DISCARD` could not undo it.
            session.reject_in_transaction()?;
            log.reset(access);
            Ok(Reply::OK)
        }
        ("help", []) => {
            Ok(Reply::Array(HELP.iter().map(|&line| Reply::Status(line.into())).collect()))
        }
        (name @ ("get" | "len" | "reset" | "help"), _) => {
            Err(Error::arity(&format!("slowlog|{name}")))
        }
        _ => Err(Error::subcommand("SLOWLOG", subcommand)),
    }
}

fn parse_count(count: &[u8]) -> Result<usize> {
    match integer(count) {
        Ok(count @ -1..) => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(Error::generic("count should be greater than or equal to -1")),
    }
}

impl Session {
    /// Runs a local command, and logs it if it is slow.
    pub(super) fn run_timed(
        &mut self,
        command: &LocalCommand,
        request: &[Bytes],
        node: &mut dyn Node,
    ) -> Result<Reply> {
        let started = node.shared().map(|shared| shared.resources.now());
        // A command that fails can have a password, such as `CONFIG SET requirepass`.
        let reply = (command.run)(self, node, Arguments::of_request(command.name, request))?;
        let Some((shared, started)) = node.shared().zip(started) else { return Ok(reply) };
        let duration = shared.resources.now() - started;
        if shared.slow_log.is_slow(duration)
            && self.is_authenticated
            && self.transaction.is_none()
            && !matches!(command.name, "auth" | "hello")
        {
            let words: Vec<&[u8]> = request.iter().map(|word| &word[..]).collect();
            let slow = SlowCommand::new(&self.context, &words, node.unix_ms(), duration);
            let address = node.own_client().map(|client| client.address).unwrap_or_default();
            shared.slow_log.add(slow, &address, self.name.as_deref().unwrap_or_default());
        }
        Ok(reply)
    }

    /// Returns whether `request`, which is for `command`, is `SCRIPT KILL` outside a transaction.
    pub(super) fn is_script_kill(&self, command: &str, request: &[Bytes]) -> bool {
        command == "script"
            && self.transaction.is_none()
            && matches!(request, [_, subcommand] if subcommand.eq_ignore_ascii_case(b"kill"))
    }

    pub(super) fn kill_script(&self, node: &dyn Node) -> Result<Reply> {
        let shared = node.shared().ok_or_else(not_busy)?;
        shared.long_commands.kill_script(&self.context.access)?;
        Ok(Reply::OK)
    }
}
