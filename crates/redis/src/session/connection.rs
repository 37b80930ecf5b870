//! The commands that change or show the state of a connection.

use std::sync::Arc;

use bytes::Bytes;

use super::InMulti::{Immediate, Queued, Rejected};
use super::reply_mode::{self, ReplyMode};
use super::server::VERSION;
use super::unblock::unblock;
use super::{LocalCommand, Node, Session, clients};
use crate::DATABASES;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result, excerpt};
use crate::number::{integer, parse_integer};
use crate::reply::{Protocol, Reply};

const MAX_NAME_BYTES: usize = 1024;

pub(super) const COMMANDS: &[LocalCommand] = &[
    LocalCommand { name: "ping", arity: AtLeast(0), in_multi: Queued, run: ping },
    LocalCommand { name: "echo", arity: Exactly(1), in_multi: Queued, run: echo },
    LocalCommand { name: "quit", arity: AtLeast(0), in_multi: Immediate, run: quit },
    LocalCommand { name: "reset", arity: Exactly(0), in_multi: Immediate, run: reset },
    LocalCommand { name: "auth", arity: AtLeast(1), in_multi: Rejected, run: auth },
    LocalCommand { name: "hello", arity: AtLeast(0), in_multi: Rejected, run: hello },
    LocalCommand { name: "select", arity: Exactly(1), in_multi: Rejected, run: select },
    LocalCommand { name: "unwatch", arity: Exactly(0), in_multi: Queued, run: unwatch },
    LocalCommand { name: "client", arity: AtLeast(1), in_multi: Queued, run: client },
];

/// `PING [message]`
fn ping(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let message = match arguments.rest() {
        [] => None,
        [message] => Some(message.clone()),
        _ => return Err(arguments.arity_error()),
    };
    if session.is_resp2_subscriber() {
        return Ok(Reply::Array(Reply::bulks(["pong".into(), message.unwrap_or_default()])));
    }
    Ok(message.map_or(Reply::Status("PONG".into()), Reply::Bulk))
}

/// `ECHO message`
fn echo(_: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let [message] = arguments.exactly()?;
    Ok(Reply::Bulk(message.clone()))
}

/// `QUIT`
fn quit(session: &mut Session, _: &mut dyn Node, _: Arguments<'_>) -> Result<Reply> {
    session.is_closed = true;
    Ok(Reply::OK)
}

/// `RESET`, which returns the connection to its initial state.
fn reset(session: &mut Session, node: &mut dyn Node, _: Arguments<'_>) -> Result<Reply> {
    session.transaction = None;
    session.unwatch();
    session.clear_subscriptions();
    session.name = None;
    session.reply_mode = ReplyMode::On;
    session.reset_context();
    node.deauthenticate();
    Ok(Reply::Status("RESET".into()))
}

/// `AUTH [user] token`
///
/// The password is a token, which has its own name, so the user name has no meaning.
fn auth(session: &mut Session, node: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let ([token] | [_, token]) = arguments.rest() else { return Err(Error::syntax()) };
    authenticate(session, node, token)?;
    Ok(Reply::OK)
}

fn authenticate(session: &mut Session, node: &mut dyn Node, token: &[u8]) -> Result<()> {
    Arc::make_mut(&mut session.context).access = node.authenticate(token)?;
    session.is_authenticated = true;
    session.refresh_subscriber();
    Ok(())
}

/// The options of `HELLO`.
#[derive(Default)]
struct HelloOptions<'a> {
    token: Option<&'a Bytes>,
    client_name: Option<&'a Bytes>,
}

impl<'a> HelloOptions<'a> {
    fn parse(mut arguments: Arguments<'a>) -> Result<Self> {
        let mut options = Self::default();
        while let Some(option) = arguments.next_argument() {
            let invalid = || {
                Error::generic(format_args!("Syntax error in HELLO option '{}'", excerpt(option)))
            };
            match Keyword::new(option).as_str() {
                "auth" => {
                    let [_user, token] = arguments.option_values().map_err(|_| invalid())?;
                    options.token = Some(token);
                }
                "setname" => {
                    let [name] = arguments.option_values().map_err(|_| invalid())?;
                    options.client_name = Some(name);
                }
                _ => return Err(invalid()),
            }
        }
        Ok(options)
    }
}

fn parse_protocol(version: &[u8]) -> Result<Protocol> {
    match parse_integer(version) {
        Some(2) => Ok(Protocol::Resp2),
        Some(3) => Ok(Protocol::Resp3),
        Some(_) => Err(Error::new("NOPROTO unsupported protocol version")),
        None => Err(Error::generic("Protocol version is not an integer or out of range")),
    }
}

