//! The program of a member: the Raft group, its peer listener and its clients.

use std::cell::RefCell;
use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use consensus::GroupId;
use futures_util::FutureExt as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use raft_node::{Cluster, Group, Groups, Host, PeerService, Startup};
use runtime::net::TcpListener;
use runtime::{Owner, Spawn as _};
use sim::Check;
use simulator::Machine;
use telemetry::metrics::Registry;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::MEMBERS;
use super::clients::Clients;
use super::plan::Plan;
use super::registers::Registers;
use crate::cluster::Program;

const GROUP: GroupId = GroupId(1);
const PEER_PORT: u16 = 2380;
/// The time that a member gives its successor before it stops.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time within which all tasks of a member end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of all members, and the groups of those that run.
pub(super) struct Members {
    plan: Plan,
    machines: Vec<Machine>,
    clients: Rc<Clients>,
    /// Each process owns its handle, so that a crash drops it.
    groups: RefCell<[Weak<Group<Registers>>; MEMBERS]>,
}

pub(super) fn program(members: Rc<Members>) -> Program {
    Box::new(move |node, stop| members.clone().run(node, stop).boxed_local())
}

impl Members {
    pub(super) fn new(plan: Plan, machines: &[Machine], clients: Rc<Clients>) -> Self {
        Self { plan, machines: machines.to_vec(), clients, groups: RefCell::default() }
    }

    pub(super) fn group(&self, node: usize) -> Result<Group<Registers>, String> {
        let group = self.groups.borrow()[node].upgrade();
        group.as_deref().cloned().ok_or_else(|| format!("member {} is not running", node + 1))
    }

    pub(super) fn groups(&self) -> Result<Vec<Group<Registers>>, String> {
        (0..MEMBERS).map(|node| self.group(node)).collect()
    }

    async fn run(self: Rc<Self>, node: usize, signal: CancellationToken) -> Check {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let owner = Owner::new(tasks.clone(), stop.clone());
        let host = Host {
            tasks: tasks.clone(),
            stop: stop.clone(),
            links: stop.clone(),
            metrics: Registry::default(),
        };
        let served = owner.scope(self.serve(node, host, signal)).await;
        served.map_err(|error| format!("{error:?}"))?;
        stop.cancel();
        tasks.close();
        let stopped = timeout(STOP_TIMEOUT, tasks.wait()).await;
        stopped.map_err(|_elapsed| format!("these tasks did not end: {:?}", owner.running()))
    }

    async fn serve(
        &self,
        node: usize,
        host: Host,
        signal: CancellationToken,
    ) -> Result<(), Box<dyn Error>> {
        let Some(started) = signal.run_until_cancelled(self.start(node, host)).await else {
            return Ok(());
        };
        let (groups, group) = started?;
        let group = Rc::new(group);
        self.groups.borrow_mut()[node] = Rc::downgrade(&group);
        let clients = self.clients.run(node, &group).then(|()| std::future::pending());
        tokio::select! {
            failure = groups.failed() => return Err(failure.into()),
            failure = group.ended() => return Err(failure.into()),
            () = clients => {}
            () = signal.cancelled() => {}
        }
        group.resign().await;
        let mut leadership = group.leadership();
        let transferred = leadership.wait_for(|leadership| !leadership.is_here);
        let _may_time_out = timeout(TRANSFER_TIMEOUT, transferred).await;
        Ok(())
    }

    async fn start(
        &self,
        node: usize,
        host: Host,
    ) -> Result<(Groups, Group<Registers>), Box<dyn Error>> {
        let peer_url = |machine: &Machine| {
            (machine.name().to_owned(), format!("http://{}", machine.address(PEER_PORT)))
        };
        let initial_peers = self.machines.iter().map(peer_url).collect();
        let cluster = Cluster { initial_peers, ..Cluster::default() };
        let mut config = self.plan.config();
        config.join(&cluster);
        let machine = &self.machines[node];
        let (name, url) = peer_url(machine);
        let startup = Startup::new(&config.data_dir, GROUP, &cluster, &name, &url, &url)?;
        let groups = Groups::open(config, host.clone())?;
        startup.introduce(&groups).await;
        listen(machine.address(PEER_PORT), groups.peer_service(), &host).await?;
        let initial = startup.initial_membership(&groups, |_| ()).await?;
        // No fault corrupts a disk, so the member must start without a rebuild.
        let state = Registers::new(self.plan.retained_puts);
        let group = groups.start_with(GROUP, state, initial).await?;
        Ok((groups, group))
    }
}

async fn listen(address: SocketAddr, service: PeerService, host: &Host) -> std::io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    host.tasks.spawn_until("peer_listener", host.stop.clone(), async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let service = service.clone();
            let handler = service_fn(move |request| {
                let service = service.clone();
                async move { Ok::<_, Infallible>(service.handle(request).await) }
            });
            let served = http1::Builder::new().serve_connection(TokioIo::new(stream), handler);
            runtime::spawn_until_stop("peer_connection", served.map(drop));
        }
    });
    Ok(())
}
