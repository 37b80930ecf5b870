//! Runs the commands that a script passes to `redis.call`, `redis.pcall` and `redis.acl_check_cmd`.

use std::sync::Arc;

use bytes::Bytes;
use mlua::{BString, Lua, MultiValue, Value};

use super::limits::Limits;
use super::values;
use crate::arguments::Keyword;
use crate::commands::{self, Call, Effect, unsupported};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;
use crate::{DATABASES, MAX_REQUEST_BYTES};

/// The commands that need a connection or the node's topology, neither of which a script has.
const CONNECTION_COMMANDS: &str = "auth client cluster command config discard eval eval_ro evalsha \
    evalsha_ro exec hello info multi psubscribe punsubscribe quit reset role script sentinel \
    slowlog ssubscribe subscribe sunsubscribe unsubscribe unwatch wait watch";

/// The permission of a script to run commands that write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writes {
    Allowed,
    Rejected,
}

/// A command as the prelude passes it.
pub(super) struct Request {
    /// The version of the protocol for the reply.
    pub(super) resp: u8,
    /// Only the permissions are checked.
    pub(super) is_check: bool,
    /// The first two words, if both are strings. `mlua` copies this type without creating a handle.
    pub(super) leading: [Option<BString>; 2],
    /// The number of other words.
    pub(super) count: usize,
    /// The other words. Many come in one table, because there can be more than `mlua` has handles.
    pub(super) values: MultiValue,
}

impl Request {
    /// Returns `None` unless the word at `index` is a string or a number.
    fn word(&self, index: usize) -> mlua::Result<Option<Bytes>> {
        match self.values.front() {
            Some(Value::Table(words)) if self.count > self.values.len() => {
                Ok(values::to_argument(&words.raw_get(index + 1)?))
            }
            _ => Ok(self.values.get(index).and_then(values::to_argument)),
        }
    }
}

/// The commands of one run of a script.
pub(super) struct Dispatcher<'run, 'store> {
    keyspace: &'run mut Keyspace<'store>,
    writes: Writes,
    has_written: bool,
    /// The error that discards the script's changes, whatever the script returns afterwards.
    fatal_error: Option<Error>,
}

impl<'run, 'store> Dispatcher<'run, 'store> {
    pub(super) const fn new(keyspace: &'run mut Keyspace<'store>, writes: Writes) -> Self {
        Self { keyspace, writes, has_written: false, fatal_error: None }
    }

    pub(super) fn into_fatal_error(self) -> Option<Error> {
        self.fatal_error
    }

    /// Runs a command. Returns its reply, and whether that is an error.
    pub(super) fn dispatch(
        &mut self,
        lua: &Lua,
        limits: &Arc<Limits>,
        mut request: Request,
    ) -> mlua::Result<(Value, bool)> {
        let result = match words(&mut request, self.keyspace.allowance.limit(MAX_REQUEST_BYTES))? {
            Ok(words) if request.is_check => self.check_permissions(words),
            Ok(words) => self.run(words),
            Err(error) => Err(error),
        };
        let reply = match result {
            Ok(reply) => reply,
            Err(error) if error.is_fatal => {
                self.fatal_error = Some(error.clone());
                return Err(mlua::Error::external(error));
            }
            Err(error) => Reply::Error(error),
        };
        let value = values::from_reply(lua, limits, &reply, values::protocol(request.resp))?;
        limits.adapt_hook(lua)?;
        Ok((value, matches!(reply, Reply::Error(_))))
    }

