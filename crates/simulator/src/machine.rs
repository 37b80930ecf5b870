//! A simulated machine and its faults.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mutex::Mutex;
use sim::disk::SimDisk;
use tokio::task::JoinHandle;

use crate::boot::{Boot, Hardware, Shared};
use crate::network::{self, MachineId};

/// A machine with one process, one disk and one address. Clones share it.
#[derive(Clone)]
pub struct Machine {
    hardware: Arc<Hardware>,
    boot: Arc<Mutex<Arc<Boot>>>,
}

impl Machine {
    pub(crate) fn new(world: Arc<Shared>, name: &str) -> Self {
        let disk = SimDisk::new(world.rng.lock().next_u64());
        let hardware = Arc::new(Hardware::new(world, name));
        let boot = Boot::new(hardware.clone(), disk);
        Self { hardware, boot: Arc::new(Mutex::new(boot)) }
    }

    pub(crate) fn id(&self) -> MachineId {
        self.hardware.id
    }

    /// Makes this the machine of every task that was not started on another.
    pub(crate) fn make_default(&self) {
        runtime::simulation::replace_host(Some(self.boot()));
    }

    fn boot(&self) -> Arc<Boot> {
        self.boot.lock().clone()
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.hardware.name
    }

    /// Returns the address of `port` on this machine. Each machine has its own loopback address.
    #[must_use]
    pub fn address(&self, port: u16) -> SocketAddr {
        SocketAddr::new(network::ip(self.id()), port)
    }

    /// Returns the disk. A crash replaces it with a copy.
    #[must_use]
    pub fn disk(&self) -> SimDisk {
        self.boot().disk().clone()
    }

    /// Runs `work` on this machine, within the caller's task. The tasks that it starts stay on the machine.
    /// It never finishes if the machine crashes first.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        self.power_on();
        self.boot().adopt(work)
    }

    /// Starts a task on this machine. A crash aborts it.
    pub fn spawn<F: Future<Output: 'static> + 'static>(&self, task: F) -> JoinHandle<F::Output> {
        let handle = tokio::task::spawn_local(self.run(task));
        self.boot().abort_at_crash(handle.abort_handle());
        handle
    }

    /// Freezes the process, as SIGSTOP does. Its sockets stay open and keep receiving.
    pub fn pause(&self) {
        self.boot().set_paused(true);
    }

    /// Lets a paused process continue.
    pub fn resume(&self) {
        self.boot().set_paused(false);
    }

    /// Kills the process, as SIGKILL does. Its sockets close, and the disk keeps all writes.
    pub fn kill(&self) {
        self.hardware.world.network.close_all(self.id());
        self.crash(SimDisk::kill);
    }

    /// Cuts the power. The machine is silent until the next [`run`](Self::run) or [`spawn`](Self::spawn),
    /// and the disk loses a part of the writes that were not synced.
    pub fn cut_power(&self) {
        self.hardware.world.network.power_off(self.id());
        self.hardware.record_power_cut();
        self.crash(SimDisk::crash);
    }

    /// Kills the process, and gives the next one another disk, such as an older [`SimDisk::fork`].
    pub fn replace_disk(&self, disk: SimDisk) {
        self.hardware.world.network.close_all(self.id());
        self.boot_from(disk);
    }

    /// Resets the connections to `port` and refuses new ones, as a firewall does, or accepts them again.
    /// The machine's own connections to others are not affected.
    pub fn set_port_rejected(&self, port: u16, is_rejected: bool) {
        self.hardware.world.network.set_rejected(self.address(port), is_rejected);
    }

    fn power_on(&self) {
        self.hardware.world.network.power_on(self.id());
    }

    /// The destructors of the aborted tasks can still write, so the next process gets a copy of the disk.
    fn crash(&self, damage: fn(&SimDisk)) {
        let disk = self.disk().fork(self.hardware.world.rng.lock().next_u64());
        damage(&disk);
        self.boot_from(disk);
    }

    fn boot_from(&self, disk: SimDisk) {
        let next = Boot::new(self.hardware.clone(), disk);
        let previous = std::mem::replace(&mut *self.boot.lock(), next);
        previous.crash();
    }

    /// Makes each later disk operation take between half of `delay` and all of it. `None` restores the
    /// default of at most 2 ms.
    pub fn set_disk_delay(&self, delay: Option<Duration>) {
        self.hardware.set_disk_delay(delay);
    }

    /// Makes the next disk operation or blocking call wait for `release`. Later ones overtake it.
    pub fn stall_next_disk_operation(&self, release: impl Future<Output = ()> + Send + 'static) {
        self.hardware.set_disk_stall(Box::pin(release));
    }

    /// Sets the error of the wall clock. The monotonic clock is not affected.
    pub fn set_clock_offset(&self, offset_ms: i64) {
        self.hardware.set_clock_offset(offset_ms);
    }
}
