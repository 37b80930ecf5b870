//! Applies the commands of [`routing`](crate::routing) to the catalog.

use std::sync::Arc;

use super::{CATALOG, Catalog, CatalogRejection, CatalogReply, Changed, ChangedItem};
use crate::ids::{Name, SubscriptionId};
use crate::routing::{self, Destination, RoutingCommand, RoutingError, RoutingTable};

impl Catalog {
    /// Returns the exchanges and bindings.
    #[must_use]
    pub fn routing(&self) -> &RoutingTable {
        &self.routing
    }

    /// Returns the effect that a command would have, or the exact reason for its rejection.
    pub fn check_routing(&self, command: &RoutingCommand) -> Result<Changed, RoutingError> {
        self.routing_after(command).map(|(_, changed)| changed)
    }

    /// Applies a [`RoutingCommand`]. Returns `None` for any other entry.
    ///
    /// A [`CatalogRejection`] cannot describe a [`RoutingError`]. A proposer calls
    /// [`check_routing`](Self::check_routing) first, so a rejection here means a concurrent change.
    pub(super) fn apply_routing(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let decoded = routing::TAG.decode::<RoutingCommand>(payload)?;
        self.state.now = self.state.now.max(decoded.stamp);
        let Ok((table, changed)) = self.routing_after(&decoded.command) else {
            return Some(Err(CatalogRejection::QueueChanged(subject(&decoded.command).clone())));
        };
        if changed != Changed::Unchanged {
            self.routing = table;
            match decoded.command {
                RoutingCommand::SetForward { topic, subscription, .. } => {
                    self.touch_subscription(topic, &subscription);
                }
                // The catalog's own group stands for the settings of the whole cluster.
                _ => self.touch(ChangedItem::Group(CATALOG)),
            }
        }
        Some(Ok(changed))
    }

    /// Raises the version of a subscription, so that the leaders of its partitions reconfigure.
    fn touch_subscription(&mut self, topic: Name, name: &Name) {
        if let Some(entry) = self.state.topics.get_mut(&topic)
            && let Some(subscription) = Arc::make_mut(entry).subscriptions.get_mut(name)
        {
            subscription.version += 1;
        }
        self.touch(ChangedItem::Topic(topic));
    }

    fn routing_after(
        &self,
        command: &RoutingCommand,
    ) -> Result<(RoutingTable, Changed), RoutingError> {
        let mut table = self.routing.clone();
        let now = self.state.now;
        let changed = match command {
            RoutingCommand::Declare { name, spec } => table.declare(name, spec, now)?,
            RoutingCommand::Put { name, spec } => table.put(name, spec, now)?,
            RoutingCommand::Delete { name, deletion } => table.delete(name, *deletion)?,
            RoutingCommand::Bind(binding) => {
                // A missing source is reported before a missing destination.
                let changed = table.bind(binding)?;
                self.check_exists(&binding.destination)?;
                changed
            }
            RoutingCommand::Unbind(binding) => table.unbind(binding),
            RoutingCommand::SetForward { topic, subscription, forward } => {
                table.set_forward(self.subscription_id(topic, subscription)?, forward.as_ref())?
            }
        };
        Ok((table, changed))
    }

    fn check_exists(&self, destination: &Destination) -> Result<(), RoutingError> {
        match destination {
            Destination::Queue(name) if !self.state.queues.contains_key(name) => {
                Err(RoutingError::NoQueue(name.clone()))
            }
            Destination::Topic(name) if !self.state.topics.contains_key(name) => {
                Err(RoutingError::NoTopic(name.clone()))
            }
            _ => Ok(()),
        }
    }

    fn subscription_id(&self, topic: &Name, name: &Name) -> Result<SubscriptionId, RoutingError> {
        let entry = self.state.topics.get(topic);
        let entry = entry.ok_or_else(|| RoutingError::NoTopic(topic.clone()))?;
        let missing = || RoutingError::NoSubscription { topic: topic.clone(), name: name.clone() };
        Ok(entry.subscriptions.get(name).ok_or_else(missing)?.id)
    }

    /// Removes the bindings of a queue or topic that the current entry deletes.
    pub(super) fn remove_bindings_to(&mut self, destination: &Destination) {
        self.routing.remove_bindings_to(destination);
    }
}

/// Returns the name of the exchange or subscription that a command changes.
const fn subject(command: &RoutingCommand) -> &Name {
    match command {
        RoutingCommand::Declare { name, .. }
        | RoutingCommand::Put { name, .. }
        | RoutingCommand::Delete { name, .. }
        | RoutingCommand::SetForward { subscription: name, .. } => name,
        RoutingCommand::Bind(binding) | RoutingCommand::Unbind(binding) => &binding.source,
    }
}

#[cfg(test)]
mod tests {
    use consensus::NodeId;

    use super::super::CatalogCommand;
    use super::super::apply::testing::{apply, name, put_queue, put_topic, with_brokers};
    use super::*;
    use crate::config::{Start, SubscriptionConfig};
    use crate::routing::{Arguments, Binding, ExchangeSpec, ExchangeType, Float, Forward, Value};

