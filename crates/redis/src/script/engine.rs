//! Runs the script commands, with a node's interpreters and its cache of scripts.

use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mutex::Mutex;

use super::Action;
use super::cache::{ScriptCache, normalize_hash, sha1};
use super::dispatch::Writes;
use super::interpreter::{Interpreter, Run};
use super::limits::{MAX_CHUNK_BYTES, MAX_SCRIPT_BYTES, out_of_memory};
use super::pool::InterpreterPool;
use super::shebang::{self, Declaration};
use crate::access::{Context, Role};
use crate::arguments::{Arguments, Keyword};
use crate::commands::scan::is_flush_mode;
use crate::deadline::{Deadline, needs_own_thread, not_busy};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;

/// The scripts of a node. No lock is held while a script runs, so none waits for another.
pub(crate) struct ScriptEngine {
    timeout: Duration,
    interpreters: InterpreterPool,
    cache: Mutex<ScriptCache>,
}

impl ScriptEngine {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, interpreters: InterpreterPool::default(), cache: Mutex::default() }
    }

    /// Returns whether the script that `EVAL` or `EVALSHA` names has the flag `no-writes`.
    pub(super) fn declares_no_writes(&self, action: Action, text_or_hash: &Bytes) -> bool {
        let Ok(text) = self.text(action, text_or_hash) else { return false };
        text.len() <= MAX_SCRIPT_BYTES
            && shebang::parse(&text).is_ok_and(|source| source.declaration == Declaration::NoWrites)
    }

    pub(super) fn run(
        &self,
        action: Action,
        keyspace: &mut Keyspace<'_>,
        arguments: Arguments<'_>,
    ) -> Result<Reply> {
        match action {
            Action::Manage => self.manage(keyspace, arguments),
            _ => self.eval(action, keyspace, arguments),
        }
    }

    /// Returns the script that the first argument of `action` contains or names.
    fn text(&self, action: Action, text_or_hash: &Bytes) -> Result<Bytes> {
        if !action.takes_hash() {
            return Ok(text_or_hash.clone());
        }
        let text = self.cache.lock().get(&normalize_hash(text_or_hash)).cloned();
        text.ok_or_else(|| Error::new("NOSCRIPT No matching script. Please use EVAL."))
    }

    /// `EVAL script key-count [key ...] [argument ...]`, and its variants with a hash or without writes
    fn eval(
        &self,
        action: Action,
        keyspace: &mut Keyspace<'_>,
        mut arguments: Arguments<'_>,
    ) -> Result<Reply> {
        let command = arguments.command();
        let [text_or_hash, key_count] = arguments.take()?;
        let (keys, arguments) = split_keys(key_count, arguments.rest())?;
        let text = self.text(action, text_or_hash)?;
        check_len(&text, keyspace)?;
        let source = shebang::parse(&text)?;
        let is_read_only = action.is_read_only() || source.declaration == Declaration::NoWrites;
        if !is_read_only || delays_writes(keyspace) {
            keyspace.context.access.require(Role::Write, command)?;
        }
        let hash = if action.takes_hash() {
            normalize_hash(text_or_hash)
        } else {
            Cow::Owned(self.load(&text, &keyspace.context)?)
        };
        if source.declaration == Declaration::Writes {
            if is_read_only {
                let message = "Can not execute a script with write flag using *_ro command.";
                return Err(Error::generic(message));
            }
            if !keyspace.store.is_writable() {
                return Err(Error::read_only());
            }
        }
        let writes = if is_read_only { Writes::Rejected } else { Writes::Allowed };
        let run = Run { hash: &hash, code: source.code, keys, arguments, writes };
        self.run_with_timeout(run, keyspace)
    }

    /// Runs a script until its own time limit, or until that of the enclosing transaction.
    fn run_with_timeout(&self, run: Run<'_>, keyspace: &mut Keyspace<'_>) -> Result<Reply> {
        let outer_deadline = keyspace.deadline.clone();
        let is_provisional = outer_deadline.as_ref().is_some_and(Deadline::is_provisional);
        // A script can select another database for itself.
        let outer_context = Arc::clone(&keyspace.context);
        let result = self.with_interpreter(&outer_context, |interpreter| {
            let expires_at = keyspace.resources.now() + self.timeout;
            if let Some(deadline) = &mut keyspace.deadline
                && expires_at < deadline.expires_at
            {
                deadline.expires_at = expires_at;
                deadline.setting = "redis.script_timeout_ms";
            }
            interpreter.run(run, keyspace)
        });
        keyspace.deadline = outer_deadline;
        keyspace.context = outer_context;
        // The script gets its full memory only on a thread of its own.
        if is_provisional && result.as_ref().is_err_and(is_memory_failure) {
            return Err(needs_own_thread());
        }
        result
    }

    fn with_interpreter<T>(
        &self,
        context: &Arc<Context>,
        work: impl FnOnce(&mut Interpreter) -> Result<T>,
    ) -> Result<T> {
        let mut interpreter = match self.interpreters.take(&context.access) {
            Some(interpreter) => interpreter,
            None => Interpreter::new()?,
        };
        // mlua panics if the memory limit keeps it from growing its table of references.
        let Ok(result) = catch_unwind(AssertUnwindSafe(|| work(&mut interpreter))) else {
            return Err(interpreter_failure());
        };
        // A failed allocation can leave a table half resized, so no other script gets that state.
        if !result.as_ref().is_err_and(is_memory_failure) {
            self.interpreters.put(interpreter, Arc::clone(context));
        }
        result
    }

    /// `SCRIPT <LOAD script | EXISTS hash [hash ...] | FLUSH [SYNC | ASYNC] | KILL>`
    fn manage(&self, keyspace: &Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
        let [subcommand] = arguments.take()?;
        let keyword = Keyword::new(subcommand);
        if keyword.as_str() == "flush" || delays_writes(keyspace) {
            keyspace.context.access.require(Role::Write, arguments.command())?;
        }
        match (keyword.as_str(), arguments.rest()) {
            ("load", [text]) => {
                check_len(text, keyspace)?;
                self.load(text, &keyspace.context).map(Reply::text)
            }
            ("exists", hashes) if !hashes.is_empty() => {
                let exists = |hash: &Bytes| self.is_cached(&normalize_hash(hash)).into();
                Ok(Reply::Array(hashes.iter().map(exists).collect()))
            }
            ("flush", []) => Ok(self.flush()),
            ("flush", [mode]) if is_flush_mode(mode) => Ok(self.flush()),
            // The session runs it, except in a transaction, which runs between scripts.
            ("kill", []) => Err(not_busy()),
            _ => Err(Error::subcommand("SCRIPT", subcommand)),
        }
    }

    fn flush(&self) -> Reply {
        *self.cache.lock() = ScriptCache::default();
        self.interpreters.clear();
        Reply::OK
    }

    fn is_cached(&self, hash: &str) -> bool {
        self.cache.lock().get(hash).is_some()
    }

    /// Compiles and caches a script, and returns its hash.
    fn load(&self, text: &Bytes, context: &Arc<Context>) -> Result<String> {
        let hash = sha1(text);
        if !self.is_cached(&hash) {
            let code = shebang::parse(text)?.code;
            self.with_interpreter(context, |interpreter| {
                interpreter.compile(&hash, code).map(drop)
            })?;
            self.cache.lock().insert(hash.clone(), text.clone());
        }
        Ok(hash)
    }
}

