//! The state of one connection: its credentials, database, transaction and subscriptions.
//!
//! A session turns each request into a unit of work. A [`LocalCommand`] needs no keys, so it runs
//! here and its work is only its reply. All other work runs later, as part of a [`Batch`].

mod clients;
mod config_set;
mod connection;
mod info;
mod reply_mode;
mod sentinel;
mod server;
mod slow_commands;
mod statistics;
mod subscriptions;
mod table;
mod topology;
mod transaction;
mod unblock;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::MAX_REQUEST_BYTES;
use crate::access::{Access, Context};
use crate::allowance::Allowance;
use crate::arguments::{Arguments, Arity, Keyword};
use crate::batch::{Batch, Unit, Work};
use crate::commands::{Call, Kind, unsupported};
use crate::error::{Error, Result};
use crate::pubsub::{Interest, PubSubUpdate};
use crate::reply::Reply;
use crate::request::{Parser, Violation};
use crate::script::ScriptCall;
use crate::shared::Shared;
use crate::wait::Unblock;
use crate::watch::WatchedKey;
use clients::Library;
use reply_mode::ReplyMode;
use subscriptions::Subscriptions;
use transaction::Transaction;

pub use clients::{ConnectedClient, SessionSummary};
pub use statistics::{CommandStatistics, DatabaseStatistics, Statistics};
pub(crate) use table::AnyCommand;
pub use topology::{Member, Topology};

/// Maximum size of a request before authentication.
const MAX_ANONYMOUS_BYTES: usize = 16 << 10;
/// A batch ends with this many commands, or with this many bytes of requests or local replies.
const BATCH_COMMANDS: usize = 1024;
const BATCH_BYTES: usize = 1 << 20;
/// The name of a request that is rejected before its command is known.
const UNKNOWN_COMMAND: &str = "unknown";

/// The node that a connection belongs to.
pub trait Node {
    /// Returns the permissions of a token.
    fn authenticate(&mut self, token: &[u8]) -> Result<Access>;

    /// Ends the authentication of this connection, for `RESET`.
    fn deauthenticate(&mut self) {}

    fn topology(&self) -> Topology;

    /// Returns the state against which batches run, for `SLOWLOG` and `SCRIPT KILL`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    fn shared(&self) -> Option<&Shared> {
        None
    }

    /// Returns the wall clock, for `SLOWLOG`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    fn unix_ms(&self) -> u64 {
        0
    }

    /// Returns the measurements that this connection may see.
    fn statistics(&self) -> Statistics {
        Statistics::default()
    }

    /// Describes this connection.
    fn own_client(&self) -> Option<ConnectedClient> {
        None
    }

    /// Returns the connections that this connection may see, in the order of their ids.
    fn clients(&self) -> Vec<ConnectedClient> {
        Vec::new()
    }

    /// Closes other connections. If it fails, it closes none.
    fn disconnect(&mut self, _clients: &[ConnectedClient]) -> Result<()> {
        Err(Error::generic("this node cannot close connections"))
    }

    /// Starts to move the primary role to another member, and does not wait for the result.
    fn start_failover(&mut self) -> Result<()> {
        Err(Error::new("NOGOODSLAVE No suitable replica to promote"))
    }

    /// Ends the wait of the connection `id`. Returns false if it is not in a blocking command.
    fn unblock(&mut self, _id: u64, _reason: Unblock) -> Result<bool> {
        Ok(false)
    }
}

/// The treatment of a [`LocalCommand`] between `MULTI` and `EXEC`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InMulti {
    /// It has its own reply, as outside a transaction.
    Immediate,
    /// Its reply is part of that of `EXEC`.
    Queued,
    /// It runs only with `EXEC`, because `DISCARD` could not undo it.
    AtExec,
    /// It is an error, which also fails the transaction.
    Rejected,
}