/// `HELLO [version [AUTH user token] [SETNAME name]]`
fn hello(
    session: &mut Session,
    node: &mut dyn Node,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    let protocol = match arguments.next_argument() {
        Some(version) => parse_protocol(version)?,
        None => session.context.protocol,
    };
    let options = HelloOptions::parse(arguments)?;
    if let Some(token) = options.token {
        authenticate(session, node, token)?;
    }
    if !session.is_authenticated {
        return Err(Error::new(
            "NOAUTH HELLO must be called with the client already authenticated, or with the option AUTH",
        ));
    }
    // Lettuce uses the first Sentinel that completes the handshake, even if it names no primary.
    node.topology().check_not_partitioned()?;
    if let Some(name) = options.client_name {
        set_name(session, name)?;
    }
    Arc::make_mut(&mut session.context).protocol = protocol;
    session.refresh_subscriber();

    let version = if protocol == Protocol::Resp3 { 3 } else { 2 };
    let role = if node.topology().is_primary() { "master" } else { "replica" };
    Ok(Reply::map([
        ("server", Reply::text("redis")),
        ("version", Reply::text(VERSION)),
        ("proto", Reply::Integer(version)),
        ("id", Reply::Integer(session.id.cast_signed())),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text(role)),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

/// `SELECT database`
fn select(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let [database] = arguments.exactly()?;
    let database = match u8::try_from(integer(database)?) {
        Ok(database) if database < DATABASES => database,
        _ => return Err(Error::generic("DB index is out of range")),
    };
    Arc::make_mut(&mut session.context).database = database;
    Ok(Reply::OK)
}

/// `UNWATCH`
fn unwatch(session: &mut Session, _: &mut dyn Node, _: Arguments<'_>) -> Result<Reply> {
    // Within a transaction, it takes effect after `EXEC` has checked and removed the watched keys.
    if session.transaction.is_none() {
        session.unwatch();
    }
    Ok(Reply::OK)
}

/// `CLIENT <ID | GETNAME | SETNAME name | SETINFO attribute value | UNBLOCK id [reason]>`, and the
/// subcommands in [`clients`].
fn client(
    session: &mut Session,
    node: &mut dyn Node,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    match (Keyword::new(subcommand).as_str(), arguments.rest()) {
        ("id", []) => Ok(Reply::Integer(session.id.cast_signed())),
        ("getname", []) => Ok(session.name.clone().into()),
        ("setname", [name]) => {
            set_name(session, name)?;
            Ok(Reply::OK)
        }
        ("setinfo", [attribute, value]) => set_library(session, attribute, value),
        ("reply", [mode]) => reply_mode::set(session, mode),
        ("info", []) => Ok(clients::info(session, node)),
        ("list", _) => clients::list(session, node, arguments),
        ("kill", _) => clients::kill(session, node, arguments),
        ("unblock", [id]) => unblock(node, id, None),
        ("unblock", [id, reason]) => unblock(node, id, Some(reason)),
        _ => Err(Error::subcommand("CLIENT", subcommand)),
    }
}

/// `CLIENT SETINFO <LIB-NAME | LIB-VER> value`
fn set_library(session: &mut Session, attribute: &[u8], value: &[u8]) -> Result<Reply> {
    let name = excerpt(attribute);
    let field = match Keyword::new(attribute).as_str() {
        "lib-name" => &mut session.library.name,
        "lib-ver" => &mut session.library.version,
        _ => return Err(Error::generic(format_args!("Unrecognized option '{name}'"))),
    };
    if value.len() > MAX_NAME_BYTES {
        return Err(Error::too_large("the value", MAX_NAME_BYTES));
    }
    if !value.iter().all(u8::is_ascii_graphic) {
        return Err(Error::generic(format_args!(
            "{name} cannot contain spaces, newlines or special characters."
        )));
    }
    *field = Bytes::copy_from_slice(value);
    Ok(Reply::OK)
}

/// An empty name removes the name of the connection.
fn set_name(session: &mut Session, name: &Bytes) -> Result<()> {
    if name.len() > MAX_NAME_BYTES {
        return Err(Error::too_large("the name", MAX_NAME_BYTES));
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Error::generic(
            "Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    session.name = if name.is_empty() { None } else { Some(name.clone()) };
    Ok(())
}
