//! The routing table: exchanges, bindings and forwarding subscriptions, with their indexes.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::binding::check_key;
use super::exchange::Matching;
use super::index::BindingIndex;
use super::jms_sessions::RETAINED_SESSIONS;
use super::{BUILT_IN_EXCHANGES, Binding, Deletion, Destination, Exchange, ExchangeSpec};
use super::{Forward, RoutingError, virtual_host};
use crate::changed::Changed;
use crate::ids::{Millis, Name, SubscriptionId};

/// Maximum number of declared exchanges.
pub const MAX_EXCHANGES: usize = 10_000;
/// Maximum number of bindings.
pub const MAX_BINDINGS: usize = 100_000;
/// Maximum size of all exchanges and bindings: their names, keys and arguments, plus 64 bytes for
/// each word of a key and each argument of a binding, and the memory of parsed selectors.
pub const MAX_ROUTING_BYTES: usize = 64 * 1024 * 1024;

/// Bindings by one of their ends. No set is empty.
type BindingsBy<K> = OrdMap<K, OrdSet<Arc<Binding>>>;

/// All exchanges and bindings. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct RoutingTable {
    /// Excludes the built-in exchanges.
    exchanges: OrdMap<Name, Arc<Exchange>>,
    by_source: BindingsBy<Name>,
    forwards: OrdMap<SubscriptionId, Forward>,

    // A snapshot does not store the remaining fields.
    by_destination: BindingsBy<Destination>,
    pub(super) index: BindingIndex,
    binding_count: usize,
    bytes: usize,
}

/// Compares only the replicated state.
impl PartialEq for RoutingTable {
    fn eq(&self, other: &Self) -> bool {
        self.exchanges == other.exchanges
            && self.by_source == other.by_source
            && self.forwards == other.forwards
    }
}

