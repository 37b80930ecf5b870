//! Runs the script commands, with a node's interpreter and its cache of scripts.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;

use super::Action;
use super::cache::{ScriptCache, normalize_hash, sha1};
use super::interpreter::{Inputs, Interpreter, Script};
use crate::arguments::{Arguments, Keyword};
use crate::commands::scan::is_flush_mode;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;

/// Maximum size of a script. Compiling cannot be interrupted, and its time can be quadratic.
const MAX_SCRIPT_BYTES: usize = 64 << 10;

/// The scripts of a node.
pub(crate) struct ScriptEngine {
    timeout: Duration,
    /// Created for the first script.
    interpreter: Option<Interpreter>,
    cache: ScriptCache,
}

impl ScriptEngine {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, interpreter: None, cache: ScriptCache::default() }
    }

    pub(super) fn run(
        &mut self,
        action: Action,
        keyspace: &mut Keyspace<'_>,
        arguments: Arguments<'_>,
    ) -> Result<Reply> {
        match action {
            Action::Manage => self.manage(arguments),
            _ => self.eval(action, keyspace, arguments),
        }
    }

    /// `EVAL script key-count [key ...] [argument ...]`, and its variants with a hash or without writes
    fn eval(
        &mut self,
        action: Action,
        keyspace: &mut Keyspace<'_>,
        mut arguments: Arguments<'_>,
    ) -> Result<Reply> {
        let [text_or_hash, key_count] = arguments.take()?;
        let inputs = split_inputs(key_count, arguments.rest())?;
        let hash = match action {
            Action::EvalSha | Action::EvalShaReadOnly => normalize_hash(text_or_hash),
            _ => self.load(text_or_hash)?,
        };
        let Some(text) = self.cache.get(&hash).cloned() else {
            return Err(Error::new("NOSCRIPT No matching script. Please use EVAL."));
        };
        let mut script = self.interpreter()?.compile(&hash, &text)?;
        if matches!(action, Action::EvalReadOnly | Action::EvalShaReadOnly) {
            script.may_write = false;
        }
        match self.run_with_timeout(&script, inputs, keyspace) {
            // As in Redis, a script that fails by itself keeps its earlier writes. An `Err` would
            // discard them.
            Err(error) if !error.is_fatal => Ok(Reply::Error(error)),
            result => result,
        }
    }

    /// Runs a script until its own time limit, or until that of the enclosing transaction.
    fn run_with_timeout(
        &mut self,
        script: &Script,
        inputs: Inputs<'_>,
        keyspace: &mut Keyspace<'_>,
    ) -> Result<Reply> {
        let outer_deadline = keyspace.deadline;
        let own_deadline = keyspace.resources.now() + self.timeout;
        let interpreter = self.interpreter()?;
        keyspace.deadline = Some(outer_deadline.unwrap_or(own_deadline).min(own_deadline));
        // mlua panics if the memory limit keeps it from growing its table of references.
        let outcome = catch_unwind(AssertUnwindSafe(|| interpreter.run(script, inputs, keyspace)));
        keyspace.deadline = outer_deadline;
        outcome.unwrap_or_else(|_panic| {
            self.interpreter = None;
            Err(Error::fatal("ERR the interpreter failed; nothing was changed"))
        })
    }

    /// `SCRIPT <LOAD script | EXISTS hash [hash ...] | FLUSH [SYNC | ASYNC] | KILL>`
    fn manage(&mut self, mut arguments: Arguments<'_>) -> Result<Reply> {
        let [subcommand] = arguments.take()?;
        match (Keyword::new(subcommand).as_str(), arguments.rest()) {
            ("load", [text]) => self.load(text).map(Reply::text),
            ("exists", hashes) if !hashes.is_empty() => {
                let exists = |hash: &Bytes| self.cache.get(&normalize_hash(hash)).is_some().into();
                Ok(Reply::Array(hashes.iter().map(exists).collect()))
            }
            ("flush", []) => Ok(self.flush()),
            ("flush", [mode]) if is_flush_mode(mode) => Ok(self.flush()),
            // This command runs between scripts, each of which ends at its time limit.
            ("kill", []) => Err(Error::new("NOTBUSY No scripts in execution right now.")),
            _ => Err(Error::subcommand("SCRIPT", subcommand)),
        }
    }

    fn flush(&mut self) -> Reply {
        *self = Self::new(self.timeout);
        Reply::OK
    }

    /// Compiles and caches a script, and returns its hash.
    fn load(&mut self, text: &Bytes) -> Result<String> {
        if text.len() > MAX_SCRIPT_BYTES {
            return Err(Error::too_large("the script", MAX_SCRIPT_BYTES));
        }
        let hash = sha1(text);
        if self.cache.get(&hash).is_none() {
            self.interpreter()?.compile(&hash, text)?;
            self.cache.insert(hash.clone(), text.clone());
        }
        Ok(hash)
    }

    fn interpreter(&mut self) -> Result<&mut Interpreter> {
        let interpreter = match self.interpreter.take() {
            Some(interpreter) => interpreter,
            None => Interpreter::new()?,
        };
        Ok(self.interpreter.insert(interpreter))
    }
}

/// Splits the last arguments of `EVAL` into the script's keys and its other arguments.
fn split_inputs<'a>(key_count: &[u8], inputs: &'a [Bytes]) -> Result<Inputs<'a>> {
    let key_count = usize::try_from(integer(key_count)?)
        .map_err(|_| Error::generic("Number of keys can't be negative"))?;
    let Some((keys, arguments)) = inputs.split_at_checked(key_count) else {
        return Err(Error::generic("Number of keys can't be greater than number of args"));
    };
    Ok(Inputs { keys, arguments })
}
