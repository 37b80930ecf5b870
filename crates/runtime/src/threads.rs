//! Dedicated threads.

use std::io;
use std::thread::{Builder, JoinHandle};

use futures_util::FutureExt as _;

use crate::owner::{CURRENT, Registration, Scope};
use crate::{simulation, tasks};

type Work = Box<dyn FnOnce() + Send>;

/// Equivalent to `nice -n 10`: about 10% of the CPU time of a competing thread.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 10;

/// Starts a thread that lives as long as a resource, such as a log. The resource must join the thread
/// when it is dropped. A panic stops the node.
///
/// # Errors
///
/// Fails if the system cannot create the thread, and in a simulation, which has only one thread.
pub fn spawn_thread(
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    if simulation::is_active() {
        return Err(io::Error::other(format!("a simulation cannot run the thread `{name}`")));
    }
    let scope = Scope { is_essential: true, ..Scope::current(None) };
    let registration = scope.register(name, None);
    start(name, owned(scope, registration, Box::new(work)))
}

/// Runs long work on a new thread with a low priority, so that requests get the CPU first. The node's
/// shutdown waits for it, and a panic stops the node. The rule of
/// [`spawn_blocking`](crate::spawn_blocking) for simulations applies.
///
/// # Errors
///
/// Fails if the system cannot create the thread.
pub fn spawn_low_priority(
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    start_low_priority(name, Box::new(work))
}

fn start_low_priority(name: &'static str, work: Work) -> io::Result<()> {
    let scope = Scope { is_essential: true, ..Scope::current(None) };
    let registration = scope.register(name, Some(&scope.tasks));
    if let Some(host) = simulation::host() {
        tasks::start(scope, registration, host.disk_delay().map(|()| work()).boxed());
        return Ok(());
    }
    let work = Box::new(move || {
        lower_priority();
        work();
    });
    start(name, owned(scope, registration, work)).map(drop)
}

/// Returns `work` as it runs on another thread: in its scope, and registered until it has ended.
pub(crate) fn owned(scope: Scope, registration: Registration, work: Work) -> Work {
    Box::new(move || CURRENT.sync_scope(scope, || registration.guard(work)))
}

#[expect(clippy::disallowed_methods, reason = "the one place that starts threads")]
fn start(name: &str, work: Work) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.to_owned()).spawn(work)
}

/// Linux only: other systems would lower the priority of the whole process.
fn lower_priority() {
    // If this is not permitted, the thread keeps its priority.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::setpriority_process(None, NICENESS);
}
