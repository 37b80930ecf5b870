//! Brokers in the test's process, each with its own data directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use broker::Config;
use chassis::testing::{Options, Running, token_entry};
use futures_util::future::join_all;
use kafka::protocol::apis::metadata::MetadataRequest;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{eventually, free_address};

use crate::client::Client;

/// Long enough that a stalled thread or disk causes no election.
const ELECTION_MS: u64 = 4_000;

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

/// Starts a cluster with one broker for each `[kafka]` section.
pub(crate) async fn start_cluster(sections: &[Value], auth: Auth) -> Vec<Broker> {
    let mut configs = Vec::new();
    let mut peers = BTreeMap::new();
    for number in 1..=sections.len() {
        let mut config = Config::default();
        config.base.node = format!("broker-{number}");
        config.base.listen = free_address();
        config.base.peer_listen = free_address();
        peers.insert(config.base.node.clone(), format!("http://{}", config.base.peer_listen));
        configs.push(config);
    }
    if sections.len() > 1 {
        for config in &mut configs {
            config.cluster.members.initial_peers.clone_from(&peers);
            config.cluster.members.election_ms = ELECTION_MS;
        }
    }
    let starts = configs.into_iter().zip(sections);
    join_all(starts.map(|(config, section)| Broker::start(config, section, auth))).await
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
            let tokens = [
                token_entry(ADMIN, "roles = ['admin']"),
                scram_entry(WRITER, WRITER, "roles = ['write']\nprefixes = ['orders']"),
                scram_entry(WRITER, ROTATED_WRITER, "roles = ['read']"),
                token_entry(CONSUMER, "roles = ['consume']\nprefixes = ['orders', 'billing']"),
            ];
            let file = directory.path().join("tokens.toml");
            std::fs::write(&file, tokens.concat()).unwrap();
            config.auth.tokens_file = file.to_str().unwrap().to_owned();
        }
        let mut options = Options::of::<Config>();
        options.use_configured_addresses = true;
        options.extensions = options.extensions.with_service(&json!({ "kafka": section }));
        let running = Box::pin(chassis::testing::start_with(config, options, broker::start)).await;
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
        // The broker closes the connection until the catalog has its address.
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
    let broker = start_cluster(&[listening_on(address)], auth).await.remove(0);
    let client = connect_when_ready(address, auth, 1).await;
    SingleBroker { broker, address, client }
}
