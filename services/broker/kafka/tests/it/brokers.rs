//! Brokers in the test's process, each with its own data directory. A cluster is simulated.

use std::net::SocketAddr;

use broker::Config;
use broker_testkit::cluster_fixture::Cluster;
use broker_testkit::cluster_node::{Node, start_broker};
use chassis::testing::{Options, Running, token_entry};
use kafka::protocol::apis::metadata::MetadataRequest;
use serde_json::{Value, json};
use simulator::World;
use tempfile::TempDir;
use testkit::{eventually, free_address};

use crate::client::Client;

pub(crate) const KAFKA_PORT: u16 = 9092;

/// A token with all roles. Each token is also its own name.
pub(crate) const ADMIN: &str = "admin";
/// A token that can write to the topics that start with `orders`.
pub(crate) const WRITER: &str = "writer";
/// A second token with the name [`WRITER`], which can only read. Only these two have SCRAM keys.
pub(crate) const ROTATED_WRITER: &str = "rotated";
/// A token that can consume those topics, in groups that start with `billing`.
pub(crate) const CONSUMER: &str = "consumer";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Auth {
    Off,
    Tokens,
}

pub(crate) struct Broker {
    pub(crate) running: Running<Config>,
    _directory: TempDir,
}

/// Returns a `[kafka]` section with only the default listener.
pub(crate) fn listening_on(address: SocketAddr) -> Value {
    json!({ "listen": [address.to_string()], "initial_rebalance_delay_ms": 0 })
}

/// Starts three brokers, each with the `[kafka]` section that `section` returns for it.
pub(crate) async fn start_cluster(
    world: &World,
    auth: Auth,
    section: fn(&Node) -> Value,
) -> Cluster {
    let tokens = (auth == Auth::Tokens).then(token_entries);
    Cluster::start_prepared(world, 3, |node| {
        node.settings = Some(json!({ "kafka": section(node) }));
        // An immediate rebalance could undo the replicas and leaders that a test assigns.
        node.configure =
            |config| config.cluster.settle_seconds = Config::default().cluster.settle_seconds;
        if let Some(tokens) = &tokens {
            node.set_tokens(tokens);
        }
    })
    .await
}

/// Starts three brokers with the default listener, and also returns its addresses.
pub(crate) async fn start_default_cluster(world: &World) -> (Cluster, Vec<SocketAddr>) {
    let cluster = start_cluster(world, Auth::Off, |node| listening_on(kafka_address(node))).await;
    let addresses = cluster.nodes.iter().map(kafka_address).collect();
    (cluster, addresses)
}

/// Returns the address with Kafka's usual port on a broker of a cluster.
pub(crate) fn kafka_address(node: &Node) -> SocketAddr {
    node.machine().address(KAFKA_PORT)
}

fn token_entries() -> String {
    let entries = [
        token_entry(ADMIN, "roles = ['admin']"),
        scram_entry(WRITER, WRITER, "roles = ['write']\nprefixes = ['orders']"),
        scram_entry(WRITER, ROTATED_WRITER, "roles = ['read']"),
        token_entry(CONSUMER, "roles = ['consume']\nprefixes = ['orders', 'billing']"),
    ];
    entries.concat()
}

/// Returns the entry of a token with its SCRAM keys.
fn scram_entry(name: &str, token: &str, settings: &str) -> String {
    let entry =
        token_entry(token, settings).replacen(&format!("{token:?}"), &format!("{name:?}"), 1);
    let digest = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
    let hash: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    entry + &scram::KeyLine::derive_all(name, token, &hash)
}

impl Broker {
    async fn start(mut config: Config, section: &Value, auth: Auth) -> Self {
        let directory = tempfile::tempdir().unwrap();
        config.base.data_dir = directory.path().join("data");
        if auth == Auth::Tokens {
            let file = directory.path().join("tokens.toml");
            std::fs::write(&file, token_entries()).unwrap();
            config.auth.tokens_file = file.to_str().unwrap().to_owned();
        }
        let mut options = Options::of::<Config>();
        options.use_configured_addresses = true;
        options.extensions = options.extensions.with_service(&json!({ "kafka": section }));
        let running = start_broker(config, options).await;
        Self { running: running.unwrap(), _directory: directory }
    }

    pub(crate) async fn stop(self) {
        self.running.stop().await;
    }
}

/// Waits until the listener at `address` lists `count` brokers, and returns a connection to it.
pub(crate) async fn connect_when_ready(address: SocketAddr, auth: Auth, count: usize) -> Client {
    eventually("the listener lists the brokers", async || {
        let mut client = Client::connect(address).await;
        if auth == Auth::Tokens {
            client.log_in(ADMIN).await;
        }
        client.send(MetadataRequest::default().topics(Some(Vec::new()))).await;
        // The broker closes the connection if the catalog does not have its address soon.
        match client.try_receive::<MetadataRequest>().await {
            Some(metadata) if metadata.brokers.len() == count => Ok(client),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

/// One broker with the default listener.
pub(crate) struct SingleBroker {
    pub(crate) broker: Broker,
    pub(crate) address: SocketAddr,
    /// With tokens, it has logged in as [`ADMIN`].
    pub(crate) client: Client,
}

pub(crate) async fn single_broker(auth: Auth) -> SingleBroker {
    let address = free_address();
    let mut config = Config::default();
    config.base.node = "broker-1".to_owned();
    config.base.listen = free_address();
    config.base.peer_listen = free_address();
    let broker = Broker::start(config, &listening_on(address), auth).await;
    let client = connect_when_ready(address, auth, 1).await;
    SingleBroker { broker, address, client }
}
