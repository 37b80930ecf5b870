//! Lua scripts: `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! Scripts run on Lua 5.1, as in Redis, because they can observe its numbers, its coercions and the
//! order of its tables. Redis patches its copy, whereas `mlua` has the original 5.1.5. The sandbox
//! therefore makes each patched flaw unreachable:
//!
//! | Flaw | Measure |
//! | --- | --- |
//! | Bytecode is not verified | Only source code is compiled |
//! | CVE-2022-24735, CVE-2022-24736: a script changes the shared globals | The globals and the libraries are read-only |
//! | CVE-2022-24834, CVE-2024-31449: overflows in `cjson`, `cmsgpack` and `bit` | These libraries and `struct` are written in Rust |
//! | CVE-2024-46981: a script manipulates the garbage collector | `collectgarbage` cannot stop or tune it, and a script cannot create a finalizer |
//! | CVE-2025-46817: overflow in `unpack` | The prelude checks the range first |
//! | CVE-2025-46818: a script changes another's environment | There is no `getfenv`, `setfenv` or `newproxy`, and shared metatables are hidden |
//! | CVE-2025-46819: overflow in the lexer | It needs 2 GiB of code, and the limit is 1 MiB |
//! | CVE-2025-49844: use after free in the parser | It needs a reader function, and the parser gets only buffers |
//! | CVE-2025-67733: an error reply injects further replies | The encoder replaces the line breaks in errors and statuses |
//! | Hash collisions of long strings | Each loop that creates strings checks the time limit |
//!
//! The fix for CVE-2014-5461 is part of `mlua`'s copy. Tokens with different rights share no interpreter.
//!
//! Without the feature `lua`, these commands exist and return an error.

#[cfg(feature = "lua")]
mod cache;
#[cfg(feature = "lua")]
mod dispatch;
#[cfg(feature = "lua")]
mod engine;
#[cfg(feature = "lua")]
mod interpreter;
#[cfg(feature = "lua")]
mod library;
#[cfg(feature = "lua")]
mod limits;
#[cfg(feature = "lua")]
mod pattern;
#[cfg(feature = "lua")]
mod pool;
#[cfg(feature = "lua")]
mod shebang;
#[cfg(all(test, feature = "lua"))]
mod tests;
#[cfg(feature = "lua")]
mod values;
#[cfg(not(feature = "lua"))]
mod without_lua;

use bytes::Bytes;

use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Arity};
use crate::commands::Kind;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::reply::Reply;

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

impl Action {
    #[cfg(feature = "lua")]
    const fn takes_hash(self) -> bool {
        matches!(self, Self::EvalSha | Self::EvalShaReadOnly)
    }

    /// Returns whether the command changes no key, whichever script it names.
    const fn is_read_only(self) -> bool {
        !matches!(self, Self::Eval | Self::EvalSha)
    }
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
    pub(crate) request: Vec<Bytes>,
}

impl ScriptCall {
    pub(crate) fn new(command: &'static ScriptCommand, request: Vec<Bytes>) -> Result<Self> {
        command.arity.check(command.name, &request)?;
        Ok(Self { command, request })
    }

    pub(crate) const fn kind(&self) -> Kind {
        if self.command.action.is_read_only() { Kind::Read } else { Kind::Write }
    }

    /// Returns whether the command or the flags of its script rule out writes.
    pub(crate) fn is_read_only(&self, engine: Option<&ScriptEngine>) -> bool {
        let action = self.command.action;
        action.is_read_only()
            || engine.is_some_and(|engine| engine.declares_no_writes(action, &self.request[1]))
    }

    /// `engine` is `None` if scripts are turned off.
    pub(crate) fn run(
        &self,
        engine: Option<&ScriptEngine>,
        keyspace: &mut Keyspace<'_>,
    ) -> Result<Reply> {
        let name = self.command.name;
        // The engine also requires `write` for a script that is not read-only.
        keyspace.context.access.require_scripts(name)?;
        let Some(engine) = engine else {
            return Err(Error::generic("scripts are turned off by the setting redis.scripts"));
        };
        keyspace.check_time()?;
        engine.run(self.command.action, keyspace, Arguments::of_request(name, &self.request))
    }
}
