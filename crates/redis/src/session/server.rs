//! The commands that describe the server.

use std::fmt::Write as _;

use bytes::Bytes;

use super::InMulti::Queued;
use super::{Local, Node, Session, TRANSACTION_COMMANDS, Topology, local_commands};
use crate::commands::{self, word};
use crate::error::{Error, Result};
use crate::number::integer;
use crate::reply::Reply;
use crate::{DATABASES, glob, script};

/// The version of Redis whose commands and options clients may use.
pub(super) const VERSION: &str = "7.2.0";

pub(super) const COMMANDS: &[Local] = &[
    Local("info", -1, Queued, |_, node, it| Ok(info(&node.topology(), &it[1..]))),
    Local("role", 1, Queued, |_, node, _| Ok(role(&node.topology()))),
    // Every earlier write of the connection has reached its level before this reply is sent.
    Local("wait", 3, Queued, |_, node, it| {
        integer(&it[1]).and(integer(&it[2])).map(|_| node.topology().acknowledging_replicas.into())
    }),
    Local("command", -1, Queued, command),
    Local("config", -2, Queued, config),
];

fn replication(topology: &Topology) -> String {
    let mut text = String::new();
    if topology.is_primary() {
        let replicas: Vec<_> = topology.replicas().filter(|it| !it.is_down).collect();
        let _ = write!(text, "role:master connected_slaves:{}", replicas.len());
        for (number, it) in replicas.into_iter().enumerate() {
            let _ = write!(text, " slave{number}:ip={},port={},state=online", it.host, it.port);
        }
    } else if let Some(it) = topology.primary_member() {
        text = format!(
            "role:slave master_host:{} master_port:{} master_link_status:up",
            it.host, it.port
        );
    } else {
        text += "role:slave master_link_status:down";
    }
    format!("{text} master_repl_offset:{}", topology.offset)
}

fn info(topology: &Topology, wanted: &[Bytes]) -> Reply {
    let (own, uptime) = (env!("CARGO_PKG_VERSION"), topology.uptime_seconds);
    let server = format!(
        "redis_version:{VERSION} server_name:quartet quartet_version:{own} redis_mode:standalone \
         uptime_in_seconds:{uptime}"
    );
    let sections = [
        ("Server", server),
        ("Clients", format!("connected_clients:{}", topology.connections)),
        ("Memory", "maxmemory:0 maxmemory_policy:noeviction".to_owned()),
        ("Persistence", "loading:0 aof_enabled:1".to_owned()),
        ("Replication", replication(topology)),
        ("Cluster", "cluster_enabled:0".to_owned()),
    ];
    let is_wanted = |name: &str| {
        let selects = |it: &Bytes| {
            [name, "all", "default", "everything"]
                .iter()
                .any(|name| word(it).eq_ignore_ascii_case(name))
        };
        wanted.is_empty() || wanted.iter().any(selects)
    };
    let sections = sections.iter().filter(|(name, _)| is_wanted(name));
    let sections =
        sections.map(|(name, fields)| format!("# {name}\r\n{}\r\n", fields.replace(' ', "\r\n")));
    Reply::Text(Vec::from_iter(sections).join("\r\n"))
}

fn role(topology: &Topology) -> Reply {
    let offset = Reply::Integer(topology.offset.cast_signed());
    if topology.is_primary() {
        let replicas = topology.replicas().filter(|it| !it.is_down);
        let replicas = replicas.map(|it| {
            Reply::Array(vec![Reply::text(&it.host), Reply::text(it.port), Reply::text(0)])
        });
        return Reply::Array(vec![Reply::text("master"), offset, Reply::Array(replicas.collect())]);
    }
    let (host, port, state) = match topology.primary_member() {
        Some(primary) => (&*primary.host, primary.port, "connected"),
        None => ("", 0, "connect"),
    };
    Reply::Array(vec![
        Reply::text("slave"),
        Reply::text(host),
        Reply::Integer(port.into()),
        Reply::text(state),
        offset,
    ])
}

/// Only Cluster clients need the positions of keys, so no command lists any.
fn command(_: &mut Session, _: &mut dyn Node, arguments: &[Bytes]) -> Result<Reply> {
    let keyed = commands::all().map(|it| (it.name, it.arity, it.writes));
    let local =
        local_commands().map(|it| (it.0, it.1)).chain(TRANSACTION_COMMANDS).chain(script::COMMANDS);
    let all: Vec<_> = keyed.chain(local.map(|(name, arity)| (name, arity, false))).collect();
    let describe = |&(name, arity, writes): &(&str, i8, bool)| {
        let flags = Reply::Set(Vec::from_iter(writes.then(|| Reply::Status("write".into()))));
        let fields = [Reply::text(name), Reply::Integer(arity.into()), flags].into_iter();
        Reply::Array(fields.chain([0; 3].map(Reply::Integer)).collect())
    };
    let Some(subcommand) = arguments.get(1) else {
        return Ok(Reply::Array(all.iter().map(describe).collect()));
    };
    match (&*word(subcommand), &arguments[2..]) {
        ("count", []) => Ok(all.len().into()),
        ("list", []) => Ok(Reply::Array(all.iter().map(|it| Reply::text(it.0)).collect())),
        ("info", names) if names.len() <= all.len() => {
            let find = |name: &Bytes| {
                all.iter().find(|it| *it.0 == *word(name)).map_or(Reply::Null, describe)
            };
            Ok(Reply::Array(names.iter().map(find).collect()))
        }
        // After this error for `COMMAND DOCS`, redis-cli uses its own help.
        _ => Err(Error::subcommand("COMMAND", subcommand)),
    }
}

fn config(_: &mut Session, _: &mut dyn Node, arguments: &[Bytes]) -> Result<Reply> {
    if *word(&arguments[1]) != *"get" || arguments.len() < 3 {
        return Err(Error::generic(
            "only CONFIG GET is supported; settings are in the replica's configuration",
        ));
    }
    let settings = [
        ["appendonly", "yes"],
        ["appendfsync", "always"],
        ["save", ""],
        ["databases", &DATABASES.to_string()],
        ["maxmemory", "0"],
        ["maxmemory-policy", "noeviction"],
    ];
    let is_wanted = |[name, _]: &&[&str; 2]| {
        arguments[2..].iter().any(|it| glob::matches(word(it).as_bytes(), name.as_bytes()))
    };
    Ok(Reply::Map(settings.iter().filter(is_wanted).flatten().map(Reply::text).collect()))
}
