//! The nodes of a run, each a program on its own machine.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use chassis::config::ServiceConfig;
use chassis::testing::Running;
use futures_util::future::LocalBoxFuture;
use sim::Check;
use simulator::{Machine, World};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Runs the node with an index until the token is cancelled, and then stops it gracefully. An error is
/// the reason why the node did not start, or stopped by itself.
pub(crate) type Program = Box<dyn Fn(usize, CancellationToken) -> LocalBoxFuture<'static, Check>>;

pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) machines: Vec<Machine>,
    /// Wakes its waiters just before each fault, so that clients can have requests in flight.
    pub(crate) before_fault: Arc<Notify>,
    program: Program,
    processes: RefCell<Vec<Option<Process>>>,
    failures: Rc<RefCell<Vec<String>>>,
}

struct Process {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// Adds `count` machines, named `PREFIX1` and so on.
pub(crate) fn machines(world: &World, prefix: &str, count: usize) -> Vec<Machine> {
    (1..=count).map(|number| world.machine(&format!("{prefix}{number}"))).collect()
}

/// Supervises a service as its process does: SIGTERM drains it, and a fatal error stops it.
pub(crate) async fn supervise<C: ServiceConfig>(
    mut running: Running<C>,
    stop: CancellationToken,
) -> Check {
    let failure = stop.run_until_cancelled(running.failed()).await;
    if let Some(reason) = failure {
        running.abort().await;
        return Err(reason);
    }
    running.stop().await;
    Ok(())
}

impl Cluster {
    /// Starts `program` on each machine. It does not wait until the nodes are ready.
    pub(crate) fn start(world: &World, machines: Vec<Machine>, program: Program) -> Self {
        let processes = RefCell::new(machines.iter().map(|_| None).collect());
        let cluster = Self {
            world: world.clone(),
            machines,
            before_fault: Arc::default(),
            program,
            processes,
            failures: Rc::default(),
        };
        cluster.start_stopped_nodes();
        cluster
    }

    pub(crate) fn nodes(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    pub(crate) fn start_stopped_nodes(&self) {
        for (node, process) in self.processes.borrow_mut().iter_mut().enumerate() {
            process.get_or_insert_with(|| self.spawn(node));
        }
    }

    fn spawn(&self, node: usize) -> Process {
        let machine = &self.machines[node];
        let name = machine.name().to_owned();
        let stop = CancellationToken::new();
        let running = (self.program)(node, stop.clone());
        let failures = self.failures.clone();
        let task = machine.spawn(async move {
            if let Err(reason) = running.await {
                failures.borrow_mut().push(format!("{name} has stopped: {reason}"));
            }
        });
        Process { stop, task }
    }

    /// Stops a node gracefully, and waits until its process has exited.
    pub(crate) async fn stop(&self, node: usize) {
        let process = self.processes.borrow_mut()[node].take();
        if let Some(Process { stop, task }) = process {
            stop.cancel();
            task.await.unwrap();
        }
        self.machines[node].kill();
    }

    pub(crate) fn kill(&self, node: usize) {
        self.processes.borrow_mut()[node] = None;
        self.machines[node].kill();
    }

    pub(crate) fn cut_power(&self, node: usize) {
        self.processes.borrow_mut()[node] = None;
        self.machines[node].cut_power();
    }

    /// Returns true if the node has stopped by itself, and excuses that.
    pub(crate) fn take_failure(&self, node: usize) -> bool {
        let prefix = format!("{} has stopped", self.machines[node].name());
        let mut failures = self.failures.borrow_mut();
        failures.extract_if(.., |failure| failure.starts_with(&prefix)).count() > 0
    }

    /// Only a failed sync is a reason for a node to stop, and no fault is one to refuse to start.
    pub(crate) fn check_no_node_failed(&self) -> Check {
        let failures = self.failures.borrow();
        sim::ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }
}
