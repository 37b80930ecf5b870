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

use super::pattern::{self, Capture};
use super::{sha1, source, values};
use crate::commands::{self, Call, unsupported, word};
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

/// The deadline of the running script.
#[derive(Clone, Default)]
struct Deadline(Arc<Mutex<Option<(Clock, Instant)>>>);

impl Deadline {
    fn has_passed(&self) -> bool {
        lock(&self.0).as_ref().is_some_and(|(clock, deadline)| clock() > *deadline)
    }
}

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
    deadline: Deadline,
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
        let deadline = Deadline::default();
        let (of_patterns, of_hook) = (deadline.clone(), deadline.clone());
        let natives = (
            lua.create_function(move |lua, arguments| find(lua, arguments, &of_patterns))?,
            lua.create_function(|_, text: LuaString| Ok(sha1(&text.as_bytes())))?,
            lua.create_function(|lua, text| decode_json(lua, &text))?,
            Value::NULL,
        );
        let (globals, run) =
            lua.load(include_str!("prelude.lua")).set_name("=prelude").call(natives)?;
        lua.set_memory_limit(MAX_MEMORY_BYTES)?;
        lua.set_hook(
            HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK),
            move |_, _| {
                if of_hook.has_passed() {
                    Err(mlua::Error::runtime("time limit"))
                } else {
                    Ok(VmState::Continue)
                }
            },
        )?;
        Ok(Self { lua, globals, run, deadline, compiled: BTreeMap::new(), compiled_bytes: 0 })
    }

    pub(super) fn compile(&mut self, hash: &str, text: &[u8]) -> Result<Script> {
        if let Some(script) = self.compiled.get(hash) {
            return Ok(script.clone());
        }
        if self.compiled_bytes > COMPILED_BYTES {
            (self.compiled, self.compiled_bytes) = Default::default();
        }
        let (code, may_write) = source::split_flags(text)?;
        let chunk = self
            .lua
            .load(source::translate(code))
            .set_name("@user_script")
            .set_mode(ChunkMode::Text);
        let function = chunk.set_environment(self.globals.clone()).into_function();
        let script = Script { function: function.map_err(|error| failure(&error))?, may_write };
        self.compiled.insert(hash.to_owned(), script.clone());
        self.compiled_bytes += text.len() + super::ENTRY_BYTES;
        Ok(script)
    }

    /// Runs a script with its `KEYS` and `ARGV` until the deadline of `keys`.
    pub(super) fn run(
        &self,
        script: &Script,
        inputs: (&[Bytes], &[Bytes]),
        keys: &mut Keyspace<'_>,
    ) -> Result<Reply> {
        *lock(&self.deadline.0) = keys.deadline.map(|at| (Arc::clone(&keys.resources.clock), at));
        let seed = keys.resources.random(usize::MAX) as i64;
        let outcome = self.lua.scope(|scope| {
            let call = scope.create_function_mut(|lua, arguments: MultiValue| {
                match call(keys, &arguments, script.may_write) {
                    Err(error) if error.is_fatal => Err(mlua::Error::external(error)),
                    result => values::from_reply(lua, &result.unwrap_or_else(Reply::Error)),
                }
            })?;
            let list = |items: &[Bytes]| {
                self.lua.create_sequence_from(items.iter().map(|it| mlua::BString::from(&it[..])))
            };
            self.run.call::<Option<Value>>((
                &script.function,
                list(inputs.0)?,
                list(inputs.1)?,
                call,
                seed,
            ))
        });
        *lock(&self.deadline.0) = None;
        let result = keys.check_time().and_then(|()| match outcome {
            Ok(Some(value)) => values::to_reply(&value, 0, &mut 0),
            Ok(None) => Err(out_of_memory()),
            Err(error) => Err(failure(&error)),
        });
        // Not every allocation that fails collects garbage first.
        if self.lua.used_memory() > MAX_MEMORY_BYTES / 4 {
            self.lua.gc_collect().map_err(|error| failure(&error))?;
        }
        result
    }
}

/// Runs the command of `redis.call`.
fn call(keys: &mut Keyspace<'_>, values: &MultiValue, may_write: bool) -> Result<Reply> {
    let bytes = values.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len());
    if bytes.sum::<usize>() > crate::MAX_REQUEST_BYTES {
        return Err(Error::too_large("the command", crate::MAX_REQUEST_BYTES));
    }
    let arguments = values.iter().map(values::to_argument).collect::<Result<Vec<_>>>()?;
    let name = arguments.first().ok_or_else(|| {
        Error::generic("Please specify at least one argument for this redis lib call")
    })?;
    let command = match (&*word(name), &arguments[1..]) {
        ("ping", []) => return Ok(Reply::Status("PONG".into())),
        ("ping" | "echo", [message]) => return Ok(Reply::Bulk(message.clone())),
        _ => commands::find(&word(name)).ok_or_else(|| unsupported::error(name))?,
    };
    if command.writes && !may_write {
        return Err(Error::generic("Write commands are not allowed from read-only scripts."));
    }
    let call = Call::new(command, arguments)?;
    keys.atomically(|keys| call.run(keys))
}

/// Returns what `string.find` does, or `false` and the message of an error.
fn find(
    lua: &Lua,
    (text, pattern, start, is_plain): (LuaString, LuaString, usize, bool),
    deadline: &Deadline,
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let start = start.min(text.len());
    let found = match is_plain {
        true => Ok(memchr::memmem::find(&text[start..], &pattern)
            .map(|at| (start + at..start + at + pattern.len(), Vec::new()))),
        false => pattern::find(&text, &pattern, start, &|| deadline.has_passed()),
    };
    let (range, captures) = match found {
        Ok(Some(found)) => found,
        Ok(None) => return Value::Nil.into_lua_multi(lua),
        Err(message) => return (false, message).into_lua_multi(lua),
    };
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
