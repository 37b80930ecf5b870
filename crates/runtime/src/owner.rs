//! The owner of a node's work, and the way in which a task finds it.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use mutex::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

tokio::task_local! {
    pub(crate) static CURRENT: Scope;
}

/// The owner of all tasks and threads of one node. Clones share it.
#[derive(Clone, Debug)]
pub struct Owner(Arc<State>);

#[derive(Debug)]
struct State {
    tasks: TaskTracker,
    stop: CancellationToken,
    /// The number of unfinished tasks with each name.
    running: Mutex<BTreeMap<&'static str, usize>>,
    failure: watch::Sender<Option<String>>,
}

impl Owner {
    /// Creates an owner whose work `tasks` tracks. The node cancels `stop` to end its tasks.
    #[must_use]
    pub fn new(tasks: TaskTracker, stop: CancellationToken) -> Self {
        let running = Mutex::default();
        Self(Arc::new(State { tasks, stop, running, failure: watch::Sender::default() }))
    }

    /// Runs `work` in the current task, and owns everything that it starts.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let scope = Scope { owner: self.clone(), tasks: self.0.tasks.clone(), is_essential: true };
        CURRENT.scope(scope, work)
    }

    /// Describes the first panic of an essential task, if there was one.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.0.failure.borrow().clone()
    }

    /// Waits for the panic of an essential task, and describes it.
    pub async fn failed(&self) -> String {
        let mut failure = self.0.failure.subscribe();
        let _ = failure.wait_for(Option::is_some).await;
        self.failure().expect("this owner holds the sender, so only a failure ends the wait")
    }

    /// Returns the names of the unfinished tasks, sorted.
    #[must_use]
    pub fn running(&self) -> Vec<&'static str> {
        let running = self.0.running.lock();
        running.iter().filter(|(_, count)| **count > 0).map(|(name, _)| *name).collect()
    }

    pub(crate) fn stop(&self) -> &CancellationToken {
        &self.0.stop
    }

    fn fail(&self, name: &str, panic: &(dyn Any + Send)) {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let message = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message");
        self.0.failure.send_modify(|failure| {
            failure.get_or_insert_with(|| format!("the task `{name}` panicked: {message}"));
        });
    }
}

/// What a task passes on to the work that it starts.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) owner: Owner,
    pub(crate) tasks: TaskTracker,
    pub(crate) is_essential: bool,
}

impl Scope {
    /// Returns the scope of the current task. Outside a node, such as in an application that uses the
    /// client, the scope has a new owner that nothing watches.
    pub(crate) fn current(tasks: Option<&TaskTracker>) -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_else(|_outside_node| {
            let tasks = tasks.cloned().unwrap_or_default();
            let owner = Owner::new(tasks.clone(), CancellationToken::new());
            Self { owner, tasks, is_essential: false }
        })
    }

    /// Returns the scope of a request's task. Its subtasks belong to the node, so that they do not
    /// count as open connections.
    pub(crate) fn for_request(self) -> Self {
        Self { tasks: self.owner.0.tasks.clone(), owner: self.owner, is_essential: false }
    }

    /// Registers work in this scope, and holds `tasks` until it ends.
    pub(crate) fn register(&self, name: &'static str, tasks: Option<&TaskTracker>) -> Registration {
        *self.owner.0.running.lock().entry(name).or_default() += 1;
        Registration {
            name,
            owner: self.owner.clone(),
            is_essential: self.is_essential,
            _token: tasks.map(TaskTracker::token),
        }
    }
}

/// The record of one unfinished task or thread.
pub(crate) struct Registration {
    name: &'static str,
    owner: Owner,
    is_essential: bool,
    _token: Option<TaskTrackerToken>,
}

impl Registration {
    /// Runs a step of the work, and reports its panic to the owner if the work is essential.
    pub(crate) fn guard<T>(&self, step: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(|panic| {
            if self.is_essential {
                self.owner.fail(self.name, panic.as_ref());
            }
            resume_unwind(panic)
        })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(count) = self.owner.0.running.lock().get_mut(self.name) {
            *count -= 1;
        }
    }
}
