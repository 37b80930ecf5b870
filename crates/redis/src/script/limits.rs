//! The limits on the time and the memory of a script.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use mlua::Lua;
use mutex::Mutex;

use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::resources::Clock;

/// Maximum size of a script. Compiling cannot be interrupted, and its time can be quadratic.
pub(super) const MAX_SCRIPT_BYTES: usize = 64 << 10;
/// Maximum memory of an interpreter, including its compiled scripts and its garbage.
pub(super) const MAX_MEMORY_BYTES: usize = 64 << 20;
/// Maximum size of a string that a library builds outside the interpreter's memory.
const MAX_BUFFER_BYTES: usize = MAX_MEMORY_BYTES / 2;
/// An interpreter that has more memory than this after a script collects its garbage.
const IDLE_MEMORY_BYTES: usize = 8 << 20;

pub(super) fn out_of_memory() -> Error {
    Error::too_large("the memory of the script", MAX_MEMORY_BYTES)
}

/// Fails if a library's result of this size is too large.
pub(super) fn check_buffer(bytes: usize) -> mlua::Result<()> {
    if bytes > MAX_BUFFER_BYTES {
        let error = Error::too_large("a string of the script", MAX_BUFFER_BYTES);
        return Err(mlua::Error::external(error));
    }
    Ok(())
}

/// The end of a script's time, with the clock that measures it.
struct Deadline {
    clock: Clock,
    expires_at: Instant,
}

/// The limits of the running script, which an interpreter shares with its hook and its libraries.
#[derive(Default)]
pub(super) struct Limits {
    deadline: Mutex<Option<Deadline>>,
    /// The memory use at which the next full garbage collection is due.
    collect_at_bytes: AtomicUsize,
}

impl Limits {
    /// Applies the deadline of `keyspace` to the next script.
    pub(super) fn start(&self, lua: &Lua, keyspace: &Keyspace<'_>) {
        let clock = &keyspace.resources.clock;
        *self.deadline.lock() =
            keyspace.deadline.map(|expires_at| Deadline { clock: Arc::clone(clock), expires_at });
        self.schedule_collection(lua);
    }

    pub(super) fn finish(&self, lua: &Lua) -> mlua::Result<()> {
        *self.deadline.lock() = None;
        if lua.used_memory() > IDLE_MEMORY_BYTES {
            lua.gc_collect()?;
        }
        Ok(())
    }

    pub(super) fn is_overdue(&self) -> bool {
        match &*self.deadline.lock() {
            Some(Deadline { clock, expires_at }) => clock() > *expires_at,
            None => false,
        }
    }

    /// Fails after the deadline, and collects garbage if that is due.
    ///
    /// Every loop that creates Lua strings calls this. Lua 5.1 hashes only a sample of a long
    /// string, so the time to create many similar strings is quadratic.
    pub(super) fn check(&self, lua: &Lua) -> mlua::Result<()> {
        if self.is_overdue() {
            return Err(mlua::Error::runtime("time limit"));
        }
        if lua.used_memory() > self.collect_at_bytes.load(Relaxed) {
            match lua.gc_collect() {
                Ok(()) => self.schedule_collection(lua),
                // The results of `unpack` have filled the stack, so a later check collects.
                Err(mlua::Error::StackError) => (),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Lua 5.1 does not collect garbage when an allocation fails, and its incremental collector
    /// falls behind a script that allocates large strings. Garbage may therefore fill only a
    /// quarter of the free memory.
    fn schedule_collection(&self, lua: &Lua) {
        let used = lua.used_memory();
        let free = MAX_MEMORY_BYTES.saturating_sub(used);
        self.collect_at_bytes.store(used + free / 4, Relaxed);
    }
}
