//! The commands that describe the server.

use bytes::Bytes;

use super::InMulti::Queued;
use super::{AnyCommand, LocalCommand, Node, Session, Topology};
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
    LocalCommand { name: "command", arity: AtLeast(0), in_multi: Queued, run: command },
    LocalCommand { name: "config", arity: AtLeast(1), in_multi: Queued, run: config },
];

/// A section of the reply to `INFO`.
struct InfoSection {
    title: &'static str,
    /// Each has the form `name:value`.
    lines: Vec<String>,
}

impl InfoSection {
    fn constant(title: &'static str, lines: &[&str]) -> Self {
        Self { title, lines: lines.iter().copied().map(str::to_owned).collect() }
    }

    fn is_selected_by(&self, argument: &[u8]) -> bool {
        let name = Keyword::new(argument);
        matches!(name.as_str(), "all" | "default" | "everything")
            || name.as_str().eq_ignore_ascii_case(self.title)
    }
}

/// `INFO [section ...]`
fn info(_: &mut Session, node: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let selection = arguments.rest();
    let mut texts = Vec::new();
    for section in info_sections(&node.topology()) {
        if selection.is_empty() || selection.iter().any(|name| section.is_selected_by(name)) {
            texts.push(format!("# {}\r\n{}\r\n", section.title, section.lines.join("\r\n")));
        }
    }
    Ok(Reply::Text(texts.join("\r\n")))
}

fn info_sections(topology: &Topology) -> [InfoSection; 6] {
    let server = vec![
        format!("redis_version:{VERSION}"),
        "server_name:quartet".to_owned(),
        format!("quartet_version:{}", env!("CARGO_PKG_VERSION")),
        "redis_mode:standalone".to_owned(),
        format!("uptime_in_seconds:{}", topology.uptime_seconds),
    ];
    let clients = vec![
        format!("connected_clients:{}", topology.connections),
        format!("blocked_clients:{}", topology.blocked_clients),
    ];
    [
        InfoSection { title: "Server", lines: server },
        InfoSection { title: "Clients", lines: clients },
        InfoSection::constant("Memory", &["maxmemory:0", "maxmemory_policy:noeviction"]),
        InfoSection::constant("Persistence", &["loading:0", "aof_enabled:1"]),
        InfoSection { title: "Replication", lines: replication_lines(topology) },
        InfoSection::constant("Cluster", &["cluster_enabled:0"]),
    ]
}

fn replication_lines(topology: &Topology) -> Vec<String> {
    let mut lines = Vec::new();
    if topology.is_primary() {
        lines.push("role:master".to_owned());
        lines.push(format!("connected_slaves:{}", topology.reachable_replicas().count()));
        for (number, replica) in topology.reachable_replicas().enumerate() {
            let address = format!("ip={},port={}", replica.host, replica.port);
            lines.push(format!("slave{number}:{address},state=online"));
        }
    } else if let Some(primary) = topology.primary_member() {
        lines.push("role:slave".to_owned());
        lines.push(format!("master_host:{}", primary.host));
        lines.push(format!("master_port:{}", primary.port));
        lines.push("master_link_status:up".to_owned());
    } else {
        lines.push("role:slave".to_owned());
        lines.push("master_link_status:down".to_owned());
    }
    lines.push(format!("master_repl_offset:{}", topology.offset));
    lines
}

/// `ROLE`
fn role(_: &mut Session, node: &mut dyn Node, _: Arguments<'_>) -> Result<Reply> {
    let topology = node.topology();
    let offset = Reply::Integer(topology.offset.cast_signed());
    if topology.is_primary() {
        let replicas = topology.reachable_replicas().map(|replica| {
            let unknown_offset = Reply::text(0);
            Reply::Array(vec![
                Reply::text(&replica.host),
                Reply::text(replica.port),
                unknown_offset,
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

/// `CONFIG GET pattern [pattern ...]`
fn config(_: &mut Session, _: &mut dyn Node, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    let patterns = arguments.rest();
    if Keyword::new(subcommand).as_str() != "get" || patterns.is_empty() {
        return Err(Error::generic(
            "only CONFIG GET is supported; settings are in the replica's configuration",
        ));
    }
    let settings = [
        ("appendonly", Reply::text("yes")),
        ("appendfsync", Reply::text("always")),
        ("save", Reply::text("")),
        ("databases", Reply::text(DATABASES)),
        ("maxmemory", Reply::text(0)),
        ("maxmemory-policy", Reply::text("noeviction")),
    ];
    let is_selected = |name: &str| {
        let mut lowercase_patterns = patterns.iter().map(|pattern| Keyword::new(pattern));
        lowercase_patterns
            .any(|pattern| glob::matches(pattern.as_str().as_bytes(), name.as_bytes()))
    };
    Ok(Reply::map(settings.into_iter().filter(|(name, _)| is_selected(name))))
}
