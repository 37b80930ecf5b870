//! The functions that the prelude needs for `loadstring`, `redis.sha1hex`, coroutines and error messages.

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, Table, Value};

use super::{Invocation, Library, Outcome, c_string};
use crate::script::cache::sha1;
use crate::script::limits::MAX_CHUNK_BYTES;

/// The chunk name of every script.
pub(in crate::script) const SCRIPT_NAME: &str = "@user_script";
/// The number of stack frames in which an error looks for a line of the script.
const MAX_SEARCHED_FRAMES: usize = 32;

pub(super) const FUNCTIONS: Library = &[
    ("check_after_resume", check_after_resume),
    ("loadstring", loadstring),
    ("script_line", script_line),
    ("sha1hex", sha1hex),
];

/// Compiles source code, and rejects bytecode, which Lua cannot verify.
///
/// The parser reads from one buffer, so no Lua code and no garbage collection can run before it has
/// anchored the chunk name (CVE-2025-49844).
pub(in crate::script) fn compile(
    lua: &Lua,
    code: &[u8],
    name: &str,
    globals: &Table,
) -> mlua::Result<Function> {
    let chunk = lua.load(code).set_name(name).set_mode(ChunkMode::Text);
    chunk.set_environment(globals.clone()).into_function()
}

/// `loadstring(code, name, globals)` returns a function, or `nil` and a message.
fn loadstring(call: &Invocation<'_>) -> Outcome {
    // Compiling cannot be interrupted.
    call.limits.check_now(call.lua)?;
    let code = call.string(1)?;
    let code = code.as_bytes();
    if code.len() > MAX_CHUNK_BYTES {
        return call.results((Value::Nil, format!("the chunk exceeds {MAX_CHUNK_BYTES} bytes")));
    }
    let name = call.string(2)?;
    let name = String::from_utf8_lossy(c_string(&name.as_bytes())).into_owned();
    match compile(call.lua, &code, &name, &call.table(3)?) {
        Ok(function) => call.results(function),
        Err(mlua::Error::SyntaxError { message, .. }) => call.results((Value::Nil, message)),
        Err(error) => Err(error.into()),
    }
}

/// Returns the current line of the script's innermost function, or `nil` if tail calls have
/// removed all of its functions from the stack.
fn script_line(call: &Invocation<'_>) -> Outcome {
    let line_at = |level| {
        let line = call.lua.inspect_stack(level, |frame| {
            let is_script = frame.source().source.as_deref() == Some(SCRIPT_NAME);
            if is_script { frame.current_line() } else { None }
        });
        line.flatten()
    };
    call.results((1..=MAX_SEARCHED_FRAMES).find_map(line_at))
}

fn check_after_resume(call: &Invocation<'_>) -> Outcome {
    call.limits.check_after_resume(call.lua)?;
    call.results(())
}

fn sha1hex(call: &Invocation<'_>) -> Outcome {
    call.results(sha1(&call.string(1)?.as_bytes()))
}