    fn commands() -> Vec<RoutingCommand> {
        let mut spec = ExchangeSpec::new(ExchangeType::Headers);
        spec.alternate = Some(name("amq.fanout"));
        let values = vec![
            Value::Null,
            Value::Bool(true),
            Value::Integer(-1),
            Value::Float(Float::new(0.5)),
            Value::Decimal { scale: 1, digits: 2 },
            Value::Timestamp(3),
            Value::Bytes(vec![255]),
            Value::Table(Arguments::new()),
        ];
        spec.arguments.insert("all", Value::List(values));
        let bind = |destination| {
            let arguments = Arguments::from_iter([("format", Value::from("pdf"))]);
            RoutingCommand::Bind(Binding::new(name("x"), destination, "k".to_owned(), arguments))
        };
        let forward = Some(Forward::new(name("x"), Some("k".to_owned())));
        vec![
            RoutingCommand::Declare { name: name("x"), spec },
            bind(Destination::Queue(name("q"))),
            bind(Destination::Topic(name("t"))),
            RoutingCommand::SetForward { topic: name("t"), subscription: name("s"), forward },
        ]
    }

    fn populated() -> Catalog {
        let mut catalog = with_brokers(1);
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        apply(&mut catalog, &put_topic("t", None)).unwrap();
        let subscribe = CatalogCommand::PutSubscription {
            topic: name("t"),
            name: name("s"),
            config: SubscriptionConfig::default(),
            start: Start::Latest,
            push: None,
        };
        apply(&mut catalog, &subscribe).unwrap();
        for command in commands() {
            catalog.apply(&command.payload(5)).unwrap();
        }
        catalog
    }

    /// Existing logs and snapshots contain the bytes of these fixtures.
    #[test]
    fn entries_and_snapshot_of_version_12_are_stable() {
        let entries: Vec<_> = commands().iter().map(|command| command.payload(5)).collect();
        assert_eq!(
            entries.concat(),
            include_bytes!("../../tests/fixtures/routing-entries-v12.bin")
        );

        let snapshot = include_bytes!("../../tests/fixtures/routing-snapshot-v12.bin");
        assert_eq!(snapshot[0], 12);
        let mut restored = Catalog::default();
        restored.restore(snapshot).unwrap();
        assert_eq!(restored.routing(), populated().routing());
    }

    /// Existing logs contain the bytes of this fixture.
    #[test]
    fn plugin_types_have_version_14_and_route_after_restore() {
        let mut delayed = ExchangeSpec::new(ExchangeType::Delayed);
        delayed.arguments.insert("x-delayed-type", "x-jms-topic");
        let selecting = ExchangeSpec::new(ExchangeType::JmsTopic);
        let entries = [
            RoutingCommand::Declare { name: name("d"), spec: delayed }.payload(5),
            RoutingCommand::Put { name: name("s"), spec: selecting }.payload(5),
        ];
        let fixture = include_bytes!("../../tests/fixtures/routing-entries-v14.bin");
        assert_eq!(entries.concat(), fixture);

        let mut catalog = populated();
        let selector = Arguments::from_iter([("rjms_erlang_selector", Value::from("true."))]);
        let queue = Destination::Queue(name("q"));
        let binding = Binding::new(name("d"), queue.clone(), String::new(), selector);
        for entry in entries.iter().chain([&RoutingCommand::Bind(binding).payload(5)]) {
            assert_eq!(catalog.apply(entry), Ok(Changed::Created));
        }
        let snapshot = catalog.snapshot()();
        assert_eq!(snapshot[..2], [14, 12]);
        let mut restored = Catalog::default();
        restored.restore(&snapshot).unwrap();
        let routed = restored.routing().route_with_delays(&name("d"), &[], &Arguments::new);
        assert_eq!(routed.delayed, [queue]);
    }

    #[test]
    fn restored_cluster_routes_as_before() {
        let mut restored = Catalog::default();
        restored.restore(&populated().into_restored(NodeId(9), 10).snapshot).unwrap();
        let headers = || Arguments::from_iter([("format", Value::from("pdf"))]);
        let expected = [Destination::Queue(name("q")), Destination::Topic(name("t"))];
        assert_eq!(restored.routing().route(&name("x"), &[], &headers), expected);
        let subscription = restored.topics()["t"].subscriptions["s"].id;
        assert!(restored.routing().forward(subscription).is_some());
    }

    #[test]
    fn deletions_empty_table_and_lower_snapshot_version() {
        let mut catalog = populated();
        apply(&mut catalog, &CatalogCommand::DeleteQueue { name: name("q") }).unwrap();
        apply(&mut catalog, &CatalogCommand::DeleteTopic { name: name("t") }).unwrap();
        let deletion = routing::Deletion::IfUnused;
        let delete = RoutingCommand::Delete { name: name("x"), deletion };
        assert_eq!(catalog.apply(&delete.payload(6)), Ok(Changed::Deleted));
        assert_eq!(catalog.snapshot()()[0], 4);
    }

    #[test]
    fn deleted_subscription_stops_forwarding() {
        let mut catalog = populated();
        let id = catalog.topics()["t"].subscriptions["s"].id;
        let delete = CatalogCommand::DeleteSubscription { topic: name("t"), name: name("s") };
        apply(&mut catalog, &delete).unwrap();
        assert_eq!(catalog.routing().forward(id), None);
    }

    #[test]
    fn repeated_commands_keep_revision() {
        let mut catalog = populated();
        let revision = catalog.revision();
        for command in commands() {
            assert_eq!(catalog.apply(&command.payload(6)), Ok(Changed::Unchanged));
        }
        assert_eq!(catalog.revision(), revision);
    }
}
