//! The sandbox that scripts run in. `prelude.lua` builds the globals that they see.
//!
//! An error from Rust is a userdata value in Lua, which the prelude never lets a script catch. Limits
//! therefore end a script, while the errors that it may handle are returned to the prelude as values.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mlua::{Function, Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, Value};

use super::cache::ENTRY_BYTES;
use super::dispatch::{Dispatcher, Request, Writes};
use super::library;
use super::limits::{Limits, out_of_memory, without_memory_limit};
use super::values::{self, ReplyBuilder};
use crate::ITEM_BYTES;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::reply::Reply;

/// The total size of the texts of the scripts that stay compiled.
const COMPILED_BYTES: usize = 2 << 20;
/// `KEYS` or `ARGV` of up to this size count against the memory limit only once they are complete.
const SMALL_INPUT_BYTES: usize = 16 << 10;

/// One run of a script.
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) hash: &'a str,
    pub(super) code: &'a [u8],
    /// The global `KEYS`.
    pub(super) keys: &'a [Bytes],
    /// The global `ARGV`.
    pub(super) arguments: &'a [Bytes],
    pub(super) writes: Writes,
}

pub(super) struct Interpreter {
    lua: Lua,
    globals: Table,
    /// The prelude's function that runs a script.
    run: Function,
    limits: Arc<Limits>,
    /// The compiled scripts by their hashes. They are in the registry, because Lua 5.1 limits the
    /// handles that `mlua` can have to about 8,000.
    compiled: BTreeMap<String, RegistryKey>,
    compiled_bytes: usize,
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
        let limits = Arc::new(Limits::default());
        let prelude = lua.load(include_str!("prelude.lua")).set_name(library::PRELUDE_NAME);
        let natives = library::native_functions(&lua, &limits)?;
        let (globals, run) = prelude.call((natives, library::lua_modules(&lua)?, Value::NULL))?;

        limits.install(&lua)?;
        Ok(Self { lua, globals, run, limits, compiled: BTreeMap::new(), compiled_bytes: 0 })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Returns the function of a script, which it compiles if necessary.
    pub(super) fn compile(&mut self, hash: &str, code: &[u8]) -> Result<Function> {
        let function = match self.compiled.get(hash) {
            Some(key) => self.lua.registry_value(key),
            None => self.compile_new(hash, code),
        };
        function.map_err(|error| failure(&error))
    }

    fn compile_new(&mut self, hash: &str, code: &[u8]) -> mlua::Result<Function> {
        if self.compiled_bytes > COMPILED_BYTES {
            self.compiled.clear();
            self.compiled_bytes = 0;
            self.lua.expire_registry_values();
        }
        let function = library::compile(&self.lua, code, library::SCRIPT_NAME, &self.globals)?;
        self.compiled.insert(hash.to_owned(), self.lua.create_registry_value(&function)?);
        self.compiled_bytes += code.len() + ENTRY_BYTES;
        Ok(function)
    }

    /// Runs a script until the deadline of `keyspace`. An error that the script raises is a reply,
    /// because an `Err` would discard its earlier writes, which Redis keeps.
    pub(super) fn run(&mut self, run: Run<'_>, keyspace: &mut Keyspace<'_>) -> Result<Reply> {
        let function = self.compile(run.hash, run.code)?;
        self.limits.start(&self.lua, keyspace).map_err(|error| failure(&error))?;
        library::seed_random(&self.lua, keyspace.resources.random(usize::MAX) as u64);
        let mut dispatcher = Dispatcher::new(keyspace, run.writes);
        let result = self.call(&function, run, &mut dispatcher).map_err(|error| failure(&error));
        let fatal_error = dispatcher.into_fatal_error();
        self.limits.finish(&self.lua).map_err(|error| failure(&error))?;
        // The caller must learn of it even after the deadline, to discard this interpreter.
        if result.as_ref().is_err_and(|error| *error == out_of_memory()) {
            return result;
        }
        // These take precedence, because they can surface as any error of the script.
        keyspace.check_time()?;
        match fatal_error {
            Some(error) => Err(error),
            None => result,
        }
    }

    fn call(
        &self,
        function: &Function,
        run: Run<'_>,
        dispatcher: &mut Dispatcher<'_, '_>,
    ) -> mlua::Result<Reply> {
        let has_one_line = memchr::memchr2(b'\r', b'\n', run.code.trim_ascii_end()).is_none();
        let (resp, result, message, line): (Option<u8>, Value, Option<LuaString>, Option<usize>) =
            self.lua.scope(|scope| {
                // The scope holds the interpreter's lock, which each of these steps would take.
                let keys = self.input_table(run.keys)?;
                let arguments = self.input_table(run.arguments)?;
                self.limits.adapt_hook(&self.lua)?;
                let dispatch = without_memory_limit(&self.lua, || {
                    scope.create_function_mut(|lua, (resp, is_check, count, name, key, values)| {
                        dispatcher.dispatch(
                            lua,
                            &self.limits,
                            Request { resp, is_check, leading: [name, key], count, values },
                        )
                    })
                })?;
                self.run.call((function, keys, arguments, dispatch, has_one_line))
            })?;
        let Some(resp) = resp else { return Err(mlua::Error::external(out_of_memory())) };
        if let Some(message) = message {
            return Ok(Reply::Error(raised_error(&message.to_string_lossy(), run.hash, line)));
        }
        let builder = ReplyBuilder::new(&self.lua, &self.limits, values::protocol(resp));
        // The builder allocates only the names of the fields that it looks for.
        without_memory_limit(&self.lua, || builder.build(&result))
    }

    fn input_table(&self, strings: &[Bytes]) -> mlua::Result<Table> {
        let bytes: usize = strings.iter().map(|string| string.len() + ITEM_BYTES).sum();
        if bytes > SMALL_INPUT_BYTES {
            return self.string_sequence(strings);
        }
        without_memory_limit(&self.lua, || self.string_sequence(strings))
    }

    fn string_sequence(&self, strings: &[Bytes]) -> mlua::Result<Table> {
        let table = self.lua.create_table_with_capacity(strings.len(), 0)?;
        for (index, string) in (1_usize..).zip(strings) {
            self.limits.check(&self.lua)?;
            table.raw_set(index, self.lua.create_string(string)?)?;
        }
        Ok(table)
    }
}

/// Returns the reply of a script that has raised `message` in `line`.
fn raised_error(message: &str, hash: &str, line: Option<usize>) -> Error {
    let name = library::SCRIPT_NAME;
    match line {
        None => Error::new(format_args!("{message} script: {hash}, on {name}.")),
        Some(line) => Error::new(format_args!("{message} script: {hash}, on {name}:{line}.")),
    }
}