impl RoutingTable {
    /// Returns true if the table has nothing but the built-in exchanges.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.exchanges.is_empty() && self.by_source.is_empty() && self.forwards.is_empty()
    }

    /// Returns true if an exchange needs [`PLUGIN_VERSION`](super::PLUGIN_VERSION).
    pub(crate) fn has_plugin_type(&self) -> bool {
        self.exchanges.values().any(|exchange| exchange.spec.kind.is_plugin())
    }

    /// Returns a declared or built-in exchange.
    #[must_use]
    pub fn exchange(&self, name: &Name) -> Option<Arc<Exchange>> {
        self.find(name).cloned()
    }

    pub(super) fn find(&self, name: &Name) -> Option<&Arc<Exchange>> {
        self.exchanges.get(name).or_else(|| Exchange::built_in(name.as_str()))
    }

    /// Returns the names of all exchanges, in order. A built-in exchange with a prefix is listed
    /// while it has bindings.
    #[must_use]
    pub fn exchange_names(&self) -> Vec<Name> {
        let built_in = BUILT_IN_EXCHANGES.iter().filter_map(|(name, _)| name.parse().ok());
        let stored = self.exchanges.keys().chain(self.by_source.keys()).cloned();
        let mut names: Vec<Name> = built_in.chain(stored).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Returns true if the virtual host with this `namespace` has a declared exchange, or a built-in one
    /// with a binding.
    #[must_use]
    pub fn is_used_by_host(&self, namespace: &str) -> bool {
        let has_declared = self
            .exchanges
            .range::<_, str>((Bound::Included(namespace), Bound::Unbounded))
            .take_while(|(name, _)| name.as_str().starts_with(namespace))
            .any(|(name, exchange)| {
                virtual_host::check(&exchange.spec.arguments, name, namespace).is_ok()
            });
        let is_bound =
            |name: &str| self.by_source.contains_key([namespace, name].concat().as_str());
        has_declared || BUILT_IN_EXCHANGES.iter().any(|(name, _)| is_bound(name))
    }

    /// Returns all bindings, ordered by source.
    pub fn bindings(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.by_source.values().flatten()
    }

    /// Returns the bindings whose source is this exchange.
    pub fn bindings_from(&self, exchange: &Name) -> impl Iterator<Item = &Arc<Binding>> + use<'_> {
        self.by_source.get(exchange).into_iter().flatten()
    }

    /// Returns the number of bindings whose source is this exchange.
    #[must_use]
    pub fn binding_count_from(&self, exchange: &Name) -> usize {
        self.by_source.get(exchange).map_or(0, OrdSet::len)
    }

    /// Returns the bindings that end at `destination`.
    pub fn bindings_to(
        &self,
        destination: &Destination,
    ) -> impl Iterator<Item = &Arc<Binding>> + use<'_> {
        self.by_destination.get(destination).into_iter().flatten()
    }

    /// Returns the exchange to which a subscription forwards.
    #[must_use]
    pub fn forward(&self, subscription: SubscriptionId) -> Option<&Forward> {
        self.forwards.get(&subscription)
    }

    fn contains(&self, binding: &Binding) -> bool {
        self.by_source.get(&binding.source).is_some_and(|bindings| bindings.contains(binding))
    }

    fn require(&self, name: &Name) -> Result<&Arc<Exchange>, RoutingError> {
        self.find(name).ok_or_else(|| RoutingError::NoExchange(name.clone()))
    }

    pub(super) fn matching_of(&self, exchange: &Name) -> Result<Matching, RoutingError> {
        self.require(exchange)?.spec.matching()
    }

    fn check_capacity(&self, added_bytes: usize) -> Result<(), RoutingError> {
        if self.bytes + added_bytes > MAX_ROUTING_BYTES {
            let what = "bytes of exchanges and bindings";
            return Err(RoutingError::Limit { what, max: MAX_ROUTING_BYTES });
        }
        Ok(())
    }

    pub(crate) fn declare(
        &mut self,
        name: &Name,
        spec: &ExchangeSpec,
        now: Millis,
    ) -> Result<Changed, RoutingError> {
        match self.find(name) {
            Some(current) => {
                spec.check_equivalent(name, &current.spec).map(|()| Changed::Unchanged)
            }
            None => self.put(name, spec, now),
        }
    }

    pub(crate) fn put(
        &mut self,
        name: &Name,
        spec: &ExchangeSpec,
        now: Millis,
    ) -> Result<Changed, RoutingError> {
        spec.arguments.check()?;
        spec.matching()?;
        let current = self.exchange(name);
        let mut replaced_bytes = 0;
        if let Some(current) = &current {
            if current.spec == *spec {
                return Ok(Changed::Unchanged);
            }
            if current.is_built_in() {
                return Err(RoutingError::BuiltIn(name.clone()));
            }
            spec.check_same_type(name, &current.spec)?;
            replaced_bytes = current.spec.size(name);
        } else if self.exchanges.len() >= MAX_EXCHANGES {
            return Err(RoutingError::Limit { what: "exchanges", max: MAX_EXCHANGES });
        }
        self.check_capacity(spec.size(name).saturating_sub(replaced_bytes))?;
        self.bytes = self.bytes + spec.size(name) - replaced_bytes;
        let created_ms = current.as_ref().map_or(Some(now), |current| current.created_ms);
        self.exchanges.insert(name.clone(), Arc::new(Exchange { spec: spec.clone(), created_ms }));
        Ok(if current.is_some() { Changed::Updated } else { Changed::Created })
    }

    pub(crate) fn delete(
        &mut self,
        name: &Name,
        deletion: Deletion,
    ) -> Result<Changed, RoutingError> {
        let Some(exchange) = self.find(name) else { return Ok(Changed::Unchanged) };
        if exchange.is_built_in() {
            return Err(RoutingError::BuiltIn(name.clone()));
        }
        if deletion == Deletion::IfUnused && self.by_source.contains_key(name) {
            return Err(RoutingError::InUse(name.clone()));
        }
        let outgoing: Vec<_> = self.bindings_from(name).cloned().collect();
        for binding in outgoing {
            self.remove_binding(&binding);
        }
        self.remove_exchange(name);
        self.remove_bindings_to(&Destination::Exchange(name.clone()));
        Ok(Changed::Deleted)
    }

    /// Adds a binding, and removes those of earlier JMS sessions that it supersedes. The caller has
    /// checked that a destination queue or topic exists.
    pub(crate) fn bind(&mut self, binding: &Binding) -> Result<Changed, RoutingError> {
        let matching = self.matching_of(&binding.source)?;
        if let Destination::Exchange(destination) = &binding.destination {
            self.require(destination)?;
        }
        if self.contains(binding) {
            return Ok(Changed::Unchanged);
        }
        binding.check(matching)?;
        if self.binding_count >= MAX_BINDINGS {
            return Err(RoutingError::Limit { what: "bindings", max: MAX_BINDINGS });
        }
        self.check_capacity(binding.size(matching))?;
        self.insert_binding(matching, Arc::new(binding.clone()));
        let is_half_full = self.exchanges.len() > MAX_EXCHANGES / 2
            || self.binding_count > MAX_BINDINGS / 2
            || self.bytes > MAX_ROUTING_BYTES / 2;
        let retained = if is_half_full { 0 } else { RETAINED_SESSIONS };
        let superseded = self.superseded_bindings(binding, retained);
        self.remove_with_unused_sources(superseded);
        Ok(Changed::Created)
    }

    pub(crate) fn unbind(&mut self, binding: &Binding) -> Changed {
        if !self.contains(binding) {
            return Changed::Unchanged;
        }
        self.remove_with_unused_sources(vec![Arc::new(binding.clone())]);
        Changed::Deleted
    }

    /// Removes the bindings to a deleted queue, topic or exchange.
    pub(crate) fn remove_bindings_to(&mut self, destination: &Destination) {
        let bindings = self.bindings_to(destination).cloned().collect();
        self.remove_with_unused_sources(bindings);
    }

    pub(crate) fn set_forward(
        &mut self,
        subscription: SubscriptionId,
        forward: Option<&Forward>,
    ) -> Result<Changed, RoutingError> {
        if self.forward(subscription) == forward {
            return Ok(Changed::Unchanged);
        }
        let Some(forward) = forward else {
            self.remove_forward(subscription);
            return Ok(Changed::Updated);
        };
        self.require(&forward.exchange)?;
        check_key(forward.routing_key.as_deref().unwrap_or_default())?;
        self.forwards.insert(subscription, forward.clone());
        Ok(Changed::Updated)
    }

    pub(crate) fn remove_forward(&mut self, subscription: SubscriptionId) {
        self.forwards.remove(&subscription);
    }

    /// Removes existing bindings. An auto-delete exchange goes with its last binding, which in turn
    /// removes the bindings to that exchange.
    fn remove_with_unused_sources(&mut self, mut pending: Vec<Arc<Binding>>) {
        while let Some(binding) = pending.pop() {
            if !self.contains(&binding) {
                continue;
            }
            self.remove_binding(&binding);
            let source = &binding.source;
            let auto_deletes = self.find(source).is_some_and(|source| source.spec.auto_delete);
            if auto_deletes && !self.by_source.contains_key(source) {
                self.remove_exchange(source);
                pending.extend(self.bindings_to(&Destination::Exchange(source.clone())).cloned());
            }
        }
    }

    fn remove_exchange(&mut self, name: &Name) {
        if let Some(exchange) = self.exchanges.remove(name) {
            self.bytes -= exchange.spec.size(name);
        }
    }

    fn insert_binding(&mut self, matching: Matching, binding: Arc<Binding>) {
        self.index.insert(matching, &binding);
        self.binding_count += 1;
        self.bytes += binding.size(matching);
        self.by_source.entry(binding.source.clone()).or_default().insert(binding.clone());
        self.by_destination.entry(binding.destination.clone()).or_default().insert(binding);
    }

    fn remove_binding(&mut self, binding: &Binding) {
        let matching = self.matching_of(&binding.source).expect("the source of a binding exists");
        self.index.remove(matching, binding);
        self.binding_count -= 1;
        self.bytes -= binding.size(matching);
        remove_and_prune(&mut self.by_source, &binding.source, binding);
        remove_and_prune(&mut self.by_destination, &binding.destination, binding);
    }
}

