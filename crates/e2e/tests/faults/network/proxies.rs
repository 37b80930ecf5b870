//! A proxy in front of each port of a member, which identifies the dialling member.
//!
//! A cut link buffers the traffic in its direction, both requests on connections that the sender
//! opened and responses on those that it accepted. After healing, the buffered bytes arrive late,
//! as after TCP retransmission.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use testkit::{Link as LinkState, free_ports, relay_connection};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Link;
use crate::member::Location;

/// The proxies of one run, which stop on drop.
pub(crate) struct Proxies {
    locations: Vec<Location>,
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

struct Shared {
    /// The state of each link, by sender and receiver.
    flows: Vec<Vec<watch::Sender<LinkState>>>,
    /// The member of each process that was started. Two processes may run as the same member.
    pids: Mutex<BTreeMap<u32, usize>>,
}

impl Proxies {
    pub(crate) async fn new(members: usize) -> Self {
        let flows_of = |_| (0..members).map(|_| watch::Sender::new(LinkState::Open)).collect();
        let flows = (0..members).map(flows_of).collect();
        let shared = Arc::new(Shared { flows, pids: Mutex::default() });
        let mut tasks = JoinSet::new();
        let mut locations = Vec::new();
        for member in 0..members {
            let [port, peer_port] = free_ports();
            let address = Ipv4Addr::LOCALHOST;
            let mut proxy = async |target| {
                let listener = TcpListener::bind((address, 0)).await.expect("a port");
                let dialled = listener.local_addr().expect("its port").port();
                tasks.spawn(Arc::clone(&shared).serve(listener, member, target));
                dialled
            };
            let peer_url = format!("http://{address}:{}", proxy(peer_port).await);
            let forwarding_port = proxy(port).await;
            locations.push(Location {
                address,
                port,
                peer_port,
                namespace: None,
                peer_url,
                forwarding_port,
            });
        }
        Self { locations, shared, _tasks: tasks }
    }

    pub(crate) fn locations(&self) -> Vec<Location> {
        self.locations.clone()
    }

    pub(crate) fn cut(&self, Link { from, to }: Link) {
        self.shared.flows[from][to].send_replace(LinkState::Paused);
    }

    pub(crate) fn slow(&self, Link { from, to }: Link, delay: Duration, jitter: Duration) {
        self.shared.flows[from][to].send_replace(LinkState::Latency { delay, jitter });
    }

    pub(crate) fn throttle(&self, Link { from, to }: Link, kbit_per_second: u32) {
        let kib_per_second = kbit_per_second * 1000 / 8 / 1024;
        self.shared.flows[from][to].send_replace(LinkState::Throttled(kib_per_second));
    }

    pub(crate) fn heal(&self) {
        for flow in self.shared.flows.iter().flatten() {
            flow.send_replace(LinkState::Open);
        }
    }

    pub(crate) fn register_process(&self, member: usize, pid: Option<u32>) {
        if let Some(pid) = pid {
            self.shared.pids.lock().expect("mutex is not poisoned").insert(pid, member);
        }
    }
}

impl Shared {
    async fn serve(self: Arc<Self>, listener: TcpListener, member: usize, port: u16) {
        let mut connections = JoinSet::new();
        while let Ok((inbound, from)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            let Some(dialler) = self.owner_of(from.port()) else { continue };
            let target = (Ipv4Addr::LOCALHOST, port).into();
            let requests = self.flows[dialler][member].subscribe();
            let responses = self.flows[member][dialler].subscribe();
            connections.spawn(relay_connection(inbound, target, requests, responses));
        }
    }

    /// Returns the member whose process owns the connection from this local port.
    fn owner_of(&self, port: u16) -> Option<usize> {
        let table = fs::read_to_string("/proc/net/tcp").ok()?;
        let local = format!("0100007F:{port:04X}");
        let line = table.lines().find(|line| line.split_whitespace().nth(1) == Some(&local))?;
        let socket = PathBuf::from(format!("socket:[{}]", line.split_whitespace().nth(9)?));
        let pids = self.pids.lock().expect("mutex is not poisoned").clone();
        let has = |pid: u32| {
            let files = fs::read_dir(format!("/proc/{pid}/fd")).ok();
            let mut files = files.into_iter().flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
        };
        pids.into_iter().find_map(|(pid, member)| has(pid).then_some(member))
    }
}
