//! One simulated run.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use mutex::Mutex;
use sim::Rng;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::boot::Shared;
use crate::machine::Machine;
use crate::network::{Link, Network};
use crate::{clock, logs};

/// Unoptimized futures are large, and a test creates those of several nodes.
const STACK_BYTES: usize = 64 << 20;
/// Simulated time after which a run counts as hung.
const TIME_LIMIT: Duration = Duration::from_secs(2 * 60 * 60);

/// The machines and the network of a run. Clones share them.
#[derive(Clone)]
pub struct World {
    shared: Arc<Shared>,
    client: Machine,
}

/// Runs a test with seed 0, or with the seeds that `QUARTET_SIM_SEED` or `QUARTET_SIM_SEEDS` selects.
pub fn test(body: impl AsyncFn(World) + Sync) {
    for seed in sim::seeds(1) {
        println!("QUARTET_SIM_SEED={seed}");
        run(seed, async |world| body(world).await);
    }
}

/// Runs `body` in a new world, and returns its result. It may use `tokio::task::spawn_local`.
///
/// # Panics
///
/// If `body` or any task on a machine panics, or if `body` does not end in two simulated hours.
pub fn run<T: Send>(seed: u64, body: impl AsyncFnOnce(World) -> T + Send) -> T {
    // The generators of `rand` and of the hash maps are seeded once per thread.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, move || run_on_this_thread(seed, body));
        thread.expect("a thread starts").join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn run_on_this_thread<T>(seed: u64, body: impl AsyncFnOnce(World) -> T) -> T {
    let _logs = logs::print();
    let mut rng = Rng::new(seed);
    seeded_libc::set_seed(rng.next_u64());
    clock::advance_to(Duration::ZERO);
    let runtime = paused_runtime();
    let _context = runtime.enter();
    let network = Network::start(rng.fork());
    let shared = Arc::new(Shared { network, rng: Mutex::new(rng), panics: Mutex::default() });
    let world = World { client: Machine::new(shared.clone(), "client"), shared };
    world.client.make_default();
    let running = tokio::time::timeout(TIME_LIMIT, Box::pin(body(world.clone())));
    let output = LocalSet::new().block_on(&runtime, running).expect("the run ends in time");
    let panics = world.take_panics();
    assert!(panics.is_empty(), "tasks panicked on these machines: {panics:?}");
    output
}

/// The runtime has no I/O driver, so the use of a real socket panics.
fn paused_runtime() -> Runtime {
    #[expect(clippy::disallowed_methods, reason = "reads the simulated clock")]
    let start = Instant::from_std(std::time::Instant::now());
    let mut builder = Builder::new_current_thread();
    builder.on_thread_unpark(move || clock::advance_to(start.elapsed()));
    builder.enable_time().start_paused(true).build().expect("a runtime without I/O starts")
}

impl World {
    /// Adds a running machine with an empty disk. Other machines can resolve `name`.
    #[must_use]
    pub fn machine(&self, name: &str) -> Machine {
        Machine::new(self.shared.clone(), name)
    }

    /// Returns the machine on which the test runs.
    #[must_use]
    pub const fn client(&self) -> &Machine {
        &self.client
    }

    /// Returns the simulated time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        clock::elapsed()
    }

    /// Returns a new generator, which the seed determines.
    #[must_use]
    pub fn rng(&self) -> Rng {
        self.shared.rng.lock().fork()
    }

    /// Changes the link in one direction.
    pub fn set_link(&self, from: &Machine, to: &Machine, link: Link) {
        self.shared.network.set_link(from.id(), to.id(), link);
    }

    /// Changes the links between `machine` and each of `others`, in both directions.
    pub fn set_links(&self, machine: &Machine, others: &[Machine], link: Link) {
        for other in others.iter().filter(|other| other.id() != machine.id()) {
            self.set_link(machine, other, link);
            self.set_link(other, machine, link);
        }
    }

    /// Restores every link to [`Link::LAN`].
    pub fn heal(&self) {
        self.shared.network.heal();
    }

    /// Returns the number of bytes that one machine has transmitted to another.
    #[must_use]
    pub fn bytes_sent(&self, from: &Machine, to: &Machine) -> u64 {
        self.shared.network.bytes_sent(from.id(), to.id())
    }

    /// Returns a hash of every write to a socket so far, with its time.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.shared.network.digest()
    }

    /// Returns the machine of each task that has panicked. These panics then do not fail the run.
    #[must_use]
    pub fn take_panics(&self) -> Vec<Arc<str>> {
        std::mem::take(&mut self.shared.panics.lock())
    }
}