/// A command that needs no keys.
pub(crate) struct LocalCommand {
    /// The name in lower case.
    name: &'static str,
    arity: Arity,
    in_multi: InMulti,
    run: fn(&mut Session, &mut dyn Node, Arguments<'_>) -> Result<Reply>,
}

/// One connection.
#[derive(Default)]
pub struct Session {
    id: u64,
    parser: Parser,
    /// It limits a request and a transaction. The caller charges both to the memory budget.
    allowance: Allowance,
    context: Arc<Context>,
    /// The permissions without a token, on a node that needs none.
    anonymous_access: Option<Access>,
    is_authenticated: bool,
    name: Option<Bytes>,
    library: Library,
    /// A command may have changed the [`SessionSummary`].
    has_new_summary: bool,
    transaction: Option<Transaction>,
    watched: Vec<Arc<WatchedKey>>,
    /// The memory of `transaction` and `watched`.
    retained_bytes: usize,
    subscriptions: Subscriptions,
    /// The changes that the running command makes to Pub/Sub.
    pubsub_update: Option<Box<PubSubUpdate>>,
    reply_mode: ReplyMode,
    /// The client has sent the command `SENTINEL`.
    uses_sentinel: bool,
    /// A command that did not fit into the previous batch.
    postponed: Option<Unit>,
    /// The memory of the latest batch.
    batch_bytes: usize,
    is_closed: bool,
    violation: Option<Violation>,
}

impl Session {
    /// Without `access`, the client must authenticate first.
    #[must_use]
    pub fn new(id: u64, access: Option<Access>) -> Self {
        let mut session = Self { id, anonymous_access: access, ..Self::default() };
        session.reset_context();
        session
    }

    /// Selects database 0 and RESP2, and forgets the token.
    fn reset_context(&mut self) {
        self.is_authenticated = self.anonymous_access.is_some();
        let access = self.anonymous_access.clone().unwrap_or_default();
        self.context = Arc::new(Context { access, ..Context::default() });
    }

    #[must_use]
    pub const fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// Returns the name that the client has set with `CLIENT SETNAME` or `HELLO`.
    #[must_use]
    pub const fn name(&self) -> Option<&Bytes> {
        self.name.as_ref()
    }

    /// Returns whether the connection must close after the replies of the last batch.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        self.is_closed && self.postponed.is_none()
    }

    /// Returns the kind of invalid input that has closed the session. `QUIT` is none.
    #[must_use]
    pub const fn violation(&self) -> Option<Violation> {
        self.violation
    }

    /// Returns whether the client treats this node as a Sentinel, and so stays when its role changes.
    #[must_use]
    pub fn uses_sentinel(&self) -> bool {
        let interest = self.subscriptions.interest();
        self.uses_sentinel || matches!(interest, Interest::SentinelEvents | Interest::Ambiguous)
    }

    /// Returns whether a request is incomplete, although none of its bytes may be left in the input.
    #[must_use]
    pub const fn is_receiving(&self) -> bool {
        self.parser.is_receiving()
    }

