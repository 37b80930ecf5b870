//! `PUBLISH`, `SPUBLISH` and `PUBSUB`. They use no keys, but transactions and scripts can run them.
//!
//! As in Redis, their counts cover the subscribers of one node.

use bytes::Bytes;

use super::{Command, Effect};
use crate::access::Role;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::pubsub::{Message, MessageKind, Selector, check_name};
use crate::reply::Reply;
use crate::{MAX_VALUE_BYTES, glob};

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "publish", arity: Exactly(2), effect: Effect::Publish, run: publish },
    Command { name: "spublish", arity: Exactly(2), effect: Effect::Publish, run: spublish },
    Command { name: "pubsub", arity: AtLeast(1), effect: Effect::Inspect, run: pubsub },
];

const HELP: [&str; 6] = [
    "PUBSUB <subcommand> [<arg> ...]. The results cover the subscribers of this node.",
    "CHANNELS [<pattern>]: lists the channels that have subscribers.",
    "NUMSUB [<channel> ...]: counts the subscribers of each channel.",
    "NUMPAT: counts the distinct patterns that have subscribers.",
    "SHARDCHANNELS [<pattern>]: lists the shard channels that have subscribers.",
    "SHARDNUMSUB [<channel> ...]: counts the subscribers of each shard channel.",
];

/// `PUBLISH channel message`
fn publish(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    add_message(keyspace, arguments, MessageKind::Regular)
}

/// `SPUBLISH channel message`
fn spublish(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    add_message(keyspace, arguments, MessageKind::Sharded)
}

fn add_message(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    kind: MessageKind,
) -> Result<Reply> {
    let [channel, payload] = arguments.exactly()?;
    check_name(channel)?;
    if payload.len() > MAX_VALUE_BYTES {
        return Err(Error::too_large("the message", MAX_VALUE_BYTES));
    }
    let message = Message::new(kind, channel.clone(), payload.clone());
    keyspace.context.access.check_publish(arguments.command(), &message)?;
    keyspace.check_time()?;
    let receivers = keyspace.resources.pubsub.count_receivers(&message);
    keyspace.outbox.push(message);
    Ok(receivers.into())
}

/// `PUBSUB <CHANNELS | SHARDCHANNELS> [pattern]`, `PUBSUB <NUMSUB | SHARDNUMSUB> [channel ...]` and
/// `PUBSUB <NUMPAT | HELP>`
fn pubsub(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let access = &keyspace.context.access;
    access.require(Role::Read, arguments.command())?;
    let [subcommand] = arguments.take()?;
    match (Keyword::new(subcommand).as_str(), arguments.rest()) {
        ("channels", [] | [_]) => list_channels(keyspace, Selector::Channel, arguments),
        ("shardchannels", [] | [_]) => list_channels(keyspace, Selector::ShardChannel, arguments),
        ("numsub", channels) => count_subscribers(keyspace, Selector::Channel, channels),
        ("shardnumsub", channels) => count_subscribers(keyspace, Selector::ShardChannel, channels),
        ("numpat", []) => {
            Ok(keyspace.resources.pubsub.visible_names(Selector::Pattern, access).len().into())
        }
        ("help", []) => Ok(Reply::Array(HELP.map(|line| Reply::Status(line.into())).into())),
        (name @ ("channels" | "shardchannels" | "numpat" | "help"), _) => {
            Err(Error::arity(&format!("pubsub|{name}")))
        }
        _ => Err(Error::subcommand("PUBSUB", subcommand)),
    }
}

fn list_channels(
    keyspace: &Keyspace<'_>,
    selector: Selector,
    arguments: Arguments<'_>,
) -> Result<Reply> {
    let pattern = arguments.optional()?.map_or(&b"*"[..], |pattern| pattern);
    check_name(pattern)?;
    let mut matching = Vec::new();
    for channel in keyspace.resources.pubsub.visible_names(selector, &keyspace.context.access) {
        keyspace.check_time()?;
        if glob::matches(pattern, &channel) {
            matching.push(Reply::Bulk(channel));
        }
    }
    Ok(Reply::Array(matching))
}

fn count_subscribers(
    keyspace: &Keyspace<'_>,
    selector: Selector,
    channels: &[Bytes],
) -> Result<Reply> {
    let mut counts = Vec::with_capacity(2 * channels.len());
    for channel in channels {
        keyspace.context.access.check_subscribe("pubsub", selector, channel)?;
        counts.push(Reply::Bulk(channel.clone()));
        counts.push(keyspace.resources.pubsub.count_subscribers(selector, channel).into());
    }
    Ok(Reply::Array(counts))
}
