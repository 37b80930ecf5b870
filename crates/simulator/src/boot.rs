//! The process on a machine, from its start to its crash. It implements [`Host`].

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use mutex::Mutex;
use runtime::simulation::{self, Host, HttpError, HttpResponse, Listener, Stream};
use sim::Rng;
use sim::disk::SimDisk;
use storage::FileSystem;
use tokio::task::{AbortHandle, JoinHandle};

use crate::http::Pools;
use crate::network::{MachineId, Network};
use crate::{clock, logs};

const DEFAULT_DISK_DELAY: Duration = Duration::from_millis(2);

/// The state that all machines of a run share.
pub(crate) struct Shared {
    pub(crate) network: Network,
    pub(crate) rng: Mutex<Rng>,
    /// The machine of each task that has panicked.
    pub(crate) panics: Mutex<Vec<Arc<str>>>,
}

/// The parts of a machine that outlive its process.
pub(crate) struct Hardware {
    pub(crate) world: Arc<Shared>,
    pub(crate) id: MachineId,
    pub(crate) name: Arc<str>,
    state: Mutex<HardwareState>,
}

#[derive(Default)]
struct HardwareState {
    disk_delay: Option<Duration>,
    /// Resolves when the next disk operation may start.
    disk_stall: Option<BoxFuture<'static, ()>>,
    clock_offset_ms: i64,
    power_cuts: u64,
    booted_at: Duration,
}

impl Hardware {
    pub(crate) fn new(world: Arc<Shared>, name: &str) -> Self {
        let id = world.network.add_machine(name);
        Self { world, id, name: name.into(), state: Mutex::default() }
    }

    pub(crate) fn record_power_cut(&self) {
        let mut state = self.state.lock();
        state.power_cuts += 1;
        state.booted_at = clock::elapsed();
    }

    pub(crate) fn set_disk_delay(&self, delay: Option<Duration>) {
        self.state.lock().disk_delay = delay;
    }

    pub(crate) fn set_disk_stall(&self, stall: BoxFuture<'static, ()>) {
        self.state.lock().disk_stall = Some(stall);
    }

    pub(crate) fn set_clock_offset(&self, offset_ms: i64) {
        self.state.lock().clock_offset_ms = offset_ms;
    }
}

/// One process.
pub(crate) struct Boot {
    this: Weak<Self>,
    hardware: Arc<Hardware>,
    disk: SimDisk,
    file_system: Arc<dyn FileSystem>,
    pools: Pools,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    has_crashed: bool,
    is_paused: bool,
    tasks: Vec<AbortHandle>,
    /// The tasks that were woken during the pause.
    frozen: Vec<Waker>,
}

impl Boot {
    pub(crate) fn new(hardware: Arc<Hardware>, disk: SimDisk) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            hardware,
            file_system: Arc::new(disk.clone()),
            disk,
            pools: Pools::default(),
            state: Mutex::default(),
        })
    }

    pub(crate) const fn disk(&self) -> &SimDisk {
        &self.disk
    }

    fn this(&self) -> Arc<Self> {
        self.this.upgrade().expect("the caller holds a reference")
    }

    /// Returns `work` as it runs in this process.
    pub(crate) fn adopt<F: Future>(self: Arc<Self>, work: F) -> Adopted<F> {
        Adopted { boot: self, work: Some(Box::pin(work)) }
    }

    pub(crate) fn abort_at_crash(&self, task: AbortHandle) {
        let mut state = self.state.lock();
        if state.has_crashed {
            return task.abort();
        }
        if state.tasks.len() == state.tasks.capacity() {
            state.tasks.retain(|task| !task.is_finished());
        }
        state.tasks.push(task);
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        let mut state = self.state.lock();
        state.is_paused = is_paused;
        let mut frozen = std::mem::take(&mut state.frozen);
        drop(state);
        // A real process resumes its tasks in any order, so a timer can fire before a waiting message is read.
        self.hardware.world.rng.lock().shuffle(&mut frozen);
        frozen.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn crash(&self) {
        let mut state = self.state.lock();
        state.has_crashed = true;
        let tasks = std::mem::take(&mut state.tasks);
        drop(state);
        tasks.iter().for_each(AbortHandle::abort);
        self.pools.clear();
    }

    /// Returns false if the process is not running. A paused one wakes the task when it resumes.
    fn may_run(&self, cx: &Context<'_>) -> bool {
        let mut state = self.state.lock();
        if state.is_paused {
            state.frozen.push(cx.waker().clone());
        }
        !state.is_paused && !state.has_crashed
    }

    fn ensure_running(&self) -> io::Result<()> {
        if self.state.lock().has_crashed {
            return Err(io::Error::other("the process has crashed"));
        }
        Ok(())
    }

    /// Makes this the process of the thread until the guard is dropped.
    fn enter(self: &Arc<Self>) -> Entered<'_> {
        Entered {
            boot: self,
            was_panicking: std::thread::panicking(),
            host: simulation::replace_host(Some(self.clone())),
            name: logs::replace_machine(Some(self.hardware.name.clone())),
            clock_offset_ms: clock::replace_offset(self.hardware.state.lock().clock_offset_ms),
        }
    }
}