    fn run(&mut self, request: Vec<Bytes>) -> Result<Reply> {
        let name = Keyword::new(&request[0]);
        match (name.as_str(), &request[1..]) {
            ("ping", []) => return Ok(Reply::Status("PONG".into())),
            ("ping" | "echo", [message]) => return Ok(Reply::Bulk(message.clone())),
            ("select", [database]) => return self.select(database),
            ("ping" | "echo" | "select", _) => return Err(arity_error()),
            _ => (),
        }
        let call = find_call(&name, request)?;
        if call.has_block_option() {
            let name = call.command.name;
            return Err(Error::generic(format_args!(
                "{name} command is not allowed with BLOCK option from scripts"
            )));
        }
        // As in Redis, a read-only script must not publish either.
        let effect = call.command.effect;
        if (effect.writes() || effect == Effect::Publish) && self.writes == Writes::Rejected {
            return Err(Error::generic("Write commands are not allowed from read-only scripts."));
        }
        // As in Redis, only the first write is checked, so a worker can move a job that it has removed.
        if !self.has_written {
            call.check_capacity(self.keyspace)?;
            self.has_written = effect.writes();
        }
        self.keyspace.is_time_checked = true;
        self.keyspace.atomically(|keyspace| call.run(keyspace))
    }

    /// `SELECT`, which lasts until the script ends.
    fn select(&mut self, database: &[u8]) -> Result<Reply> {
        let database = u8::try_from(integer(database)?).unwrap_or(DATABASES);
        if database >= DATABASES {
            return Err(Error::generic("DB index is out of range"));
        }
        Arc::make_mut(&mut self.keyspace.context).database = database;
        Ok(Reply::OK)
    }

    /// Returns whether the client's token allows a command. Only a command knows which of its
    /// arguments are keys, so it runs, and its changes are discarded.
    fn check_permissions(&mut self, request: Vec<Bytes>) -> Result<Reply> {
        let name = Keyword::new(&request[0]);
        if matches!(name.as_str(), "ping" | "echo" | "select") {
            return Ok(Reply::Boolean(true));
        }
        let call = find_call(&name, request)
            .map_err(|_| Error::generic("Invalid command passed to redis.acl_check_cmd()"))?;
        let mut is_allowed = true;
        let _discarded: Result<()> = self.keyspace.atomically(|keyspace| {
            let mut result = call.run(keyspace).map(drop);
            // A write on a replica fails before it has reached any key.
            if result == Err(Error::read_only())
                && let Some(key) = call.first_key()
            {
                result = keyspace.locate(key).map(drop);
            }
            is_allowed = !result.is_err_and(|error| error.code() == "NOPERM");
            Err(Error::generic("the command is only checked"))
        });
        Ok(Reply::Boolean(is_allowed))
    }
}

/// Copies the name and the arguments of a command. The inner error is the command's reply.
fn words(request: &mut Request, max_bytes: usize) -> mlua::Result<Result<Vec<Bytes>>> {
    let leading = std::mem::take(&mut request.leading);
    let count = leading.iter().flatten().count() + request.count;
    if count == 0 {
        let message = "Please specify at least one argument for this redis lib call";
        return Ok(Err(Error::generic(message)));
    }
    let mut words = Vec::with_capacity(count);
    let mut request_bytes = 0;
    let leading = leading.into_iter().flatten().map(|word| Bytes::from(Vec::<u8>::from(word)));
    let others = (0..request.count).map(|index| request.word(index));
    for word in leading.map(|word| mlua::Result::Ok(Some(word))).chain(others) {
        let Some(word) = word? else {
            let message = "Lua redis lib command arguments must be strings or integers";
            return Ok(Err(Error::generic(message)));
        };
        // A request can refer to one long string many times.
        request_bytes += word.len();
        if request_bytes > max_bytes {
            return Ok(Err(Error::over_budget("the command", max_bytes)));
        }
        words.push(word);
    }
    Ok(Ok(words))
}

fn find_call(name: &Keyword, request: Vec<Bytes>) -> Result<Call> {
    if let Some(command) = commands::find(name) {
        return Call::new(command, request).map_err(|_| arity_error());
    }
    if CONNECTION_COMMANDS.split(' ').any(|command| command == name.as_str()) {
        return Err(Error::generic("This Redis command is not allowed from script"));
    }
    let error = unsupported::error(&request[0]);
    if error.message().starts_with("ERR unknown command") {
        return Err(Error::generic("Unknown Redis command called from script"));
    }
    Err(error)
}

fn arity_error() -> Error {
    Error::generic("Wrong number of args calling Redis command from script")
}
