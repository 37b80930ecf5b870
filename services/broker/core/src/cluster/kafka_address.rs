//! The Kafka addresses of the brokers, which each broker lists to its clients.
//!
//! The address of a broker's default listener is in the catalog. Those of its named listeners travel
//! in its responses to the [liveness probe](crate::route::peer_probe), and are not stored. They thus
//! need no log entry that release 0.2.0 would reject: such a broker has no named listener.

use std::sync::Arc;

use consensus::NodeId;
use futures_util::future::BoxFuture;
use messaging::catalog::KafkaCommand;

use super::ClusterAdmin;
use crate::directory::{BrokerView, KafkaAddress, NamedKafkaAddresses};
use crate::error::{AdminError, MessageError};
use crate::features::Feature;
use crate::node::Node;
use crate::retry::Backoff;

const BACKOFF: Backoff = Backoff::constant_ms(100);

/// The advertised addresses of one broker's listeners.
#[derive(Debug, Default)]
pub struct KafkaAddresses {
    default: Option<KafkaAddress>,
    named: NamedKafkaAddresses,
}

impl KafkaAddresses {
    /// `listener` is the name of the listener, or `None` for the default one.
    pub fn insert(&mut self, listener: Option<String>, address: KafkaAddress) {
        if let Some(name) = listener {
            self.named.insert(name, address);
        } else {
            self.default = Some(address);
        }
    }
}

impl ClusterAdmin {
    /// Publishes this broker's addresses. The result resolves once the catalog is up to date. That
    /// needs entry version 9, so during a rolling upgrade from 0.1.0 it waits for the last broker.
    pub fn advertise_kafka(&self, addresses: KafkaAddresses) -> BoxFuture<'static, ()> {
        self.router.peers.set_own_kafka_listeners(addresses.named.clone());
        Box::pin(register(self.node.clone(), addresses))
    }

    /// Returns the address of a broker's listener of this name, or of its default listener. Returns
    /// `None` if it has no such listener, or has not reported it yet.
    pub fn kafka_address(
        &self,
        node: NodeId,
        view: &BrokerView,
        listener: Option<&str>,
    ) -> Option<KafkaAddress> {
        let peers = &self.router.peers;
        match listener {
            None => view.kafka.address.clone().map(|(host, port)| KafkaAddress { host, port }),
            Some(name) if node == self.node.id() => peers.own_kafka_listeners()?.get(name).cloned(),
            Some(name) => peers.kafka_listener(node, name),
        }
    }
}

async fn register(node: Arc<Node>, addresses: KafkaAddresses) {
    let mut has_warned = false;
    while let Err(error) = try_register(&node, &addresses).await {
        if matches!(error, AdminError::Outdated { .. }) && !has_warned {
            has_warned = true;
            tracing::warn!(%error, "the Kafka listener serves no clients yet");
        }
        BACKOFF.sleep().await;
    }
}

async fn try_register(node: &Node, addresses: &KafkaAddresses) -> Result<(), AdminError> {
    let address = addresses.default.clone().map(|address| (address.host, address.port));
    let directory = node.complete_directory().map_err(MessageError::from)?;
    let is_up_to_date = match directory.brokers.get(&node.id()) {
        Some(view) => view.kafka.address == address,
        // The first of these commands gives all brokers their Kafka IDs, which every listener needs.
        None => address.is_none() && addresses.named.is_empty(),
    };
    if is_up_to_date {
        return Ok(());
    }
    node.require(Feature::KafkaCatalog).await?;
    let command = KafkaCommand::Advertise { node: node.id(), address };
    node.catalog.propose_freeing(command.payload(node.now_ms())).await?.reply?;
    Ok(())
}
