//! Starts the brokers, and checks that every group has all of its replicas.

use broker::Config;
use chassis::testing::{Options, start_with};
use futures_util::FutureExt as _;
use serde_json::json;
use sim::{Check, ensure};
use simulator::{Machine, World};
use tokio_util::sync::CancellationToken;

use super::clients::Clients;
use super::rest::{HTTP_PORT, Rest, items};
use crate::cluster::{self, Cluster, supervise};

const PEER_PORT: u16 = 7071;
pub(super) const KAFKA_PORT: u16 = 9092;

pub(super) fn start(world: &World, count: usize) -> Cluster {
    let machines = cluster::machines(world, "b", count);
    let members = machines.clone();
    let program = move |node, stop| serve(members.clone(), node, stop).boxed_local();
    Cluster::start(world, machines, Box::new(program))
}

async fn serve(members: Vec<Machine>, node: usize, stop: CancellationToken) -> Check {
    let machine = &members[node];
    let mut config = Config::default();
    config.base.node = machine.name().to_owned();
    config.base.listen = machine.address(HTTP_PORT);
    config.base.peer_listen = machine.address(PEER_PORT);
    config.base.data_dir = "/data".into();
    for member in &members {
        let url = format!("http://{}", member.address(PEER_PORT));
        config.cluster.members.initial_peers.insert(member.name().to_owned(), url);
    }
    let mut options = Options::of::<Config>();
    options.use_configured_addresses = true;
    let kafka = json!({ "kafka": { "listen": [machine.address(KAFKA_PORT).to_string()] } });
    options.extensions = options.extensions.with_service(&kafka);
    let running = Box::pin(start_with(config, options, broker::start)).await;
    supervise(running.map_err(|error| format!("it does not start: {error}"))?, stop).await
}

/// Waits until all brokers are up, every copy has ended, and every replica has caught up.
pub(super) async fn until_replicated(clients: &Clients) -> Check {
    for (node, machine) in clients.machines.iter().enumerate() {
        let rest = Rest::new(clients, node);
        let condition = format!("{} reports every group with all replicas", machine.name());
        clients.until(&condition, async || check_view(&rest, clients.machines.len()).await).await?;
    }
    Ok(())
}

async fn check_view(rest: &Rest, broker_count: usize) -> Check {
    rest.get("/readyz/caught_up").await?;
    let view = rest.get("/v1/cluster").await?;
    let brokers = items(&view["brokers"]);
    ensure!(brokers.len() == broker_count && view["moving"] == 0 && view["leaving"] == 0, "{view}");
    for broker in brokers {
        let lag = broker["lag_entries"].as_u64().unwrap_or(0);
        ensure!(broker["up"] == true && lag == 0, "{broker}");
    }
    let groups = rest.get("/v1/cluster/groups").await?;
    for group in items(&groups["groups"]) {
        ensure!(group["wanted"] == items(&group["replicas"]).len(), "{group}");
        // Only a broker with a replica knows the term.
        ensure!(group["term"].is_null() || group["leader"].is_string(), "{group}");
    }
    Ok(())
}
