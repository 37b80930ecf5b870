//! Checks that the clients of a connected majority keep succeeding.
//!
//! A client uses one node. It must succeed within [`STALL_LIMIT`] of its previous success, of the start
//! of a fault that spares its node, and of the end of a fault that affected its node. A client that fails
//! over must also succeed while its node is partitioned from the others.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use simulator::World;
use tokio::time::sleep;

/// The simulated time within which a client of a connected majority succeeds.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of all clients of a run. Clones share it.
#[derive(Clone)]
pub(crate) struct Progress {
    world: World,
    state: Rc<RefCell<State>>,
}

/// The handle through which one client reports its successes.
#[derive(Clone)]
pub(crate) struct Successes {
    progress: Progress,
    client: usize,
}

#[derive(Default)]
struct State {
    clients: Vec<Client>,
    /// The current fault, or the end of the last one.
    situation: String,
    longest_stall: Duration,
    violation: Option<String>,
}

struct Client {
    name: String,
    node: usize,
    fails_over: bool,
    /// The time from which the limit counts, or `None` while the node is impaired.
    waiting_since: Option<Duration>,
    last_success: Option<Duration>,
}

impl Progress {
    pub(crate) fn new(world: &World) -> Self {
        let state = State { situation: "before the first fault".to_owned(), ..State::default() };
        Self { world: world.clone(), state: Rc::new(RefCell::new(state)) }
    }

    /// Registers a client that sends all of its requests to `node`. Call it before the first fault.
    pub(crate) fn client(&self, name: &str, node: usize) -> Successes {
        let waiting_since = Some(self.world.now());
        let clients = &mut self.state.borrow_mut().clients;
        clients.push(Client {
            name: name.to_owned(),
            node,
            fails_over: false,
            waiting_since,
            last_success: None,
        });
        Successes { progress: self.clone(), client: clients.len() - 1 }
    }

    /// Like [`Self::client`], for a client that starts with `node` and knows the others.
    pub(crate) fn failover_client(&self, name: &str, node: usize) -> Successes {
        let successes = self.client(name, node);
        self.state.borrow_mut().clients[successes.client].fails_over = true;
        successes
    }

    /// Requires the clients that fail over to succeed during the current fault, whichever node it impairs.
    pub(crate) fn require_failover(&self) {
        for client in self.state.borrow_mut().clients.iter_mut().filter(|client| client.fails_over)
        {
            client.waiting_since = Some(self.world.now());
        }
    }

    pub(crate) fn fault_started(&self, fault: String, impaired: &[usize]) {
        let now = self.world.now();
        let mut state = self.state.borrow_mut();
        state.measure_all(now);
        state.situation = format!("during {fault}");
        for client in &mut state.clients {
            client.waiting_since = (!impaired.contains(&client.node)).then_some(now);
        }
    }

    pub(crate) fn healed(&self) {
        let now = self.world.now();
        let mut state = self.state.borrow_mut();
        state.measure_all(now);
        state.situation = state.situation.replacen("during", "after", 1);
        for client in &mut state.clients {
            client.waiting_since.get_or_insert(now);
        }
    }

    /// Waits until every client has succeeded once more, and returns the longest stall of the run. Call it
    /// after the last fault, while the clients still run.
    pub(crate) async fn check(&self) -> Result<Duration, String> {
        let start = Some(self.world.now());
        loop {
            sleep(POLL_INTERVAL).await;
            let mut state = self.state.borrow_mut();
            state.measure_all(self.world.now());
            if let Some(violation) = &state.violation {
                return Err(violation.clone());
            }
            if state.clients.iter().all(|client| client.last_success > start) {
                return Ok(state.longest_stall);
            }
        }
    }
}

impl Successes {
    pub(crate) fn record(&self) {
        let now = self.progress.world.now();
        let mut state = self.progress.state.borrow_mut();
        state.measure(self.client, now);
        let client = &mut state.clients[self.client];
        client.last_success = Some(now);
        client.waiting_since = client.waiting_since.and(Some(now));
    }
}

impl State {
    fn measure_all(&mut self, now: Duration) {
        for client in 0..self.clients.len() {
            self.measure(client, now);
        }
    }

    fn measure(&mut self, client: usize, now: Duration) {
        let Client { name, node, waiting_since: Some(since), .. } = &self.clients[client] else {
            return;
        };
        let stall = now - *since;
        self.longest_stall = self.longest_stall.max(stall);
        if stall > STALL_LIMIT && self.violation.is_none() {
            self.violation = Some(format!(
                "the client `{name}` of node {} had no success from {since:.1?} to {now:.1?}, {}",
                node + 1,
                self.situation
            ));
        }
    }
}