impl Host for Boot {
    #[expect(clippy::disallowed_methods, reason = "the simulator's part of `runtime`")]
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let handle = tokio::spawn(self.this().adopt(task));
        self.abort_at_crash(handle.abort_handle());
        handle
    }

    fn disk_delay(&self) -> BoxFuture<'static, ()> {
        let longest = self.hardware.state.lock().disk_delay.unwrap_or(DEFAULT_DISK_DELAY);
        let longest_ms = longest.as_millis() as u64;
        let delay_ms = self.hardware.world.rng.lock().range(longest_ms / 2..longest_ms + 1);
        let delay = Duration::from_millis(delay_ms);
        let stall = self.hardware.state.lock().disk_stall.take();
        match stall {
            Some(stall) => stall.then(move |()| tokio::time::sleep(delay)).boxed(),
            None => tokio::time::sleep(delay).boxed(),
        }
    }

    fn file_system(&self) -> &dyn Any {
        &self.file_system
    }

    fn uptime(&self) -> (u64, Duration) {
        let state = self.hardware.state.lock();
        (state.power_cuts, clock::elapsed() - state.booted_at)
    }

    fn resolve(&self, authority: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![self.hardware.world.network.resolve(authority)?])
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        self.ensure_running()?;
        Ok(Box::new(self.hardware.world.network.bind(self.hardware.id, address.port())?))
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let boot = self.this();
        Box::pin(async move {
            boot.ensure_running()?;
            let socket = boot.hardware.world.network.connect(boot.hardware.id, address).await?;
            Ok(Box::new(socket) as Box<dyn Stream>)
        })
    }

    fn send(
        &self,
        request: http::Request<Bytes>,
        connect_timeout: Duration,
    ) -> BoxFuture<'static, Result<HttpResponse, HttpError>> {
        self.pools.send(self.this.clone(), request, connect_timeout)
    }
}

/// The values that [`Boot::enter`] has replaced.
struct Entered<'a> {
    boot: &'a Boot,
    was_panicking: bool,
    host: Option<Arc<dyn Host>>,
    name: Option<Arc<str>>,
    clock_offset_ms: i64,
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.was_panicking {
            self.boot.hardware.world.panics.lock().push(self.boot.hardware.name.clone());
        }
        simulation::replace_host(self.host.take());
        logs::replace_machine(self.name.take());
        clock::replace_offset(self.clock_offset_ms);
    }
}

/// A future that is polled and dropped on its machine.
pub(crate) struct Adopted<F> {
    boot: Arc<Boot>,
    work: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for Adopted<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { boot, work } = self.get_mut();
        if !boot.may_run(cx) {
            return Poll::Pending;
        }
        let _entered = boot.enter();
        clock::count_poll();
        work.as_mut().expect("only the destructor takes it").as_mut().poll(cx)
    }
}

impl<F> Drop for Adopted<F> {
    fn drop(&mut self) {
        let _entered = self.boot.enter();
        self.work = None;
    }
}
