//! `CLIENT LIST`, `CLIENT INFO` and `CLIENT KILL`, which cover the connections of one node.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use super::{Node, Session};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result, excerpt};
use crate::number::{integer, parse_integer};
use crate::pubsub::Selector;
use crate::reply::{Protocol, Reply};

/// The user of a connection without a token.
const DEFAULT_USER: &str = "default";
/// Clients fail to parse a line without these fields. The node does not measure them per connection.
const BUFFER_FIELDS: &str = "qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0";

/// The client library, as `CLIENT SETINFO` names it.
#[derive(Clone, Debug, Default)]
pub(super) struct Library {
    pub(super) name: Bytes,
    pub(super) version: Bytes,
}

/// The state of a session that other clients can list.
#[derive(Clone, Debug, Default)]
pub struct SessionSummary {
    name: Bytes,
    library: Library,
    database: u8,
    protocol: Protocol,
    channels: usize,
    patterns: usize,
    shard_channels: usize,
    /// The number of commands in the open transaction.
    queued_commands: Option<usize>,
    watched_keys: usize,
}

/// An open connection of a node.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ConnectedClient {
    pub id: u64,
    /// The client's `host:port`.
    pub address: String,
    /// The `host:port` that the client has connected to.
    pub local_address: String,
    /// The name of its token.
    pub user: Option<String>,
    pub age_seconds: u64,
    pub idle_seconds: u64,
    pub last_command: Option<&'static str>,
    /// It waits in a blocking command.
    pub is_blocked: bool,
    pub session: SessionSummary,
}

/// The types by which Redis classifies connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    Subscriber,
    /// No connection has this type, because members replicate over their peer listeners.
    Replication,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<Self> {
        match Keyword::new(name).as_str() {
            "normal" => Ok(Self::Normal),
            "pubsub" => Ok(Self::Subscriber),
            "master" | "replica" | "slave" => Ok(Self::Replication),
            _ => Err(Error::generic(format_args!("Unknown client type '{}'", excerpt(name)))),
        }
    }
}

impl ConnectedClient {
    const fn client_type(&self) -> ClientType {
        let subscriptions =
            self.session.channels + self.session.patterns + self.session.shard_channels;
        if subscriptions > 0 { ClientType::Subscriber } else { ClientType::Normal }
    }

    fn user(&self) -> &str {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }

    fn flags(&self) -> String {
        let mut flags = String::new();
        if self.client_type() == ClientType::Subscriber {
            flags.push('P');
        }
        if self.session.queued_commands.is_some() {
            flags.push('x');
        }
        if self.is_blocked {
            flags.push('b');
        }
        if flags.is_empty() {
            flags.push('N');
        }
        flags
    }
}

/// One line of `CLIENT LIST`, without its line end.
impl fmt::Display for ConnectedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let session = &self.session;
        let name = String::from_utf8_lossy(&session.name);
        write!(f, "id={} addr={} laddr={} name={name}", self.id, self.address, self.local_address)?;
        write!(f, " age={} idle={} flags={}", self.age_seconds, self.idle_seconds, self.flags())?;
        write!(f, " db={} sub={}", session.database, session.channels)?;
        write!(f, " psub={} ssub={}", session.patterns, session.shard_channels)?;
        let queued = session.queued_commands.map_or(-1, |count| count as i64);
        write!(f, " multi={queued} watch={} {BUFFER_FIELDS}", session.watched_keys)?;
        let command = self.last_command.unwrap_or("NULL");
        let user = self.user().replace(|character: char| !character.is_ascii_graphic(), "_");
        let version = if session.protocol == Protocol::Resp3 { 3 } else { 2 };
        write!(f, " cmd={command} user={user} redir=-1 resp={version}")?;
        write!(f, " lib-name={}", String::from_utf8_lossy(&session.library.name))?;
        write!(f, " lib-ver={}", String::from_utf8_lossy(&session.library.version))
    }
}

impl Session {
    /// Returns the summary if a command may have changed it since the previous call.
    pub fn take_changed_summary(&mut self) -> Option<SessionSummary> {
        std::mem::take(&mut self.has_new_summary).then(|| self.summary())
    }

    fn summary(&self) -> SessionSummary {
        SessionSummary {
            name: self.name.clone().unwrap_or_default(),
            library: self.library.clone(),
            database: self.context.database,
            protocol: self.context.protocol,
            channels: self.subscriptions.count(Selector::Channel),
            patterns: self.subscriptions.count(Selector::Pattern),
            shard_channels: self.subscriptions.count(Selector::ShardChannel),
            queued_commands: self.queued_commands(),
            watched_keys: self.watched.len(),
        }
    }

