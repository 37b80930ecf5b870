//! The library functions that are written in Rust: those that Redis adds to Lua, and those whose
//! originals the time limit cannot interrupt.
//!
//! Each returns `true` and its results to the prelude, or `false` and the message of an error that
//! the script may handle.

mod base;
mod bit;
mod json_decode;
mod json_encode;
mod msgpack;
mod random;
mod strings;
mod structs;

use std::fmt::Display;
use std::sync::Arc;

use mlua::{Function, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};

use super::limits::Limits;
use super::values::{as_number, truncate};

pub(super) use base::{SCRIPT_NAME, compile};
pub(super) use random::seed_random;

/// The chunk name of our own Lua code. The prelude replaces it in error messages.
pub(super) const PRELUDE_NAME: &str = "=prelude";
/// Maximum number of results of a function. Lua allows 8,000, and `mlua` needs some for itself.
const MAX_RESULTS: usize = 7_900;

type Native = fn(&Invocation<'_>) -> Outcome;
type Library = &'static [(&'static str, Native)];

const LIBRARIES: [(&str, Library); 7] = [
    ("base", base::FUNCTIONS),
    ("bit", bit::FUNCTIONS),
    ("cjson", &[("decode", json_decode::decode), ("encode", json_encode::encode)]),
    ("cmsgpack", msgpack::FUNCTIONS),
    ("math", random::FUNCTIONS),
    ("string", strings::FUNCTIONS),
    ("struct", structs::FUNCTIONS),
];

/// The libraries that are written in Lua. Each is a chunk that returns its table.
const LUA_MODULES: [(&str, &str); 3] = [
    ("cjson", include_str!("cjson.lua")),
    ("string", include_str!("strings.lua")),
    ("table", include_str!("tables.lua")),
];

/// Returns a table of the libraries, each of which is a table of its functions.
pub(super) fn native_functions(lua: &Lua, limits: &Arc<Limits>) -> mlua::Result<Table> {
    let libraries = lua.create_table()?;
    for (library_name, functions) in LIBRARIES {
        let library = lua.create_table()?;
        for &(name, native) in functions {
            library.raw_set(name, create_function(lua, Arc::clone(limits), name, native)?)?;
        }
        libraries.raw_set(library_name, library)?;
    }
    Ok(libraries)
}

/// Returns a table of the compiled [`LUA_MODULES`].
pub(super) fn lua_modules(lua: &Lua) -> mlua::Result<Table> {
    let modules = lua.create_table()?;
    for (name, code) in LUA_MODULES {
        modules.raw_set(name, lua.load(code).set_name(PRELUDE_NAME).into_function()?)?;
    }
    Ok(modules)
}

fn create_function(
    lua: &Lua,
    limits: Arc<Limits>,
    name: &'static str,
    native: Native,
) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments: MultiValue| {
        match native(&Invocation { lua, limits: &limits, name, arguments }) {
            Ok(mut results) => {
                limits.adapt_hook(lua)?;
                results.push_front(Value::Boolean(true));
                Ok(results)
            }
            Err(Failure::Raised(message)) => (false, message).into_lua_multi(lua),
            Err(Failure::Fatal(error)) => Err(error),
        }
    })
}

/// The reason why a library function has no result.
enum Failure {
    /// An error that the script can catch.
    Raised(String),
    /// An exceeded limit, which ends the script.
    Fatal(mlua::Error),
}

type Outcome<T = MultiValue> = Result<T, Failure>;

impl Failure {
    fn raised(message: impl Display) -> Self {
        Self::Raised(message.to_string())
    }
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Fatal(error)
    }
}

/// One call of a library function. As in Lua, positions start at 1, and strings and numbers are
/// converted into each other.
struct Invocation<'a> {
    lua: &'a Lua,
    limits: &'a Arc<Limits>,
    name: &'static str,
    arguments: MultiValue,
}

impl Invocation<'_> {
    fn check_limits(&self) -> Outcome<()> {
        Ok(self.limits.check(self.lua)?)
    }

    /// Returns `nil` for a missing argument.
    fn value(&self, position: usize) -> Value {
        self.arguments.get(position - 1).cloned().unwrap_or(Value::Nil)
    }

    fn string(&self, position: usize) -> Outcome<LuaString> {
        let string = self.lua.coerce_string(self.value(position))?;
        string.ok_or_else(|| self.wrong_type(position, "string"))
    }

    fn number(&self, position: usize) -> Outcome<f64> {
        let value = self.value(position);
        if let Some(number) = as_number(&value) {
            return Ok(number);
        }
        // Thousands of arguments can refer to one long string of digits.
        self.check_limits()?;
        self.lua.coerce_number(value)?.ok_or_else(|| self.wrong_type(position, "number"))
    }

    fn integer(&self, position: usize) -> Outcome<i64> {
        self.number(position).map(truncate)
    }

    fn integer_or(&self, position: usize, default: i64) -> Outcome<i64> {
        if self.value(position).is_nil() { Ok(default) } else { self.integer(position) }
    }

    fn table(&self, position: usize) -> Outcome<Table> {
        match self.value(position) {
            Value::Table(table) => Ok(table),
            _ => Err(self.wrong_type(position, "table")),
        }
    }

    fn bad_argument(&self, position: usize, problem: impl Display) -> Failure {
        Failure::Raised(format!("bad argument #{position} to '{}' ({problem})", self.name))
    }

    fn wrong_type(&self, position: usize, expected: &str) -> Failure {
        let actual = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad_argument(position, format_args!("{expected} expected, got {actual}"))
    }

    fn results(&self, results: impl IntoLuaMulti) -> Outcome {
        Ok(results.into_lua_multi(self.lua)?)
    }

    fn new_string(&self, bytes: &[u8]) -> Outcome<Value> {
        Ok(Value::String(self.lua.create_string(bytes)?))
    }
}

/// Returns the name that Lua's function `type` gives to a value.
fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        _ => value.type_name(),
    }
}

/// Returns the index that a table key stands for, if it is a positive integer.
fn array_index(key: &Value) -> Option<usize> {
    key.as_usize().filter(|index| *index > 0)
}

/// Returns the part of `bytes` that a C function sees, which ends at the first zero byte.
fn c_string(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}