fn remove_and_prune<K: Ord + Clone>(map: &mut BindingsBy<K>, key: &K, binding: &Binding) {
    let Some(bindings) = map.get_mut(key) else { return };
    bindings.remove(binding);
    if bindings.is_empty() {
        map.remove(key);
    }
}

/// The table in a snapshot. The order of the fields is part of the format.
#[derive(Serialize, Deserialize)]
struct StoredTable {
    exchanges: OrdMap<Name, Arc<Exchange>>,
    bindings: Vec<Arc<Binding>>,
    forwards: OrdMap<SubscriptionId, Forward>,
}

impl Serialize for RoutingTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = StoredTable {
            exchanges: self.exchanges.clone(),
            bindings: self.bindings().cloned().collect(),
            forwards: self.forwards.clone(),
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RoutingTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredTable { exchanges, bindings, forwards } = StoredTable::deserialize(deserializer)?;
        let bytes = exchanges.iter().map(|(name, exchange)| exchange.spec.size(name)).sum();
        let mut table = Self { exchanges, forwards, bytes, ..Self::default() };
        for binding in bindings {
            let matching = table.matching_of(&binding.source).map_err(D::Error::custom)?;
            table.insert_binding(matching, binding);
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Arguments, ExchangeType, MAX_ARGUMENT_BYTES, Value};
    use super::*;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn binding(source: &str, queue: &str, key: &str) -> Binding {
        Binding::new(
            name(source),
            Destination::Queue(name(queue)),
            key.to_owned(),
            Arguments::new(),
        )
    }

    #[test]
    fn removal_of_all_bindings_leaves_no_index_entry() {
        let mut table = RoutingTable::default();
        for (source, _) in BUILT_IN_EXCHANGES {
            for key in ["", "a.b", "a.#", "a.b.*"] {
                let mut binding = binding(source, "q", key);
                binding.arguments.insert("x-match", "any");
                binding.arguments.insert("format", key);
                assert_eq!(table.bind(&binding), Ok(Changed::Created));
            }
        }
        table.remove_bindings_to(&Destination::Queue(name("q")));
        assert!(table.is_empty());
        assert!(table.index.is_empty());
        assert!(table.by_destination.is_empty());
        assert_eq!((table.binding_count, table.bytes), (0, 0));
    }