    /// Formats `clients`. The node has not seen this session's current batch yet.
    fn describe_clients(&self, clients: Vec<ConnectedClient>, command: &'static str) -> Reply {
        let mut text = String::new();
        for mut client in clients {
            if client.id == self.id {
                client.session = self.summary();
                client.last_command = Some(command);
                client.idle_seconds = 0;
            }
            text.push_str(&client.to_string());
            text.push('\n');
        }
        Reply::Text(text)
    }
}

/// `CLIENT INFO`
pub(super) fn info(session: &Session, node: &dyn Node) -> Reply {
    session.describe_clients(Vec::from_iter(node.own_client()), "client|info")
}

/// `CLIENT LIST [TYPE type | ID id [id ...]]`
pub(super) fn list(
    session: &Session,
    node: &dyn Node,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    let mut clients = node.clients();
    let option = arguments.next_option();
    match (option.as_ref().map(Keyword::as_str), arguments.rest()) {
        (None, _) => (),
        (Some("type"), [name]) => {
            let client_type = ClientType::parse(name)?;
            clients.retain(|client| client.client_type() == client_type);
        }
        (Some("id"), ids @ [_, ..]) => {
            let mut selected = BTreeSet::new();
            for id in ids {
                selected
                    .insert(parse_integer(id).ok_or_else(|| Error::generic("Invalid client ID"))?);
            }
            clients.retain(|client| selected.contains(&client.id.cast_signed()));
        }
        _ => return Err(Error::syntax()),
    }
    Ok(session.describe_clients(clients, "client|list"))
}

/// The conditions of `CLIENT KILL`, all of which a connection must meet.
#[derive(Default)]
struct KillFilter<'a> {
    id: Option<u64>,
    client_type: Option<ClientType>,
    address: Option<&'a Bytes>,
    local_address: Option<&'a Bytes>,
    user: Option<&'a Bytes>,
    min_age_seconds: u64,
    includes_caller: bool,
}

impl<'a> KillFilter<'a> {
    fn parse(mut arguments: Arguments<'a>) -> Result<Self> {
        let mut filter = Self::default();
        while let Some(option) = arguments.next_option() {
            let [value] = arguments.option_values()?;
            match (option.as_str(), Keyword::new(value).as_str()) {
                ("id", _) => filter.id = Some(positive("client-id", parse_integer(value))?),
                ("maxage", _) => {
                    filter.min_age_seconds = positive("maxage", Some(integer(value)?))?
                }
                ("type", _) => filter.client_type = Some(ClientType::parse(value)?),
                ("addr", _) => filter.address = Some(value),
                ("laddr", _) => filter.local_address = Some(value),
                ("user", _) => filter.user = Some(value),
                ("skipme", "yes") => filter.includes_caller = false,
                ("skipme", "no") => filter.includes_caller = true,
                _ => return Err(Error::syntax()),
            }
        }
        Ok(filter)
    }

    fn selects(&self, client: &ConnectedClient, caller_id: u64) -> bool {
        self.id.is_none_or(|id| id == client.id)
            && self.client_type.is_none_or(|client_type| client_type == client.client_type())
            && self.address.is_none_or(|address| *address == client.address)
            && self.local_address.is_none_or(|address| *address == client.local_address)
            && self.user.is_none_or(|user| *user == client.user())
            && client.age_seconds >= self.min_age_seconds
            && (self.includes_caller || client.id != caller_id)
    }

    /// Closes the selected connections, and returns their number.
    fn kill(&self, session: &mut Session, node: &mut dyn Node) -> Result<usize> {
        let mut selected = node.clients();
        selected.retain(|client| self.selects(client, session.id));
        let count = selected.len();
        selected.retain(|client| client.id != session.id);
        node.disconnect(&selected)?;
        // The caller's own connection still gets this reply.
        session.is_closed |= selected.len() < count;
        Ok(count)
    }
}

fn positive(name: &str, number: Option<i64>) -> Result<u64> {
    match number {
        Some(number) if number > 0 => Ok(number.cast_unsigned()),
        _ => Err(Error::generic(format_args!("{name} should be greater than 0"))),
    }
}

/// `CLIENT KILL address`, and `CLIENT KILL filter value [filter value ...]`
pub(super) fn kill(
    session: &mut Session,
    node: &mut dyn Node,
    arguments: Arguments<'_>,
) -> Result<Reply> {
    match arguments.rest() {
        [] => Err(Error::arity("client|kill")),
        [address] => {
            let filter = KillFilter {
                address: Some(address),
                includes_caller: true,
                ..KillFilter::default()
            };
            match filter.kill(session, node)? {
                0 => Err(Error::generic("No such client")),
                _ => Ok(Reply::OK),
            }
        }
        _ => Ok(KillFilter::parse(arguments)?.kill(session, node)?.into()),
    }
}
