//! Three brokers on simulated machines.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use broker::Config;
use futures_util::future::join_all;
use serde_json::Value;
use simulator::{Machine, World};
use testkit::eventually;

use crate::brokers::{Broker, Setup};
use crate::client::Client;

const HTTP_PORT: u16 = 7000;
const PEER_PORT: u16 = 7001;
const AMQP_PORT: u16 = 5672;

/// One broker of the cluster.
pub(crate) struct Member {
    machine: Machine,
    broker: Broker,
}

/// Starts three brokers, and waits until each has seen the others.
pub(crate) async fn start_cluster(world: &World) -> Vec<Member> {
    let machines = [1, 2, 3].map(|number| world.machine(&format!("broker-{number}")));
    let peer_url = |machine: &Machine| format!("http://{}", machine.address(PEER_PORT));
    let peers: BTreeMap<_, _> =
        machines.iter().map(|machine| (machine.name().to_owned(), peer_url(machine))).collect();
    let members = join_all(machines.map(|machine| Member::start(machine, &peers))).await;
    for member in &members {
        member.broker.wait_until_ready().await;
        eventually("all brokers are up", async || {
            let view = member.get("/v1/cluster").await;
            let listed = view["brokers"].as_array().into_iter().flatten();
            let up_count = listed.filter(|broker| broker["up"] == true).count();
            if up_count == 3 { Ok(()) } else { Err(view) }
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
        let address = machine.address(AMQP_PORT);
        let broker = machine.run(Broker::launch(config, address, &Setup::default())).await;
        Self { machine, broker }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.broker.address
    }

    pub(crate) async fn connect(&self) -> Client {
        self.broker.connect().await
    }

    pub(crate) fn name(&self) -> &str {
        self.machine.name()
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        self.broker.get(path).await
    }

    /// Kills the broker as SIGKILL does, and waits until its port refuses connections.
    pub(crate) async fn kill(self) {
        let Self { machine, broker } = self;
        let address = broker.address;
        // The destructors run in the killed process, where they have no effect.
        let _remains = machine.run(async move { drop(broker) });
        machine.kill();
        runtime::net::TcpStream::connect(address).await.unwrap_err();
    }
}
