//! Lua scripts: `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! Redis embeds a patched Lua 5.1. The 5.1.5 of `mlua` lacks the fixes for CVE-2025-49844 (use after
//! free in the parser) and CVE-2025-46817 (overflow in `unpack`). Scripts therefore run on Lua 5.4,
//! and [`source`] and `prelude.lua` restore the behavior of 5.1.

mod interpreter;
mod pattern;
mod source;
mod values;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;

use crate::commands::word;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;
use crate::resources::lock;
use interpreter::Interpreter;

/// Maximum size of a script. Compiling cannot be interrupted, and its time can be quadratic.
const MAX_SCRIPT_BYTES: usize = 64 << 10;
/// The size at which the cache forgets its oldest scripts. Clients send a script again after `NOSCRIPT`.
const CACHE_BYTES: usize = 8 << 20;
/// The memory of a cached script, besides its text.
const ENTRY_BYTES: usize = 256;

/// The name and the arity of each command that [`run`] handles.
pub(crate) const COMMANDS: [(&str, i8); 5] =
    [("eval", -3), ("evalsha", -3), ("eval_ro", -3), ("evalsha_ro", -3), ("script", -2)];

fn sha1(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

#[derive(Default)]
pub(crate) struct Scripts {
    timeout: Duration,
    /// Created for the first script.
    interpreter: Option<Interpreter>,
    by_hash: BTreeMap<String, Bytes>,
    oldest_first: VecDeque<String>,
    bytes: usize,
}

impl Scripts {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, ..Self::default() }
    }

    fn interpreter(&mut self) -> Result<&mut Interpreter> {
        let interpreter = self.interpreter.take().map_or_else(Interpreter::new, Ok)?;
        Ok(self.interpreter.insert(interpreter))
    }

    /// Compiles and caches a script, and returns its hash.
    fn load(&mut self, text: &Bytes) -> Result<String> {
        if text.len() > MAX_SCRIPT_BYTES {
            return Err(Error::too_large("the script", MAX_SCRIPT_BYTES));
        }
        let hash = sha1(text);
        if !self.by_hash.contains_key(&hash) {
            self.interpreter()?.compile(&hash, text)?;
            self.by_hash.insert(hash.clone(), text.clone());
            self.oldest_first.push_back(hash.clone());
            self.bytes += text.len() + ENTRY_BYTES;
        }
        while let Some(oldest) = self.oldest_first.pop_front_if(|_| self.bytes > CACHE_BYTES) {
            self.bytes -= self.by_hash.remove(&oldest).map_or(0, |text| text.len() + ENTRY_BYTES);
        }
        Ok(hash)
    }
}

fn normalized(hash: &[u8]) -> String {
    String::from_utf8_lossy(&hash[..hash.len().min(41)]).to_ascii_lowercase()
}

/// Runs one of the [`COMMANDS`]. `scripts` is `None` if they are turned off.
pub(crate) fn run(
    scripts: Option<&Mutex<Scripts>>,
    keys: &mut Keyspace<'_>,
    arguments: &[Bytes],
) -> Result<Reply> {
    let (command, off) = (word(&arguments[0]), || {
        Error::generic("scripts are turned off by the setting redis.scripts")
    });
    // A token that may change nothing must not be able to delay all writes.
    keys.context.access.require(false, true, &command)?;
    let scripts = scripts.ok_or_else(off)?;
    if !keys.store.is_writable() {
        return Err(Error::read_only());
    }
    keys.check_time()?;
    if *command == *"script" {
        manage(&mut lock(scripts), arguments)
    } else {
        eval(&mut lock(scripts), keys, &command, arguments)
    }
}

fn eval(
    scripts: &mut Scripts,
    keys: &mut Keyspace<'_>,
    command: &str,
    arguments: &[Bytes],
) -> Result<Reply> {
    let timeout = scripts.timeout;
    let count = usize::try_from(integer(&arguments[2])?);
    let count = count.map_err(|_| Error::generic("Number of keys can't be negative"))?;
    let inputs = arguments[3..].split_at_checked(count);
    let inputs = inputs
        .ok_or_else(|| Error::generic("Number of keys can't be greater than number of args"))?;
    let hash = if command.starts_with("evalsha") {
        normalized(&arguments[1])
    } else {
        scripts.load(&arguments[1])?
    };
    let text = scripts.by_hash.get(&hash).cloned();
    let text = text.ok_or_else(|| Error::new("NOSCRIPT No matching script. Please use EVAL."))?;
    let interpreter = scripts.interpreter()?;
    let mut script = interpreter.compile(&hash, &text)?;
    script.may_write &= !command.ends_with("_ro");

    let (outer, own) = (keys.deadline, (keys.resources.clock)() + timeout);
    keys.deadline = Some(outer.map_or(own, |outer| outer.min(own)));
    // mlua panics if the memory limit keeps it from growing its table of references.
    let result = catch_unwind(AssertUnwindSafe(|| interpreter.run(&script, inputs, keys)));
    let result = result.unwrap_or_else(|_| {
        scripts.interpreter = None;
        Err(Error::fatal("ERR the interpreter failed; nothing was changed"))
    });
    keys.deadline = outer;
    // As in Redis, a script that fails by itself keeps its earlier writes.
    match result {
        Err(error) if !error.is_fatal => Ok(Reply::Error(error)),
        result => result,
    }
}

fn manage(scripts: &mut Scripts, arguments: &[Bytes]) -> Result<Reply> {
    match (&*word(&arguments[1]), &arguments[2..]) {
        ("load", [text]) => scripts.load(text).map(Reply::text),
        ("exists", hashes @ [_, ..]) => Ok(Reply::Array(
            hashes.iter().map(|it| scripts.by_hash.contains_key(&normalized(it)).into()).collect(),
        )),
        ("flush", mode @ ([] | [_]))
            if mode.iter().all(|it| matches!(&*word(it), "sync" | "async")) =>
        {
            *scripts = Scripts::new(scripts.timeout);
            Ok(Reply::OK)
        }
        // This command runs between scripts, each of which ends at its time limit.
        ("kill", []) => Err(Error::new("NOTBUSY No scripts in execution right now.")),
        _ => Err(Error::subcommand("SCRIPT", &arguments[1])),
    }
}