    /// Returns the memory of the session and of its latest batch.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.parser.request_bytes
            + self.retained_bytes
            + self.subscriptions.bytes
            + self.batch_bytes
    }

    /// Removes complete requests from `input`. Returns `None` if there are none.
    pub fn next_batch(&mut self, input: &mut BytesMut, node: &mut dyn Node) -> Option<Batch> {
        self.next_batch_of(BATCH_COMMANDS, input, node)
    }

    /// Like [`Self::next_batch`], for a batch of at most `max_commands`, which must be positive.
    pub fn next_batch_of(
        &mut self,
        max_commands: usize,
        input: &mut BytesMut,
        node: &mut dyn Node,
    ) -> Option<Batch> {
        let max_commands = max_commands.min(BATCH_COMMANDS);
        let mut batch = Batch { units: Vec::new(), kind: Kind::Local };
        self.batch_bytes = 0;
        self.allowance = node.shared().map(|shared| shared.resources.budget).unwrap_or_default();
        while batch.units.len() < max_commands && self.batch_bytes < BATCH_BYTES {
            let Some(unit) = self.postponed.take().or_else(|| self.next_unit(input, node)) else {
                break;
            };
            let kind = unit.work.kind();
            // A command that can take long gets a batch of its own, and so does a Pub/Sub update.
            let runs_alone =
                matches!(kind, Kind::Scan | Kind::Flush | Kind::Blocking | Kind::BlockingRead)
                    || unit.pubsub_update.is_some();
            if runs_alone && !batch.units.is_empty() {
                self.postponed = Some(unit);
                break;
            }
            batch.kind = batch.kind.max(kind);
            if batch.units.is_empty() {
                // Most batches have one command, and a first push would reserve four.
                batch.units.reserve_exact(1);
            }
            batch.units.push(unit);
            if runs_alone {
                break;
            }
        }
        if batch.units.is_empty() { None } else { Some(batch) }
    }

    /// Removes one request from `input`, if it is complete.
    fn next_unit(&mut self, input: &mut BytesMut, node: &mut dyn Node) -> Option<Unit> {
        if self.is_closed {
            return None;
        }
        let max_bytes = if self.is_authenticated {
            self.allowance.limit(MAX_REQUEST_BYTES)
        } else {
            MAX_ANONYMOUS_BYTES
        };
        let request = match self.parser.next(input, max_bytes) {
            Ok(Some(request)) => request,
            Ok(None) => return None,
            Err(error) => {
                self.close_for(error.violation);
                return Some(self.finish_unit(UNKNOWN_COMMAND, Err(error.reply)));
            }
        };
        let command = match self.admit(&request[0]) {
            Ok(command) => command,
            Err(error) => return Some(self.finish_unit(UNKNOWN_COMMAND, Err(error))),
        };
        let uses_keys = matches!(command, AnyCommand::Keyed(_) | AnyCommand::Script(_));
        self.has_new_summary |= !uses_keys || self.transaction.is_some();
        let work = self.dispatch(command, request, node);
        Some(self.finish_unit(command.name(), work))
    }

    /// Adds the memory of the latest request to that of the batch, and returns its unit.
    fn finish_unit(&mut self, name: &'static str, work: Result<Work>) -> Unit {
        let work = work.unwrap_or_else(|error| Work::Reply(Reply::Error(error)));
        self.batch_bytes += std::mem::take(&mut self.parser.request_bytes) + work.reply_bytes();
        Unit {
            name,
            context: Arc::clone(&self.context),
            work,
            is_silent: self.reply_mode.finish_command(),
            pubsub_update: self.take_pubsub_update(),
        }
    }

    const fn close_for(&mut self, violation: Violation) {
        self.is_closed = true;
        self.violation = Some(violation);
    }

    /// Returns the command `name`, if the state of the connection allows it.
    fn admit(&mut self, name: &[u8]) -> Result<AnyCommand> {
        let keyword = Keyword::new(name);
        let lowercase_name = keyword.as_str();
        // A web page can send lines of its choice in the body of an HTTP request.
        if matches!(lowercase_name, "post" | "host:") {
            self.close_for(Violation::Malformed);
            return Err(Error::generic("this port serves the Redis protocol, not HTTP"));
        }
        if !self.is_authenticated && !matches!(lowercase_name, "auth" | "hello" | "quit" | "reset")
        {
            return Err(Error::new("NOAUTH Authentication required."));
        }
        let Some(command) = AnyCommand::find(&keyword) else {
            self.fail_transaction();
            return Err(unsupported::error(name));
        };
        if self.is_resp2_subscriber() {
            subscriptions::check_subscriber_command(command.name())?;
        }
        Ok(command)
    }

    /// Returns the work for a request. As in Redis, a request that cannot be queued fails the open
    /// transaction.
    fn dispatch(
        &mut self,
        command: AnyCommand,
        request: Vec<Bytes>,
        node: &mut dyn Node,
    ) -> Result<Work> {
        let work = match command {
            AnyCommand::Keyed(command) => Call::new(command, request)
                .and_then(|call| self.queue_if_in_transaction(Work::Call(call))),
            AnyCommand::Script(command) if self.is_script_kill(command.name, &request) => {
                self.kill_script(node).map(Work::Reply)
            }
            AnyCommand::Script(command) => ScriptCall::new(command, request)
                .and_then(|call| self.queue_if_in_transaction(Work::Script(call))),
            AnyCommand::Local(command) => self.run_local(command, &request, node),
            AnyCommand::Transaction(command) => match command.arity.check(command.name, &request) {
                // A misplaced `MULTI` or `WATCH` is an error that leaves the transaction intact.
                Ok(()) => {
                    return (command.run)(
                        self,
                        node,
                        Arguments::of_request(command.name, &request),
                    );
                }
                Err(error) => Err(error),
            },
        };
        if work.is_err() {
            self.fail_transaction();
        }
        work
    }

    fn run_local(
        &mut self,
        command: &'static LocalCommand,
        request: &[Bytes],
        node: &mut dyn Node,
    ) -> Result<Work> {
        command.arity.check(command.name, request)?;
        // It runs on the thread of the connection, and has no deadline.
        if self.parser.request_bytes > MAX_REQUEST_BYTES {
            return Err(Error::too_large("the command", MAX_REQUEST_BYTES));
        }
        match command.in_multi {
            InMulti::Rejected => self.reject_in_transaction()?,
            InMulti::AtExec if self.transaction.is_some() => {
                return self.defer_until_exec(command, request);
            }
            _ => (),
        }
        // An error of the command itself is its reply, and does not fail a transaction.
        let reply = self.run_timed(command, request, node).unwrap_or_else(Reply::Error);
        if command.in_multi == InMulti::Immediate {
            return Ok(Work::Reply(reply));
        }
        self.queue_if_in_transaction(Work::Reply(reply))
    }
}
