//! The idle interpreters of a node.
//!
//! **Invariant:** an interpreter serves only tokens with the same rights. A script that escapes the
//! read-only globals therefore cannot leave code behind that runs with other rights.

use std::collections::VecDeque;
use std::sync::Arc;

use mutex::Mutex;

use super::interpreter::Interpreter;
use crate::access::{Access, Context};

/// Beyond this number or this total memory, the least recently used interpreters are freed.
const MAX_IDLE_INTERPRETERS: usize = 64;
const MAX_IDLE_BYTES: usize = 64 << 20;

struct IdleInterpreter {
    interpreter: Interpreter,
    /// The context of its latest script.
    context: Arc<Context>,
    bytes: usize,
}

/// The caller limits the concurrent scripts, and thereby the interpreters outside the pool.
#[derive(Default)]
pub(super) struct InterpreterPool {
    newest_first: Mutex<VecDeque<IdleInterpreter>>,
}

impl InterpreterPool {
    pub(super) fn take(&self, access: &Access) -> Option<Interpreter> {
        let mut pool = self.newest_first.lock();
        let index = pool.iter().position(|idle| idle.context.access.has_same_rights(access))?;
        pool.remove(index).map(|idle| idle.interpreter)
    }

    pub(super) fn put(&self, interpreter: Interpreter, context: Arc<Context>) {
        let bytes = interpreter.memory_bytes();
        let mut pool = self.newest_first.lock();
        pool.push_front(IdleInterpreter { interpreter, context, bytes });
        while pool.len() > MAX_IDLE_INTERPRETERS
            || pool.iter().map(|idle| idle.bytes).sum::<usize>() > MAX_IDLE_BYTES
        {
            pool.pop_back();
        }
    }

    pub(super) fn clear(&self) {
        // The interpreters are freed after the lock is released.
        let interpreters = std::mem::take(&mut *self.newest_first.lock());
        drop(interpreters);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_is_bounded_and_separates_rights() {
        let writer = |tenant: usize| Access::new(true, true, &[format!("{tenant}:")]);
        let pool = InterpreterPool::default();
        for tenant in 0..=MAX_IDLE_INTERPRETERS {
            let context = Context { access: writer(tenant), ..Context::default() };
            pool.put(Interpreter::new().unwrap(), Arc::new(context));
        }
        assert!(pool.take(&writer(0)).is_none());
        assert!(pool.take(&Access::new(true, false, &["1:".to_owned()])).is_none());
        assert!(pool.take(&writer(1)).is_some());
        assert!(pool.take(&writer(1)).is_none());
    }
}
