//! Low-priority threads for long-running work, so that request handling gets the CPU first.

use std::io;

use tokio_util::task::TaskTracker;

/// Equivalent to `nice -n 10`: about 10% of the CPU time of a competing thread.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 10;

/// Runs `work` on a new thread that `tasks` waits for at shutdown. Fails if the thread cannot be
/// created.
pub(crate) fn spawn(
    tasks: &TaskTracker,
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let token = tasks.token();
    let run = move || {
        let _token = token;
        lower_priority();
        work();
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Linux only: other systems would lower the priority of the whole process.
#[cfg(target_os = "linux")]
fn lower_priority() {
    // If this is not permitted, the thread keeps its priority.
    let _ = rustix::process::setpriority_process(None, NICENESS);
}

#[cfg(not(target_os = "linux"))]
fn lower_priority() {}
