//! The commands that describe the server.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::InMulti::Queued;
use super::config_set::{self, EVENT_FLAGS, SLOW_LOG_LEN, SLOW_LOG_THRESHOLD};
use super::info::info;
use super::slow_commands::{slow_log, slowlog};
use super::{AnyCommand, LocalCommand, Node, Session};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::number::integer;
use crate::reply::Reply;
use crate::{DATABASES, glob};

/// The version of Redis whose commands and options clients may use.
pub(super) const VERSION: &str = "7.2.0";

pub(super) const COMMANDS: &[LocalCommand] = &[
    LocalCommand { name: "info", arity: AtLeast(0), in_multi: Queued, run: info },
    LocalCommand { name: "role", arity: Exactly(0), in_multi: Queued, run: role },
    LocalCommand { name: "wait", arity: Exactly(2), in_multi: Queued, run: wait },
    LocalCommand { name: "waitaof", arity: Exactly(3), in_multi: Queued, run: waitaof },
    LocalCommand { name: "command", arity: AtLeast(0), in_multi: Queued, run: command },
    LocalCommand { name: "config", arity: AtLeast(1), in_multi: Queued, run: config },
    LocalCommand { name: "slowlog", arity: AtLeast(1), in_multi: Queued, run: slowlog },
];

/// `ROLE`
fn role(_: &mut Session, node: &mut dyn Node, _: Arguments<'_>) -> Result<Reply> {
    let topology = node.topology();
    let offset = Reply::Integer(topology.offset.cast_signed());
    if topology.is_primary() {
        let replicas = topology.reachable_replicas().map(|replica| {
            Reply::Array(vec![
                Reply::text(&replica.host),
                Reply::text(replica.port),
                Reply::text(replica.offset.unwrap_or(0)),
            ])
        });
        let replicas = Reply::Array(replicas.collect());
        return Ok(Reply::Array(vec![Reply::text("master"), offset, replicas]));
    }
    let primary = topology.primary_member();
    let host = primary.map_or("", |primary| &primary.host);
    let port = primary.map_or(0, |primary| primary.port);
    let link_state = if primary.is_some() { "connected" } else { "connect" };
    Ok(Reply::Array(vec![
        Reply::text("slave"),
        Reply::text(host),
        Reply::Integer(port.into()),
        Reply::text(link_state),
        offset,
    ]))
}

/// `WAIT replicas timeout`
///
/// It never waits, because every earlier write of the connection has reached its ack level before
/// this reply is sent.
fn wait(_: &mut Session, node: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let [replicas, timeout] = arguments.exactly()?;
    integer(replicas)?;
    integer(timeout)?;
    Ok(node.topology().acknowledging_replicas.into())
}

/// `WAITAOF local replicas timeout`
///
/// Like `WAIT`, it never waits. The primary syncs every write before its reply.
fn waitaof(_: &mut Session, node: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    for number in arguments.rest() {
        integer(number)?;
    }
    let synced_locally = Reply::Integer(1);
    Ok(Reply::Array(vec![synced_locally, node.topology().syncing_replicas.into()]))
}

/// `COMMAND [COUNT | LIST | INFO [name ...]]`
fn command(_: &mut Session, _: &mut dyn Node, mut arguments: Arguments<'_>) -> Result<Reply> {
    let Some(subcommand) = arguments.next_argument() else {
        return Ok(Reply::Array(AnyCommand::all().map(describe_command).collect()));
    };
    let command_count = AnyCommand::all().count();
    match (Keyword::new(subcommand).as_str(), arguments.rest()) {
        ("count", []) => Ok(command_count.into()),
        ("list", []) => {
            Ok(Reply::Array(AnyCommand::all().map(AnyCommand::name).map(Reply::text).collect()))
        }
        ("info", names) if names.len() <= command_count => {
            let describe = |name: &Bytes| {
                AnyCommand::find(&Keyword::new(name)).map_or(Reply::Null, describe_command)
            };
            Ok(Reply::Array(names.iter().map(describe).collect()))
        }
        // After this error for `COMMAND DOCS`, redis-cli uses its own help.
        _ => Err(Error::subcommand("COMMAND", subcommand)),
    }
}

fn describe_command(command: AnyCommand) -> Reply {
    let flags = if command.writes() { vec![Reply::Status("write".into())] } else { Vec::new() };
    // Only Cluster clients need the positions of keys, so no command lists any.
    let first_key = Reply::Integer(0);
    let last_key = Reply::Integer(0);
    let key_step = Reply::Integer(0);
    Reply::Array(vec![
        Reply::text(command.name()),
        Reply::Integer(command.arity().reported()),
        Reply::Set(flags),
        first_key,
        last_key,
        key_step,
    ])
}

/// `CONFIG GET pattern [pattern ...]` and `CONFIG SET name value`
fn config(
    session: &mut Session,
    node: &mut dyn Node,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    if Keyword::new(subcommand).as_str() == "set" {
        return config_set::set(session, node, arguments);
    }
    let patterns = arguments.rest();
    if Keyword::new(subcommand).as_str() != "get" || patterns.is_empty() {
        return Err(Error::generic(
            "only CONFIG GET and CONFIG SET are supported; settings are in the replica's configuration",
        ));
    }
    let topology = node.topology();
    let mut settings = vec![
        ("appendonly", Reply::text("yes")),
        ("appendfsync", Reply::text("always")),
        ("save", Reply::text("")),
        ("databases", Reply::text(DATABASES)),
        ("maxclients", Reply::text(topology.max_connections)),
        ("maxmemory", Reply::text(topology.eviction_limit.unwrap_or(0))),
        ("maxmemory-policy", Reply::text(topology.eviction_policy())),
        (EVENT_FLAGS, Reply::text(topology.event_flags)),
    ];
    if let Ok(log) = slow_log(node) {
        settings.push((SLOW_LOG_THRESHOLD, Reply::text(log.threshold_us.load(Relaxed))));
        settings.push((SLOW_LOG_LEN, Reply::text(log.max_len.load(Relaxed))));
    }
    let is_selected = |name: &str| {
        let mut lowercase_patterns = patterns.iter().map(|pattern| Keyword::new(pattern));
        lowercase_patterns
            .any(|pattern| glob::matches(pattern.as_str().as_bytes(), name.as_bytes()))
    };
    Ok(Reply::map(settings.into_iter().filter(|(name, _)| is_selected(name))))
}