fn interpreter_failure() -> Error {
    Error::lacks_memory("ERR the interpreter failed; nothing was changed")
}

fn is_memory_failure(error: &Error) -> bool {
    *error == out_of_memory() || *error == interpreter_failure()
}

/// Returns whether the command runs in order with the writes. A token that may change nothing must
/// not be able to delay them.
fn delays_writes(keyspace: &Keyspace<'_>) -> bool {
    keyspace.store.is_writable()
}

/// A long script needs the memory budget, so that it is compiled on a thread of its own.
fn check_len(text: &[u8], keyspace: &Keyspace<'_>) -> Result<()> {
    if text.len() > MAX_SCRIPT_BYTES {
        return Err(Error::too_large("the script", MAX_SCRIPT_BYTES));
    }
    keyspace.allowance.check("the script", text.len(), MAX_CHUNK_BYTES)
}

/// Splits the last arguments of `EVAL` into the script's keys and its other arguments.
fn split_keys<'a>(key_count: &[u8], inputs: &'a [Bytes]) -> Result<(&'a [Bytes], &'a [Bytes])> {
    let key_count = usize::try_from(integer(key_count)?)
        .map_err(|_| Error::generic("Number of keys can't be negative"))?;
    inputs
        .split_at_checked(key_count)
        .ok_or_else(|| Error::generic("Number of keys can't be greater than number of args"))
}