    #[test]
    fn selector_may_exceed_limit_of_arguments_and_leaves_no_index_entry() {
        let mut table = RoutingTable::default();
        table.declare(&name("x"), &ExchangeSpec::new(ExchangeType::JmsTopic), 1).unwrap();
        let empty_bytes = table.bytes;
        let mut binding = binding("x", "q", "");
        assert!(matches!(table.bind(&binding), Err(RoutingError::Invalid(_))));
        let selector = format!("true.{}", " ".repeat(MAX_ARGUMENT_BYTES));
        binding.arguments.insert("rjms_erlang_selector", selector.as_str());
        assert_eq!(table.bind(&binding), Ok(Changed::Created));
        table.unbind(&binding);
        assert!(table.index.is_empty());
        assert_eq!(table.bytes, empty_bytes);
    }

    #[test]
    fn delayed_exchange_needs_valid_type_that_cannot_change() {
        let delayed = |kind: &str| {
            let mut spec = ExchangeSpec::new(ExchangeType::Delayed);
            spec.arguments.insert("x-delayed-type", kind);
            spec
        };
        let mut table = RoutingTable::default();
        for kind in ["", "x-delayed-message", "x-random"] {
            let declared = table.declare(&name("x"), &delayed(kind), 1);
            assert!(matches!(declared, Err(RoutingError::Invalid(_))), "{kind}");
        }
        assert_eq!(table.declare(&name("x"), &delayed("topic"), 1), Ok(Changed::Created));
        assert_eq!(table.declare(&name("x"), &delayed("direct"), 1), Ok(Changed::Unchanged));
        let replaced = table.put(&name("x"), &delayed("direct"), 1);
        assert!(matches!(
            replaced,
            Err(RoutingError::Inequivalent { setting: "x-delayed-type", .. })
        ));
    }

    /// A backtracking matcher needs about 10^33 steps for the key that does not match.
    #[test]
    fn pattern_with_many_wildcards_is_matched_without_backtracking() {
        let mut table = RoutingTable::default();
        table.bind(&binding("amq.topic", "q", &format!("{}b", "#.a.".repeat(60)))).unwrap();
        let route = |last: &str| {
            let keys = [format!("{}{last}", "a.".repeat(120))];
            table.route(&name("amq.topic"), &keys, &Arguments::new).len()
        };
        assert_eq!((route("b"), route("c")), (1, 0));
    }

    #[test]
    fn byte_limit_rejects_binding_until_another_is_removed() {
        let mut table = RoutingTable::default();
        let large = |number: usize| {
            let mut binding = binding("amq.fanout", "q", &format!("{number:05}"));
            binding.arguments.insert("a", Value::Text("x".repeat(MAX_ARGUMENT_BYTES - 9)));
            binding
        };
        let capacity = MAX_ROUTING_BYTES / large(0).size(Matching::Fanout);
        for number in 0..capacity {
            table.bind(&large(number)).unwrap();
        }
        assert!(matches!(table.bind(&large(capacity)), Err(RoutingError::Limit { .. })));
        assert_eq!(table.bind(&large(0)), Ok(Changed::Unchanged));
        table.unbind(&large(0));
        assert_eq!(table.bind(&large(capacity)), Ok(Changed::Created));
    }

    #[test]
    fn exchange_limit_rejects_new_exchange_and_accepts_existing_one() {
        let mut table = RoutingTable::default();
        let spec = ExchangeSpec::new(ExchangeType::Direct);
        for number in 0..MAX_EXCHANGES {
            table.declare(&name(&number.to_string()), &spec, 1).unwrap();
        }
        assert!(matches!(table.declare(&name("new"), &spec, 1), Err(RoutingError::Limit { .. })));
        assert_eq!(table.declare(&name("0"), &spec, 1), Ok(Changed::Unchanged));
    }

    #[test]
    fn built_in_exchange_exists_in_every_namespace_and_cannot_change() {
        let mut table = RoutingTable::default();
        let topic = ExchangeSpec::new(ExchangeType::Topic);
        assert_eq!(table.exchange(&name("vamq.topic")), None);
        for built_in in [name("amq.topic"), name("v.amq.topic")] {
            assert_eq!(table.declare(&built_in, &topic, 1), Ok(Changed::Unchanged));
            let rejected = Err(RoutingError::BuiltIn(built_in.clone()));
            let internal = ExchangeSpec { internal: true, ..topic.clone() };
            assert_eq!(table.put(&built_in, &internal, 1), rejected);
            assert_eq!(table.delete(&built_in, Deletion::Always), rejected);
        }
    }
}
