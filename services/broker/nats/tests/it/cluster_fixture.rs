//! Three brokers on simulated machines.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use broker::Config;
use futures_util::future::join_all;
use simulator::{Machine, World};
use testkit::eventually;

use crate::brokers::{Broker, Setup};
use crate::client::{Client, connect_urls};

const HTTP_PORT: u16 = 7000;
const PEER_PORT: u16 = 7001;
const NATS_PORT: u16 = 4222;

/// One broker of the cluster.
pub(crate) struct Member {
    machine: Machine,
    broker: Broker,
}

/// Starts three brokers, and waits until each has a link to the others.
pub(crate) async fn start_cluster(world: &World) -> Vec<Member> {
    let machines = [1, 2, 3].map(|number| world.machine(&format!("broker-{number}")));
    let peer_url = |machine: &Machine| format!("http://{}", machine.address(PEER_PORT));
    let peers: BTreeMap<_, _> =
        machines.iter().map(|machine| (machine.name().to_owned(), peer_url(machine))).collect();
    let members = join_all(machines.map(|machine| Member::start(machine, &peers))).await;
    for member in &members {
        member.broker.wait_until_ready().await;
        eventually("the broker is linked to the others", async || {
            let info = Client::open(member.address()).await.info;
            if connect_urls(&info).len() == 3 { Ok(()) } else { Err(info) }
        })
        .await;
    }
    members
}

impl Member {
    async fn start(machine: Machine, peers: &BTreeMap<String, String>) -> Self {
        let mut config = Config::default();
        config.base.node = machine.name().to_owned();
        config.base.listen = machine.address(HTTP_PORT);
        config.base.peer_listen = machine.address(PEER_PORT);
        config.cluster.members.initial_peers.clone_from(peers);
        let address = machine.address(NATS_PORT);
        let broker = machine.run(Broker::launch(config, address, &Setup::default())).await;
        Self { machine, broker }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.broker.address
    }

    pub(crate) async fn connect(&self) -> Client {
        self.broker.connect().await
    }

    /// Stops the broker gracefully.
    pub(crate) async fn stop(self) {
        self.machine.run(self.broker.running.stop()).await;
    }
}
