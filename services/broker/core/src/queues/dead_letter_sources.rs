//! Finds the queues and topics to which a redrive can return the dead letters of a queue.

use std::collections::{BTreeMap, BTreeSet};

use consensus::GroupId;
use messaging::ids::{Name, SubscriptionId};
use messaging::queue::QueueOptions;
use messaging::routing::{Destination, RoutingTable};
use serde::{Deserialize, Serialize};

use super::Queues;
use crate::directory::{Directory, QueueHandle};
use crate::error::MessageError;
use crate::features::Feature;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::QueueMachine;

/// Returns the queues and topics whose settings can send dead letters to `queue`.
pub(super) fn configured_sources(directory: &Directory, queue: &Name) -> Vec<Name> {
    let exchanges = exchanges_leading_to(&directory.routing, queue);
    let is_target = |dead_letter: &Option<Name>| dead_letter.as_ref() == Some(queue);
    let queues = directory.queues.iter().filter(|(_, source)| {
        is_target(&source.entry.config.dead_letter) || routes_to(&source.options, &exchanges, queue)
    });
    let topics = directory.topics.iter().filter(|(_, topic)| {
        let mut subscriptions = topic.entry.subscriptions.values();
        subscriptions.any(|subscription| is_target(&subscription.config.dead_letter))
    });
    queues.map(|(name, _)| name).chain(topics.map(|(name, _)| name)).cloned().collect()
}

/// Returns true if the dead-letter exchange in `options` can route to `queue`, as `exchanges` can.
fn routes_to(options: &QueueOptions, exchanges: &BTreeSet<Name>, queue: &Name) -> bool {
    let Some(target) = &options.dead_letter_exchange else { return false };
    if !target.exchange.is_empty() {
        return exchanges.contains(format!("{}{}", options.namespace, target.exchange).as_str());
    }
    let Some(local) = queue.as_str().strip_prefix(&options.namespace) else { return false };
    target.routing_key.as_ref().is_none_or(|routing_key| routing_key == local)
}

/// Returns the exchanges from which a chain of bindings and alternate exchanges leads to `queue`.
fn exchanges_leading_to(routing: &RoutingTable, queue: &Name) -> BTreeSet<Name> {
    let mut by_alternate = BTreeMap::<Name, Vec<Name>>::new();
    for name in routing.exchange_names() {
        let exchange = routing.exchange(&name);
        if let Some(alternate) = exchange.and_then(|exchange| exchange.spec.alternate.clone()) {
            by_alternate.entry(alternate).or_default().push(name);
        }
    }
    let bound_to = |destination: Destination| {
        routing.bindings_to(&destination).map(|binding| binding.source.clone())
    };
    let mut pending: Vec<Name> = bound_to(Destination::Queue(queue.clone())).collect();
    let mut found = BTreeSet::new();
    while let Some(exchange) = pending.pop() {
        if found.insert(exchange.clone()) {
            pending.extend(by_alternate.remove(&exchange).unwrap_or_default());
            pending.extend(bound_to(Destination::Exchange(exchange)));
        }
    }
    found
}

impl Queues {
    /// Returns the existing queues and topics that have dead letters in `queue`. It returns none while a
    /// broker runs an older release.
    pub(super) async fn stored_sources(&self, queue: &Name) -> Result<Vec<Name>, MessageError> {
        let directory = self.node.directory();
        if !directory.supports(Feature::DeadLetterSources) {
            return Ok(Vec::new());
        }
        let sources = self.router.run(&directory.queue(queue)?, SourcesQuery).await?;
        // A source that this broker does not know yet must not count as deleted.
        let directory = self.node.current_directory().await?;
        let queues = sources.queues.iter().filter_map(|group| directory.queue_in(*group));
        let mut names: Vec<Name> = queues.map(|queue| queue.name.clone()).collect();
        for (name, topic) in &directory.topics {
            let mut subscriptions = topic.entry.subscriptions.values();
            if subscriptions.any(|subscription| sources.subscriptions.contains(&subscription.id)) {
                names.push(name.clone());
            }
        }
        Ok(names)
    }
}

/// Reads the distinct sources of a queue's dead letters, on its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SourcesQuery;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SourcesReply {
    queues: BTreeSet<GroupId>,
    subscriptions: BTreeSet<SubscriptionId>,
}

impl Op for SourcesQuery {
    const KIND: OpKind = OpKind::DeadLetterSources;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = SourcesReply;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<SourcesReply, MessageError> {
        let query = |machine: &mut QueueMachine| {
            let mut reply = SourcesReply::default();
            for source in machine.state.dead_letter_sources() {
                match source.subscription_id() {
                    Some(id) => reply.subscriptions.insert(id),
                    None => reply.queues.insert(GroupId(source.group)),
                };
            }
            reply
        };
        let reply = ctx.group.local(query).await?;
        ctx.confirm().await?;
        Ok(reply)
    }
}
