//! The commands that change or show the state of a connection.

use std::sync::Arc;

use bytes::Bytes;

use super::InMulti::{Queued, Rejected, Runs};
use super::server::VERSION;
use super::{Local, Node, Session};
use crate::DATABASES;
use crate::commands::word;
use crate::error::{Error, Result, excerpt};
use crate::number::{integer, parse_integer};
use crate::reply::{Protocol, Reply};

const MAX_NAME_BYTES: usize = 1024;

pub(super) const COMMANDS: &[Local] = &[
    Local("ping", -1, Queued, ping),
    Local("echo", 2, Queued, |_, _, it| Ok(Reply::Bulk(it[1].clone()))),
    Local("quit", -1, Runs, |session, _, _| {
        session.is_closed = true;
        Ok(Reply::OK)
    }),
    Local("auth", -2, Rejected, |session, node, it| match it {
        [_, token] | [_, _, token] => authenticate(session, node, token).map(|()| Reply::OK),
        _ => Err(Error::syntax()),
    }),
    Local("hello", -1, Rejected, hello),
    Local("select", 2, Rejected, |session, _, it| {
        let number = u8::try_from(integer(&it[1])?).ok().filter(|number| *number < DATABASES);
        let number = number.ok_or_else(|| Error::generic("DB index is out of range"))?;
        Arc::make_mut(&mut session.context).database = number;
        Ok(Reply::OK)
    }),
    Local("unwatch", 1, Queued, |session, _, _| {
        if session.transaction.is_none() {
            session.unwatch();
        }
        Ok(Reply::OK)
    }),
    Local("client", -2, Queued, client),
];

fn ping(session: &mut Session, _: &mut dyn Node, arguments: &[Bytes]) -> Result<Reply> {
    let is_subscribed =
        !session.subscriptions.is_empty() && session.context.protocol == Protocol::Resp2;
    match arguments {
        [_, _, _, ..] => Err(Error::arity("ping")),
        _ if is_subscribed => Ok(Reply::Array(Reply::bulks([
            "pong".into(),
            arguments.get(1).cloned().unwrap_or_default(),
        ]))),
        [_, message] => Ok(Reply::Bulk(message.clone())),
        _ => Ok(Reply::Status("PONG".into())),
    }
}

/// The password is a token, which has its own name, so the user name has no meaning.
fn authenticate(session: &mut Session, node: &mut dyn Node, token: &[u8]) -> Result<()> {
    Arc::make_mut(&mut session.context).access = node.authenticate(token)?;
    session.is_authenticated = true;
    Ok(())
}

fn set_name(session: &mut Session, name: &Bytes) -> Result<Reply> {
    if name.len() > MAX_NAME_BYTES {
        return Err(Error::too_large("the name", MAX_NAME_BYTES));
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Error::generic(
            "Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    session.name = Some(name.clone()).filter(|name| !name.is_empty());
    Ok(Reply::OK)
}

fn hello(session: &mut Session, node: &mut dyn Node, arguments: &[Bytes]) -> Result<Reply> {
    let protocol = match arguments.get(1).map(|version| parse_integer(version)) {
        None => session.context.protocol,
        Some(Some(2)) => Protocol::Resp2,
        Some(Some(3)) => Protocol::Resp3,
        Some(Some(_)) => return Err(Error::new("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(Error::generic("Protocol version is not an integer or out of range"));
        }
    };
    let (mut rest, mut token, mut name) = (arguments.get(2..).unwrap_or_default(), None, None);
    while let Some(option) = rest.split_off_first() {
        match (&*word(option), rest) {
            ("auth", [_, password, others @ ..]) => (token, rest) = (Some(password), others),
            ("setname", [new, others @ ..]) => (name, rest) = (Some(new), others),
            _ => {
                return Err(Error::generic(format_args!(
                    "Syntax error in HELLO option '{}'",
                    excerpt(option)
                )));
            }
        }
    }
    token.map(|token| authenticate(session, node, token)).transpose()?;
    if !session.is_authenticated {
        return Err(Error::new(
            "NOAUTH HELLO must be called with the client already authenticated, or with the option AUTH",
        ));
    }
    name.map(|name| set_name(session, name)).transpose()?;
    Arc::make_mut(&mut session.context).protocol = protocol;
    let fields = [
        ("server", Reply::text("redis")),
        ("version", Reply::text(VERSION)),
        ("proto", Reply::Integer(if protocol == Protocol::Resp3 { 3 } else { 2 })),
        ("id", Reply::Integer(session.id.cast_signed())),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text(if node.topology().is_primary() { "master" } else { "replica" })),
        ("modules", Reply::Array(Vec::new())),
    ];
    Ok(Reply::Map(
        fields.into_iter().flat_map(|(name, value)| [Reply::text(name), value]).collect(),
    ))
}

fn client(session: &mut Session, _: &mut dyn Node, arguments: &[Bytes]) -> Result<Reply> {
    match (&*word(&arguments[1]), &arguments[2..]) {
        ("id", []) => Ok(Reply::Integer(session.id.cast_signed())),
        ("getname", []) => Ok(session.name.clone().into()),
        ("setname", [name]) => set_name(session, name),
        // The name and version of the library show only in `CLIENT LIST`, which does not exist here.
        ("setinfo", [_, _]) => Ok(Reply::OK),
        _ => Err(Error::subcommand("CLIENT", &arguments[1])),
    }
}
