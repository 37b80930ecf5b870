//! The sandbox that scripts run in. `prelude.lua` builds the globals that they see.
//!
//! An error from Rust is a userdata value in Lua, which the prelude's `pcall` does not catch. Limits
//! therefore end a script, while the errors that it may handle are returned to the prelude as values.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{
    Function, HookTriggers, IntoLuaMulti as _, Lua, LuaOptions, LuaString, MultiValue, StdLib,
    Table, Value, VmState,
};

use super::cache::{ENTRY_BYTES, sha1};
use super::pattern::{self, Capture, Match};
use super::{source, values};
use crate::MAX_REQUEST_BYTES;
use crate::arguments::Keyword;
use crate::commands::{self, Call, unsupported};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::reply::Reply;
use crate::resources::{Clock, lock};

/// Maximum memory of the interpreter, including the compiled scripts.
const MAX_MEMORY_BYTES: usize = 32 << 20;
/// The total size of the texts of the scripts that stay compiled.
const COMPILED_BYTES: usize = 512 << 10;
/// Maximum size of the argument of `cjson.decode`, whose memory is not the interpreter's.
const MAX_JSON_BYTES: usize = 1 << 20;
/// One instruction can take more than 100 ms, as a comparison of long strings of zero bytes does.
const INSTRUCTIONS_PER_CHECK: u32 = 4;

/// The end of a script's time, with the clock that measures it.
struct Deadline {
    clock: Clock,
    expires_at: Instant,
}

/// The deadline of the running script, which the interpreter shares with its callbacks.
#[derive(Clone, Default)]
struct SharedDeadline {
    current: Arc<Mutex<Option<Deadline>>>,
}

impl SharedDeadline {
    fn set(&self, deadline: Option<Deadline>) {
        *lock(&self.current) = deadline;
    }

    fn has_passed(&self) -> bool {
        match &*lock(&self.current) {
            Some(Deadline { clock, expires_at }) => clock() > *expires_at,
            None => false,
        }
    }
}

/// The globals `KEYS` and `ARGV` of one run of a script.
#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    pub(super) keys: &'a [Bytes],
    pub(super) arguments: &'a [Bytes],
}

/// A compiled script.
#[derive(Clone)]
pub(super) struct Script {
    function: Function,
    pub(super) may_write: bool,
}

pub(super) struct Interpreter {
    lua: Lua,
    globals: Table,
    /// The prelude's function that runs a script.
    run: Function,
    deadline: SharedDeadline,
    /// The compiled scripts by their hashes.
    compiled: BTreeMap<String, Script>,
    compiled_bytes: usize,
}

fn out_of_memory() -> Error {
    Error::too_large("the memory of the script", MAX_MEMORY_BYTES)
}

/// Converts an error that the script could not handle.
fn failure(error: &mlua::Error) -> Error {
    match error {
        mlua::Error::CallbackError { cause, .. } => failure(cause),
        mlua::Error::MemoryError(_) | mlua::Error::StackError => out_of_memory(),
        mlua::Error::SyntaxError { message, .. } => {
            Error::generic(format_args!("Error compiling script (new function): {message}"))
        }
        error => error
            .downcast_ref()
            .cloned()
            .unwrap_or_else(|| Error::fatal(format_args!("ERR {error}"))),
    }
}

impl Interpreter {
    pub(super) fn new() -> Result<Self> {
        Self::start().map_err(|error| failure(&error))
    }

    fn start() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
        let deadline = SharedDeadline::default();

        let pattern_deadline = deadline.clone();
        let native_find =
            lua.create_function(move |lua, arguments| find(lua, arguments, &pattern_deadline))?;
        let native_sha1 = lua.create_function(|_, text: LuaString| Ok(sha1(&text.as_bytes())))?;
        let native_decode_json = lua.create_function(|lua, text| decode_json(lua, &text))?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let (globals, run) =
            prelude.call((native_find, native_sha1, native_decode_json, Value::NULL))?;

