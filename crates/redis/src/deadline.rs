//! Ends a command early: at its time limit, after `SCRIPT KILL`, or when the node cancels it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mutex::Mutex;

use crate::access::{Access, Context};
use crate::error::{Error, Result};
use crate::kind::Kind;

/// A command is not cancelled before this time, so that short ones complete during a drain.
const CANCELLATION_GRACE: Duration = Duration::from_millis(250);

const TIMED_OUT: &str = "ERR the command exceeded its time limit; nothing was changed";
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL... nothing was changed";

/// Returns whether the node cancels its long commands of [`Kind::Read`] or [`Kind::Write`].
pub(crate) type Cancellation = Arc<dyn Fn(Kind) -> bool + Send + Sync>;

/// The end of the time of a command, a transaction or a script.
#[derive(Clone)]
pub(crate) struct Deadline {
    pub(crate) expires_at: Instant,
    /// The setting that the error names.
    pub(crate) setting: &'static str,
    pub(crate) thread: Thread,
}

/// The thread on which a command runs.
#[derive(Clone)]
pub(crate) enum Thread {
    /// Other clients need the thread, and the command stays on it.
    Shared,
    /// At its deadline, the command fails with [`needs_own_thread`], and starts again.
    Provisional,
    Own(Arc<LongCommand>),
}

/// The error that moves a command off a [provisional](Thread::Provisional) thread. No client gets it.
pub(crate) fn needs_own_thread() -> Error {
    Error::fatal("TRYAGAIN the command needs a thread of its own")
}

/// Returns whether `error` reports the time limit or `SCRIPT KILL`.
pub(crate) fn is_abort(error: &Error) -> bool {
    error.is_fatal && [TIMED_OUT, KILLED].into_iter().any(|text| error.message().contains(text))
}

pub(crate) fn not_busy() -> Error {
    Error::new("NOTBUSY No scripts in execution right now.")
}

impl Deadline {
    pub(crate) const fn is_provisional(&self) -> bool {
        matches!(self.thread, Thread::Provisional)
    }

    pub(crate) fn check(&self, now: Instant) -> Result<()> {
        if let Thread::Own(command) = &self.thread {
            command.check(now)?;
        }
        if now <= self.expires_at {
            return Ok(());
        }
        if self.is_provisional() {
            return Err(needs_own_thread());
        }
        let setting = self.setting;
        Err(Error::fatal(format_args!("{TIMED_OUT} (see {setting})")))
    }
}

/// A command that runs on a thread of its own.
pub(crate) struct LongCommand {
    context: Arc<Context>,
    kind: Kind,
    cancellable_at: Instant,
    cancellation: Option<Cancellation>,
    is_killed: AtomicBool,
}

impl LongCommand {
    fn check(&self, now: Instant) -> Result<()> {
        if self.is_killed.load(Relaxed) {
            return Err(Error::fatal(KILLED));
        }
        if now > self.cancellable_at
            && self.cancellation.as_ref().is_some_and(|is_cancelled| is_cancelled(self.kind))
        {
            return Err(Error::fatal(
                "TRYAGAIN the node is stopping or changing its role; nothing was changed",
            ));
        }
        Ok(())
    }
}

/// The long commands of a node.
#[derive(Default)]
pub(crate) struct LongCommands {
    pub(crate) cancellation: Option<Cancellation>,
    /// The commands with a script, oldest first.
    scripts: Mutex<Vec<Weak<LongCommand>>>,
}

impl LongCommands {
    pub(crate) fn start(
        &self,
        context: &Arc<Context>,
        kind: Kind,
        now: Instant,
    ) -> Arc<LongCommand> {
        Arc::new(LongCommand {
            context: Arc::clone(context),
            kind,
            cancellable_at: now + CANCELLATION_GRACE,
            cancellation: self.cancellation.clone(),
            is_killed: AtomicBool::new(false),
        })
    }

    /// Lets `SCRIPT KILL` find `command` until it is dropped.
    pub(crate) fn add_script(&self, command: &Arc<LongCommand>) {
        let mut scripts = self.scripts.lock();
        scripts.retain(|script| script.strong_count() > 0);
        scripts.push(Arc::downgrade(command));
    }

    /// Ends the oldest script that `access` controls. Newer ones are probably short and healthy.
    pub(crate) fn kill_script(&self, access: &Access) -> Result<()> {
        let mut scripts: Vec<_> = self.scripts.lock().iter().filter_map(Weak::upgrade).collect();
        scripts.retain(|script| !script.is_killed.load(Relaxed));
        if scripts.is_empty() {
            return Err(not_busy());
        }
        let Some(script) = scripts.iter().find(|script| access.controls(&script.context.access))
        else {
            return Err(Error::new(
                "NOPERM killing a script of another token needs the role `admin` without prefixes",
            ));
        };
        script.is_killed.store(true, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_cannot_imitate_abort() {
        for text in [KILLED, TIMED_OUT] {
            assert!(is_abort(&Error::fatal(text)));
            assert!(!is_abort(&Error::new(text)));
        }
        assert!(!is_abort(&Error::out_of_memory()));
    }
}
