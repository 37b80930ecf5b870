//! The limits on the time and the memory of a script.
//!
//! A hook checks them between instructions. Only large values make an instruction slow, or let a few
//! instructions fill the memory with garbage. The hook therefore runs rarely while the heap is small.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use mlua::{HookTriggers, Lua, VmState};
use mutex::Mutex;

use crate::allowance::Allowance;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::resources::Clock;

/// Maximum size of a script. Compiling cannot be interrupted, and its time can be quadratic.
pub(super) const MAX_SCRIPT_BYTES: usize = 1 << 20;
/// Maximum size of the code of `loadstring`, and of a script that runs without the memory budget.
pub(super) const MAX_CHUNK_BYTES: usize = 64 << 10;
/// The base limit of the memory of an interpreter, including its compiled scripts and its garbage.
const MAX_MEMORY_BYTES: usize = 64 << 20;
/// An interpreter that has more memory than this after a script collects its garbage.
const IDLE_MEMORY_BYTES: usize = 8 << 20;
/// The memory that a script may allocate before it moves to a thread of its own. It bounds the time
/// between two checks on a thread that other clients need.
const PROVISIONAL_MEMORY_BYTES: usize = 4 << 20;
const INSTRUCTIONS_PER_CHECK: u32 = 100;
/// A heap of this size can have strings whose comparison takes more than 100 ms.
const LARGE_HEAP_BYTES: usize = 10 << 20;
const LARGE_HEAP_INSTRUCTIONS_PER_CHECK: u32 = 4;
/// Reading the clock takes longer than most steps of a library's loop.
const STEPS_PER_CHECK: usize = 8;

pub(super) fn out_of_memory() -> Error {
    Error::lacks_memory(format_args!(
        "ERR the memory of the script would exceed both {MAX_MEMORY_BYTES} bytes and \
         limits.max_buffered_bytes; nothing was changed"
    ))
}

/// Runs `work`, which must allocate little, before or after a script. Under a memory limit, `mlua`
/// wraps each allocation in a protected call, which costs several times as much.
///
/// A function that a script calls must not use it: a stack overflow could leave the limit lifted.
pub(super) fn without_memory_limit<T>(
    lua: &Lua,
    work: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    let limit = lua.set_memory_limit(0)?;
    let result = work();
    lua.set_memory_limit(limit)?;
    result
}

/// The end of a script's time, with the clock that measures it.
struct Timer {
    clock: Clock,
    deadline: Deadline,
}

/// The limits of the running script, which an interpreter shares with its hook and its libraries.
#[derive(Default)]
pub(super) struct Limits {
    timer: Mutex<Option<Timer>>,
    /// The running script has reached [`LARGE_HEAP_BYTES`].
    has_large_heap: AtomicBool,
    /// The calls of [`Self::check`] since the latest full check.
    unchecked_steps: AtomicUsize,
    /// The memory use at which the next full garbage collection is due.
    collect_at_bytes: AtomicUsize,
    /// The memory that the running script may use in place of lower base limits.
    budget_bytes: AtomicUsize,
}

impl Limits {
    /// Starts to enforce the limits in a new interpreter.
    pub(super) fn install(self: &Arc<Self>, lua: &Lua) -> mlua::Result<()> {
        lua.set_memory_limit(MAX_MEMORY_BYTES)?;
        self.set_hook(lua, INSTRUCTIONS_PER_CHECK)
    }

    /// Sets the hook of the running coroutine, which those that it creates inherit.
    fn set_hook(self: &Arc<Self>, lua: &Lua, instructions: u32) -> mlua::Result<()> {
        let limits = Arc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(instructions);
        // Only a global hook also runs in coroutines.
        lua.set_global_hook(triggers, move |lua, _| {
            limits.adapt_hook(lua)?;
            limits.check_now(lua)?;
            Ok(VmState::Continue)
        })
    }

    /// Makes the hook frequent if the heap has become large.
    pub(super) fn adapt_hook(self: &Arc<Self>, lua: &Lua) -> mlua::Result<()> {
        if self.has_large_heap.load(Relaxed) || lua.used_memory() < LARGE_HEAP_BYTES {
            return Ok(());
        }
        self.has_large_heap.store(true, Relaxed);
        self.set_hook(lua, LARGE_HEAP_INSTRUCTIONS_PER_CHECK)
    }

