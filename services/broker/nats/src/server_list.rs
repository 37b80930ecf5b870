//! The addresses of the other brokers, for `connect_urls`.
//!
//! Clients forget a discovered server that an `INFO` omits. A broker therefore stays in the list when its
//! link fails, until the catalog marks it down. The catalog of a minority cannot do that, so a partitioned
//! broker keeps naming the majority.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker_core::Broker;
use broker_core::config::Settings;
use chassis::Context;
use runtime::Spawn as _;
use tokio::sync::watch;
use tokio::time::sleep;

/// Poll interval for the catalog while a listed broker has no link.
const CATALOG_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type ServerList = watch::Receiver<Vec<String>>;

/// Starts the task that maintains the list.
pub(crate) fn start(context: &Context<Settings>, broker: &Arc<Broker>) -> ServerList {
    let (sender, list) = watch::channel(Vec::new());
    let maintaining = maintain(Arc::clone(broker), sender);
    context.tasks.spawn_until("nats_server_list", context.stop.clone(), maintaining);
    list
}

async fn maintain(broker: Arc<Broker>, list: watch::Sender<Vec<String>>) {
    let mut peers = broker.live_links.peers();
    let mut addresses = BTreeMap::new();
    loop {
        let mut linked = Vec::new();
        for peer in peers.borrow_and_update().iter() {
            linked.push(peer.node);
            match &peer.address {
                Some(address) if !peer.is_draining => addresses.insert(peer.node, address.clone()),
                _ => addresses.remove(&peer.node),
            };
        }
        let has_unlinked = addresses.keys().any(|node| !linked.contains(node));
        if has_unlinked && let Ok(catalog) = broker.node.local_catalog().await {
            addresses.retain(|node, _| {
                linked.contains(node) || catalog.brokers().get(node).is_some_and(|entry| entry.up)
            });
        }
        if !list.borrow().iter().eq(addresses.values()) {
            list.send_replace(addresses.values().cloned().collect());
        }
        tokio::select! {
            // Cannot fail, because `broker` owns the sender.
            _ = peers.changed() => (),
            () = sleep(CATALOG_INTERVAL), if has_unlinked => (),
        }
    }
}
