//! A model of TCP between the machines.
//!
//! A connection delivers its bytes in order. A link delays them, shares its bandwidth among its
//! connections, or drops them. The sender then retransmits with exponential backoff, as Linux does, so a
//! connection survives a short partition. The model has no keepalive and no congestion control.
//!
//! `link` has the state of a link, `wire` moves the segments, and `socket` has the types that programs use.

mod link;
mod socket;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use mutex::Mutex;
use sim::Rng;
use tokio::sync::Notify;
use tokio::time::sleep;
use xxhash_rust::xxh3::Xxh3;

use crate::clock;
pub use link::Link;
use link::LinkState;
use socket::{Listener, Socket};
use wire::{End, EndId, Event};

/// Time after which a client first repeats an unanswered SYN. It doubles with each attempt.
const SYN_TIMEOUT: Duration = Duration::from_secs(1);
/// Linux's default of `tcp_syn_retries`, plus the first attempt.
const SYN_ATTEMPTS: u32 = 7;
const FIRST_FREE_PORT: u16 = 32_768;

/// The position of a machine in the order of creation.
pub(crate) type MachineId = u8;

/// Returns the address of a machine.
pub(crate) fn ip(machine: MachineId) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, machine + 1).into()
}

/// A handle to the network.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

struct State {
    rng: Rng,
    names: Vec<String>,
    powered_off: BTreeSet<MachineId>,
    /// The addresses that refuse connections even if they have a listener.
    rejected: BTreeSet<SocketAddr>,
    links: BTreeMap<(MachineId, MachineId), LinkState>,
    backlogs: BTreeMap<SocketAddr, Backlog>,
    ends: Vec<End>,
    /// The events by their time, and then in the order in which they were scheduled.
    events: BTreeMap<(Duration, u64), Event>,
    /// Signals that an event is now the earliest.
    rescheduled: Arc<Notify>,
    counter: u64,
    last_port: u16,
    digest: Xxh3,
}

/// The connections that a listener has not accepted yet.
struct Backlog {
    machine: MachineId,
    /// Distinguishes the listener from that of a crashed process on the same port.
    listener: u64,
    waiting: VecDeque<EndId>,
    acceptor: Option<Waker>,
}

impl Network {
    /// Creates a network, and starts the task that moves its segments.
    #[expect(clippy::disallowed_methods, reason = "the network belongs to no machine")]
    pub(crate) fn start(rng: Rng) -> Self {
        let network = Self(Arc::new(Mutex::new(State {
            rng,
            names: Vec::new(),
            powered_off: BTreeSet::new(),
            rejected: BTreeSet::new(),
            links: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            ends: Vec::new(),
            events: BTreeMap::new(),
            rescheduled: Arc::default(),
            counter: 0,
            last_port: FIRST_FREE_PORT,
            digest: Xxh3::new(),
        })));
        tokio::spawn(network.clone().run());
        network
    }

    async fn run(self) {
        let rescheduled = self.0.lock().rescheduled.clone();
        loop {
            let next = self.0.lock().run_due_events(clock::elapsed());
            match next {
                Some(wait) => drop(tokio::time::timeout(wait, rescheduled.notified()).await),
                None => rescheduled.notified().await,
            }
        }
    }

    pub(crate) fn add_machine(&self, name: &str) -> MachineId {
        let mut state = self.0.lock();
        state.names.push(name.to_owned());
        MachineId::try_from(state.names.len()).expect("a run has at most 255 machines") - 1
    }

    pub(crate) fn resolve(&self, authority: &str) -> io::Result<SocketAddr> {
        let by_name = || {
            let (host, port) = authority.rsplit_once(':')?;
            let machine = self.0.lock().names.iter().position(|name| name == host)?;
            Some(SocketAddr::new(ip(machine as MachineId), port.parse().ok()?))
        };
        let unknown = || io::Error::other(format!("failed to lookup address of {authority}"));
        authority.parse().ok().or_else(by_name).ok_or_else(unknown)
    }

    pub(crate) fn set_link(&self, from: MachineId, to: MachineId, link: Link) {
        self.0.lock().link(from, to).set(link);
    }

    pub(crate) fn heal(&self) {
        self.0.lock().links.values_mut().for_each(|state| state.set(Link::LAN));
    }

    pub(crate) fn bytes_sent(&self, from: MachineId, to: MachineId) -> u64 {
        self.0.lock().link(from, to).bytes_sent
    }