    /// Each coroutine counts its own instructions, so many short ones would never reach the hook.
    pub(super) fn check_after_resume(self: &Arc<Self>, lua: &Lua) -> mlua::Result<()> {
        if self.has_large_heap.load(Relaxed) {
            self.set_hook(lua, LARGE_HEAP_INSTRUCTIONS_PER_CHECK)?;
        }
        self.check_now(lua)
    }

    /// Applies the deadline of `keyspace` to the next script.
    pub(super) fn start(&self, lua: &Lua, keyspace: &Keyspace<'_>) -> mlua::Result<()> {
        if keyspace.deadline.as_ref().is_some_and(Deadline::is_provisional) {
            lua.set_memory_limit(
                MAX_MEMORY_BYTES.min(lua.used_memory() + PROVISIONAL_MEMORY_BYTES),
            )?;
        } else {
            self.budget_bytes.store(keyspace.allowance.budget_bytes, Relaxed);
            lua.set_memory_limit(self.memory_limit())?;
        }
        let clock = Arc::clone(&keyspace.resources.clock);
        *self.timer.lock() = keyspace.deadline.clone().map(|deadline| Timer { clock, deadline });
        self.schedule_collection(lua);
        Ok(())
    }

    pub(super) fn finish(self: &Arc<Self>, lua: &Lua) -> mlua::Result<()> {
        *self.timer.lock() = None;
        // A collection allocates too, so it precedes a lower limit.
        if self.budget_bytes.swap(0, Relaxed) > 0 && lua.used_memory() > IDLE_MEMORY_BYTES {
            lua.gc_collect()?;
        }
        lua.set_memory_limit(MAX_MEMORY_BYTES)?;
        if self.has_large_heap.swap(false, Relaxed) {
            self.set_hook(lua, INSTRUCTIONS_PER_CHECK)?;
        }
        if lua.used_memory() > IDLE_MEMORY_BYTES {
            lua.gc_collect()?;
        }
        Ok(())
    }

    pub(super) fn allowance(&self) -> Allowance {
        Allowance { budget_bytes: self.budget_bytes.load(Relaxed) }
    }

    fn memory_limit(&self) -> usize {
        self.allowance().limit(MAX_MEMORY_BYTES)
    }

    /// Fails if a string that a library builds outside the interpreter's memory is too large.
    pub(super) fn check_buffer(&self, bytes: usize) -> mlua::Result<()> {
        let max_bytes = self.memory_limit() / 2;
        if bytes > max_bytes {
            let error = Error::over_budget("a string of the script", max_bytes);
            return Err(mlua::Error::external(error));
        }
        Ok(())
    }

    pub(super) fn is_overdue(&self) -> bool {
        match &*self.timer.lock() {
            Some(Timer { clock, deadline }) => deadline.check(clock()).is_err(),
            None => false,
        }
    }

    /// Like [`Self::check_now`], for one step of a loop. With a small heap, few steps read the clock.
    ///
    /// Every loop that creates Lua strings calls this. Lua 5.1 hashes only a sample of a long
    /// string, so the time to create many similar strings is quadratic.
    pub(super) fn check(&self, lua: &Lua) -> mlua::Result<()> {
        let steps = self.unchecked_steps.load(Relaxed) + 1;
        let small_heap_bytes = LARGE_HEAP_BYTES.min(self.collect_at_bytes.load(Relaxed));
        if steps >= STEPS_PER_CHECK || lua.used_memory() > small_heap_bytes {
            return self.check_now(lua);
        }
        self.unchecked_steps.store(steps, Relaxed);
        Ok(())
    }

    /// Fails after the deadline, and collects garbage if that is due.
    pub(super) fn check_now(&self, lua: &Lua) -> mlua::Result<()> {
        self.unchecked_steps.store(0, Relaxed);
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

    /// Lua 5.1 does not collect garbage when an allocation fails, and by itself only when the heap
    /// has doubled. Garbage may therefore fill only a quarter of the free memory.
    fn schedule_collection(&self, lua: &Lua) {
        let used = lua.used_memory();
        let free = self.memory_limit().saturating_sub(used);
        self.collect_at_bytes.store(used + free / 4, Relaxed);
    }
}
