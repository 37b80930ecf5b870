//! Stores this broker's Kafka address in the catalog, from which every broker lists it to clients.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use messaging::catalog::KafkaCommand;

use super::ClusterAdmin;
use crate::error::AdminError;
use crate::node::Node;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl ClusterAdmin {
    /// Resolves once the catalog has `address`, which is `None` without a listener. That needs entry
    /// version 9, so during a rolling upgrade it waits for the last broker.
    pub fn advertise_kafka(&self, address: Option<(String, u16)>) -> BoxFuture<'static, ()> {
        Box::pin(advertise(self.node.clone(), address))
    }
}

async fn advertise(node: Arc<Node>, address: Option<(String, u16)>) {
    let mut has_warned = false;
    while let Err(error) = try_advertise(&node, address.clone()).await {
        if matches!(error, AdminError::Outdated { .. }) && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(%error, "the Kafka listener serves no clients yet");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn try_advertise(node: &Node, address: Option<(String, u16)>) -> Result<(), AdminError> {
    let directory = node.complete_directory().map_err(crate::error::MessageError::from)?;
    if directory.brokers.get(&node.id()).and_then(|it| it.kafka.address.as_ref())
        == address.as_ref()
    {
        return Ok(());
    }
    node.require_version(KafkaCommand::VERSION).await?;
    let command = KafkaCommand::Advertise { node: node.id(), address };
    node.catalog.propose_freeing(command.payload(node.now_ms())).await?.reply?;
    Ok(())
}