    pub(crate) fn digest(&self) -> u64 {
        self.0.lock().digest.digest()
    }

    /// Closes the sockets of a machine, as its kernel does when the process exits.
    pub(crate) fn close_all(&self, machine: MachineId) {
        let mut state = self.0.lock();
        state.backlogs.retain(|_, backlog| backlog.machine != machine);
        for end in state.ends_of(machine) {
            state.close(end);
        }
    }

    /// Removes the sockets of a machine without telling their peers.
    pub(crate) fn power_off(&self, machine: MachineId) {
        let mut state = self.0.lock();
        state.powered_off.insert(machine);
        state.backlogs.retain(|_, backlog| backlog.machine != machine);
        for end in state.ends_of(machine) {
            state.ends[end].reset();
        }
    }

    pub(crate) fn power_on(&self, machine: MachineId) {
        self.0.lock().powered_off.remove(&machine);
    }

    pub(crate) fn set_rejected(&self, address: SocketAddr, is_rejected: bool) {
        let mut state = self.0.lock();
        if !is_rejected {
            state.rejected.remove(&address);
            return;
        }
        state.rejected.insert(address);
        for end in 0..state.ends.len() {
            if state.ends[end].address == address {
                state.ends[end].reset();
                state.ends[wire::peer(end)].reset();
            }
        }
    }

    pub(crate) fn bind(&self, machine: MachineId, port: u16) -> io::Result<Listener> {
        let mut state = self.0.lock();
        let port = if port == 0 { state.free_port() } else { port };
        let address = SocketAddr::new(ip(machine), port);
        if state.backlogs.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let id = state.next_number();
        let backlog = Backlog { machine, listener: id, waiting: VecDeque::new(), acceptor: None };
        state.backlogs.insert(address, backlog);
        Ok(Listener::new(self.clone(), address, id))
    }

    pub(crate) async fn connect(&self, from: MachineId, to: SocketAddr) -> io::Result<Socket> {
        for attempt in 0..SYN_ATTEMPTS {
            let round_trip = self.0.lock().round_trip(from, to);
            if let Some(round_trip) = round_trip {
                sleep(round_trip).await;
                let mut state = self.0.lock();
                if state.round_trip(from, to).is_some() {
                    return Ok(Socket::new(self.clone(), state.open(from, to)?));
                }
            }
            sleep(SYN_TIMEOUT * (1 << attempt)).await;
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl State {
    fn link(&mut self, from: MachineId, to: MachineId) -> &mut LinkState {
        self.links.entry((from, to)).or_default()
    }

    fn is_reachable(&mut self, from: MachineId, to: MachineId) -> bool {
        let is_off = self.powered_off.contains(&from) || self.powered_off.contains(&to);
        !is_off && !self.link(from, to).is_cut()
    }

    fn delay(&mut self, from: MachineId, to: MachineId) -> Duration {
        self.links.entry((from, to)).or_default().draw_delay(&mut self.rng)
    }

    /// Returns the duration of a handshake, or `None` if it gets no response.
    fn round_trip(&mut self, from: MachineId, address: SocketAddr) -> Option<Duration> {
        let mut machines = 0..self.names.len() as MachineId;
        let to = machines.find(|machine| ip(*machine) == address.ip())?;
        let is_connected = self.is_reachable(from, to) && self.is_reachable(to, from);
        is_connected.then(|| self.delay(from, to) + self.delay(to, from))
    }

    /// Creates both ends of a connection, and returns that of the client.
    fn open(&mut self, from: MachineId, to: SocketAddr) -> io::Result<EndId> {
        if self.rejected.contains(&to) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let local = SocketAddr::new(ip(from), self.free_port());
        let backlog = self.backlogs.get_mut(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
        let client = self.ends.len();
        self.ends.extend([End::new(from, local), End::new(backlog.machine, to)]);
        backlog.waiting.push_back(wire::peer(client));
        if let Some(acceptor) = backlog.acceptor.take() {
            acceptor.wake();
        }
        Ok(client)
    }

    fn ends_of(&self, machine: MachineId) -> Vec<EndId> {
        (0..self.ends.len()).filter(|end| self.ends[*end].machine == machine).collect()
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn free_port(&mut self) -> u16 {
        self.last_port = self.last_port.checked_add(1).unwrap_or(FIRST_FREE_PORT);
        self.last_port
    }
}