        lua.set_memory_limit(MAX_MEMORY_BYTES)?;
        let hook_deadline = deadline.clone();
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_hook(triggers, move |_, _| {
            if hook_deadline.has_passed() {
                return Err(mlua::Error::runtime("time limit"));
            }
            Ok(VmState::Continue)
        })?;
        Ok(Self { lua, globals, run, deadline, compiled: BTreeMap::new(), compiled_bytes: 0 })
    }

    pub(super) fn compile(&mut self, hash: &str, text: &[u8]) -> Result<Script> {
        if let Some(script) = self.compiled.get(hash) {
            return Ok(script.clone());
        }
        if self.compiled_bytes > COMPILED_BYTES {
            self.compiled.clear();
            self.compiled_bytes = 0;
        }
        let source::Parts { code, may_write } = source::split_flags(text)?;
        let chunk = self
            .lua
            .load(source::translate(code))
            .set_name("@user_script")
            .set_mode(ChunkMode::Text);
        let function = chunk.set_environment(self.globals.clone()).into_function();
        let script = Script { function: function.map_err(|error| failure(&error))?, may_write };
        self.compiled.insert(hash.to_owned(), script.clone());
        self.compiled_bytes += text.len() + ENTRY_BYTES;
        Ok(script)
    }

    /// Runs a script with its `KEYS` and `ARGV` until the deadline of `keyspace`.
    pub(super) fn run(
        &self,
        script: &Script,
        inputs: Inputs<'_>,
        keyspace: &mut Keyspace<'_>,
    ) -> Result<Reply> {
        let clock = &keyspace.resources.clock;
        let deadline =
            keyspace.deadline.map(|expires_at| Deadline { clock: Arc::clone(clock), expires_at });
        self.deadline.set(deadline);
        let seed = keyspace.resources.random(usize::MAX) as i64;
        let outcome = self.lua.scope(|scope| {
            let redis_call =
                scope.create_function_mut(|lua, request: MultiValue| {
                    match run_command(keyspace, &request, script) {
                        Ok(reply) => values::from_reply(lua, &reply),
                        Err(error) if error.is_fatal => Err(mlua::Error::external(error)),
                        Err(error) => values::from_reply(lua, &Reply::Error(error)),
                    }
                })?;
            let keys = self.string_sequence(inputs.keys)?;
            let arguments = self.string_sequence(inputs.arguments)?;
            self.run.call::<Option<Value>>((&script.function, keys, arguments, redis_call, seed))
        });
        self.deadline.set(None);
        // The time limit takes precedence, because it can surface as any error of the script.
        let result = keyspace.check_time().and_then(|()| match outcome {
            Ok(Some(value)) => values::to_reply(&value),
            Ok(None) => Err(out_of_memory()),
            Err(error) => Err(failure(&error)),
        });
        // Not every allocation that fails collects garbage first.
        if self.lua.used_memory() > MAX_MEMORY_BYTES / 4 {
            self.lua.gc_collect().map_err(|error| failure(&error))?;
        }
        result
    }

    fn string_sequence(&self, strings: &[Bytes]) -> mlua::Result<Table> {
        self.lua.create_sequence_from(strings.iter().map(|string| mlua::BString::from(&string[..])))
    }
}

/// Runs the command that `script` has passed to `redis.call`.
fn run_command(
    keyspace: &mut Keyspace<'_>,
    request: &MultiValue,
    script: &Script,
) -> Result<Reply> {
    // A request can refer to one long string many times, so its size is checked before it is copied.
    let strings = request.iter().filter_map(Value::as_string);
    let request_bytes: usize = strings.map(|string| string.as_bytes().len()).sum();
    if request_bytes > MAX_REQUEST_BYTES {
        return Err(Error::too_large("the command", MAX_REQUEST_BYTES));
    }
    let request = request.iter().map(values::to_argument).collect::<Result<Vec<_>>>()?;
    let Some((name, arguments)) = request.split_first() else {
        return Err(Error::generic("Please specify at least one argument for this redis lib call"));
    };
    let keyword = Keyword::new(name);
    // A script has no connection, so these are its only commands without keys.
    match (keyword.as_str(), arguments) {
        ("ping", []) => return Ok(Reply::Status("PONG".into())),
        ("ping" | "echo", [message]) => return Ok(Reply::Bulk(message.clone())),
        _ => (),
    }
    let command = commands::find(&keyword).ok_or_else(|| unsupported::error(name))?;
    if command.effect.writes() && !script.may_write {
        return Err(Error::generic("Write commands are not allowed from read-only scripts."));
    }
    let call = Call::new(command, request)?;
    keyspace.atomically(|keyspace| call.run(keyspace))
}

/// Returns what `string.find` does, or `false` and the message of an error.
fn find(
    lua: &Lua,
    (text, pattern, start, is_plain): (LuaString, LuaString, usize, bool),
    deadline: &SharedDeadline,
) -> mlua::Result<MultiValue> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let start = start.min(text.len());
    let found = if is_plain {
        Ok(pattern::find_plain(&text, &pattern, start))
    } else {
        pattern::find(&text, &pattern, start, &|| deadline.has_passed())
    };
    let Match { range, captures } = match found {
        Ok(Some(found)) => found,
        Ok(None) => return Value::Nil.into_lua_multi(lua),
        Err(message) => return (false, message).into_lua_multi(lua),
    };
    // Lua counts from 1, and its ranges include their end.
    let mut results = (range.start + 1, range.end).into_lua_multi(lua)?;
    for capture in captures {
        results.push_back(match capture {
            Capture::Text(range) => Value::String(lua.create_string(&text[range])?),
            Capture::Open(at) | Capture::Position(at) => Value::Integer(at as i64 + 1),
        });
    }
    Ok(results)
}

/// Returns the value, or the message of an error as the second result.
fn decode_json(lua: &Lua, text: &LuaString) -> mlua::Result<(Value, Option<String>)> {
    if text.as_bytes().len() > MAX_JSON_BYTES {
        return Err(mlua::Error::external(Error::too_large("the JSON text", MAX_JSON_BYTES)));
    }
    match serde_json::from_slice(&text.as_bytes()) {
        Ok(json) => Ok((values::from_json(lua, &json)?, None)),
        Err(error) => Ok((Value::Nil, Some(error.to_string()))),
    }
}
