//! Sentinel's discovery commands and events. Every node answers for its own group, and the
//! replica's election decides the primary.
//!
//! <https://redis.io/docs/latest/develop/reference/sentinel-clients/>

use bytes::Bytes;

use super::InMulti::Rejected;
use super::{Local, Member, Node, Session, Topology};
use crate::commands::unsupported::PUB_SUB;
use crate::commands::word;
use crate::error::{Error, Result};
use crate::glob;
use crate::reply::Reply;

const MAX_SUBSCRIPTIONS: usize = 64;
const MAX_CHANNEL_BYTES: usize = 64;

pub(super) const COMMANDS: &[Local] = &[
    Local("sentinel", -2, Rejected, sentinel),
    Local("subscribe", -2, Rejected, |session, _, it| subscribe(session, it, false)),
    Local("psubscribe", -2, Rejected, |session, _, it| subscribe(session, it, true)),
    Local("unsubscribe", -1, Rejected, |session, _, it| Ok(unsubscribe(session, it, false))),
    Local("punsubscribe", -1, Rejected, |session, _, it| Ok(unsubscribe(session, it, true))),
];

fn describe(name: &str, member: &Member, role: &str, more: &[(&str, &dyn ToString)]) -> Reply {
    let flags = format!(
        "{}{role}{}",
        if member.is_down { "s_down," } else { "" },
        if member.is_down { ",disconnected" } else { "" }
    );
    let fields: [(_, &dyn ToString); 5] = [
        ("name", &name),
        ("ip", &member.host),
        ("port", &member.port),
        ("runid", &member.name),
        ("flags", &flags),
    ];
    let field =
        |(name, value): &(&str, &dyn ToString)| [Reply::text(name), Reply::text(value.to_string())];
    Reply::Map(fields.iter().chain(more).flat_map(field).collect())
}

fn master(topology: &Topology) -> Option<Reply> {
    let (primary, others) = (topology.primary_member()?, topology.members.len() - 1);
    let more: [(_, &dyn ToString); 5] = [
        ("role-reported", &"master"),
        ("config-epoch", &topology.epoch),
        ("num-slaves", &others),
        ("num-other-sentinels", &others),
        ("quorum", &(topology.members.len() / 2 + 1)),
    ];
    Some(describe(&topology.group, primary, "master", &more))
}

fn sentinel(session: &mut Session, node: &mut dyn Node, arguments: &[Bytes]) -> Result<Reply> {
    session.uses_sentinel = true;
    let (topology, subcommand) = (node.topology(), word(&arguments[1]));
    let address = |member: &Member| format!("{}:{}", member.host, member.port);
    let is_other_group = arguments.get(2).is_some_and(|name| *name != topology.group);
    match (&*subcommand, arguments.len()) {
        // Without a primary in the reply, a client asks the next node.
        ("masters", 2) => Ok(Reply::Array(Vec::from_iter(master(&topology)))),
        ("get-master-addr-by-name", 3) => {
            Ok(match topology.primary_member().filter(|_| !is_other_group) {
                Some(primary) => {
                    Reply::Array(vec![Reply::text(&primary.host), Reply::text(primary.port)])
                }
                None => Reply::NullArray,
            })
        }
        ("master" | "replicas" | "slaves" | "sentinels", 3) if is_other_group => {
            Err(Error::generic("No such master with that name"))
        }
        ("master", 3) => {
            master(&topology).ok_or_else(|| Error::generic("this node knows of no primary"))
        }
        ("replicas" | "slaves", 3) => {
            let primary = topology.primary_member().cloned().unwrap_or_default();
            let status = if topology.primary.is_some() { "ok" } else { "err" };
            let more: [(_, &dyn ToString); 4] = [
                ("role-reported", &"slave"),
                ("master-link-status", &status),
                ("master-host", &primary.host),
                ("master-port", &primary.port),
            ];
            Ok(Reply::Array(
                topology.replicas().map(|it| describe(&address(it), it, "slave", &more)).collect(),
            ))
        }
        ("sentinels", 3) => {
            let others = topology.members.iter().filter(|member| member.name != topology.node);
            Ok(Reply::Array(others.map(|it| describe(&address(it), it, "sentinel", &[])).collect()))
        }
        _ => Err(Error::subcommand("SENTINEL", &arguments[1])),
    }
}

pub(super) fn check_subscribed_command(command: &str) -> Result<()> {
    let is_allowed = command.ends_with("subscribe") || matches!(command, "ping" | "quit");
    let message = "only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context";
    is_allowed.then_some(()).ok_or_else(|| Error::generic(message))
}

fn confirmation(session: &Session, command: &[u8], channel: Option<Bytes>) -> Reply {
    Reply::Push(vec![
        Reply::text(&*word(command)),
        channel.into(),
        session.subscriptions.len().into(),
    ])
}

/// Only Sentinel's channels exist, so that an application that needs Pub/Sub fails visibly.
fn subscribe(session: &mut Session, arguments: &[Bytes], is_pattern: bool) -> Result<Reply> {
    let is_event = |channel: &Bytes| {
        let has_sign =
            ["+", "-", "[-+]", "[+-]"].iter().any(|it| channel.starts_with(it.as_bytes()));
        channel.len() <= MAX_CHANNEL_BYTES
            && (has_sign || is_pattern && session.uses_sentinel && channel == "*")
    };
    let channels = &arguments[1..];
    if !channels.iter().all(is_event)
        || session.subscriptions.len() + channels.len() > MAX_SUBSCRIPTIONS
    {
        return Err(Error::generic(PUB_SUB));
    }
    let add = |channel: &Bytes| {
        session.subscriptions.insert((is_pattern, channel.clone()));
        confirmation(session, &arguments[0], Some(channel.clone()))
    };
    Ok(Reply::Several(channels.iter().map(add).collect()))
}

fn unsubscribe(session: &mut Session, arguments: &[Bytes], is_pattern: bool) -> Reply {
    if arguments.len() > 1 + MAX_SUBSCRIPTIONS {
        return Reply::Error(Error::generic(PUB_SUB));
    }
    let mut channels = arguments[1..].to_vec();
    if channels.is_empty() {
        channels.extend(
            session.subscriptions.iter().filter(|it| it.0 == is_pattern).map(|it| it.1.clone()),
        );
    }
    if channels.is_empty() {
        return confirmation(session, &arguments[0], None);
    }
    let remove = |channel: Bytes| {
        session.subscriptions.remove(&(is_pattern, channel.clone()));
        confirmation(session, &arguments[0], Some(channel))
    };
    Reply::Several(channels.into_iter().map(remove).collect())
}

impl Session {
    /// Appends Sentinel's events for a change of the primary to `out`, if the client has subscribed.
    pub fn announce_switch(&self, group: &str, old: &Member, new: &Member, out: &mut Vec<u8>) {
        let [old, new] = [old, new].map(|it| format!("{} {}", it.host, it.port));
        let events = [
            ("+switch-master", format!("{group} {old} {new}")),
            ("+slave", format!("slave {} {old} @ {group} {new}", old.replace(' ', ":"))),
        ];
        for (channel, message) in events {
            for (is_pattern, subscription) in &self.subscriptions {
                let start = match is_pattern {
                    false if subscription == channel => vec!["message".into()],
                    true if glob::matches(subscription, channel.as_bytes()) => {
                        vec!["pmessage".into(), subscription.clone()]
                    }
                    _ => continue,
                };
                let fields = start.into_iter().chain([channel.into(), message.clone().into()]);
                Reply::Push(Reply::bulks(fields)).encode(self.context.protocol, out);
            }
        }
    }
}
