//! Lua scripts: `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! Redis embeds a patched Lua 5.1. The 5.1.5 of `mlua` lacks the fixes for CVE-2025-49844 (use after
//! free in the parser) and CVE-2025-46817 (overflow in `unpack`). Scripts therefore run on Lua 5.4,
//! and `source.rs` and `prelude.lua` restore the behavior of 5.1.
//!
//! Without the feature `lua`, these commands exist and return an error.

#[cfg(feature = "lua")]
mod cache;
#[cfg(feature = "lua")]
mod engine;
#[cfg(feature = "lua")]
mod interpreter;
#[cfg(feature = "lua")]
mod pattern;
#[cfg(feature = "lua")]
mod source;
#[cfg(feature = "lua")]
mod values;
#[cfg(not(feature = "lua"))]
mod without_lua;

use std::sync::Mutex;

use bytes::Bytes;

use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Arity};
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, Role};
use crate::reply::Reply;
use crate::resources::lock;

#[cfg(feature = "lua")]
pub(crate) use engine::ScriptEngine;
#[cfg(not(feature = "lua"))]
pub(crate) use without_lua::ScriptEngine;

/// A command that runs or manages scripts.
#[derive(Debug)]
pub(crate) struct ScriptCommand {
    pub(crate) name: &'static str,
    pub(crate) arity: Arity,
    action: Action,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Eval,
    EvalSha,
    EvalReadOnly,
    EvalShaReadOnly,
    Manage,
}

pub(crate) const COMMANDS: &[ScriptCommand] = &[
    ScriptCommand { name: "eval", arity: AtLeast(2), action: Action::Eval },
    ScriptCommand { name: "evalsha", arity: AtLeast(2), action: Action::EvalSha },
    ScriptCommand { name: "eval_ro", arity: AtLeast(2), action: Action::EvalReadOnly },
    ScriptCommand { name: "evalsha_ro", arity: AtLeast(2), action: Action::EvalShaReadOnly },
    ScriptCommand { name: "script", arity: AtLeast(1), action: Action::Manage },
];

/// A request for one of the [`COMMANDS`], with a valid number of arguments.
#[derive(Debug)]
pub(crate) struct ScriptCall {
    command: &'static ScriptCommand,
    /// The name of the command, followed by its arguments.
    request: Vec<Bytes>,
}

impl ScriptCall {
    pub(crate) fn new(command: &'static ScriptCommand, request: Vec<Bytes>) -> Result<Self> {
        command.arity.check(command.name, &request)?;
        Ok(Self { command, request })
    }

    /// `engine` is `None` if scripts are turned off.
    pub(crate) fn run(
        &self,
        engine: Option<&Mutex<ScriptEngine>>,
        keyspace: &mut Keyspace<'_>,
    ) -> Result<Reply> {
        // A token that may change nothing must not be able to delay all writes.
        keyspace.context.access.require(Role::Write, self.command.name)?;
        let Some(engine) = engine else {
            return Err(Error::generic("scripts are turned off by the setting redis.scripts"));
        };
        if !keyspace.store.is_writable() {
            return Err(Error::read_only());
        }
        keyspace.check_time()?;
        let arguments = Arguments::of_request(self.command.name, &self.request);
        lock(engine).run(self.command.action, keyspace, arguments)
    }
}
