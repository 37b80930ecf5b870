//! The routing table against a naive model: a list of bindings that is searched for each message.

use std::collections::{BTreeMap, BTreeSet};

use consensus::NodeId;
use messaging::catalog::{BrokerRegistration, Catalog, CatalogCommand, ReplicationFactor, VERSION};
use messaging::config::QueueConfig;
use messaging::frame::{self, Records};
use messaging::ids::Name;
use messaging::routing::{
    Arguments, Binding, Deletion, Destination, ExchangeSpec, ExchangeType, RoutingCommand, Value,
};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};

const EXCHANGES: &[&str] = &["x0", "x1", "x2", "x3"];
const QUEUES: &[&str] = &["q0", "q1", "q2"];
const TYPES: &[ExchangeType] =
    &[ExchangeType::Direct, ExchangeType::Fanout, ExchangeType::Topic, ExchangeType::Headers];
const MATCH_MODES: &[&str] = &["all", "any", "all-with-x", "any-with-x"];

#[derive(Clone, Debug)]
enum Step {
    Declare(Name, ExchangeSpec),
    DeleteExchange(Name, Deletion),
    Bind(Binding),
    Unbind(Index),
    /// Deletes a queue and creates it again.
    ReplaceQueue(Name),
    Restart,
    Route {
        keys: Vec<String>,
        headers: Arguments,
    },
}

fn name_from(names: &'static [&'static str]) -> impl Strategy<Value = Name> {
    select(names).prop_map(|name| name.parse().unwrap())
}

fn key() -> impl Strategy<Value = String> {
    vec(select(&["a", "a", "b", "", "*", "#"][..]), 0..4).prop_map(|words| words.join("."))
}

fn headers() -> impl Strategy<Value = Arguments> {
    let value = select(vec![Value::Null, Value::Integer(1), Value::from("1")]);
    btree_map(select(&["a", "b", "x-c"][..]), value, 0..3).prop_map(Arguments::from_iter)
}

fn declaration() -> impl Strategy<Value = Step> {
    let alternate = proptest::option::weighted(0.3, name_from(EXCHANGES));
    let settings = (name_from(EXCHANGES), select(TYPES), proptest::bool::weighted(0.3), alternate);
    settings.prop_map(|(name, kind, auto_delete, alternate)| {
        let mut spec = ExchangeSpec::new(kind);
        spec.auto_delete = auto_delete;
        spec.alternate = alternate;
        Step::Declare(name, spec)
    })
}

fn binding() -> impl Strategy<Value = Binding> {
    let destination = prop_oneof![
        2 => name_from(QUEUES).prop_map(Destination::Queue),
        1 => name_from(EXCHANGES).prop_map(Destination::Exchange),
    ];
    let mode = proptest::option::of(select(MATCH_MODES));
    let fields = (name_from(EXCHANGES), destination, key(), headers(), mode);
    fields.prop_map(|(source, destination, key, mut arguments, mode)| {
        if let Some(mode) = mode {
            arguments.insert("x-match", mode);
        }
        Binding::new(source, destination, key, arguments)
    })
}

fn step() -> impl Strategy<Value = Step> {
    let deletion = select(&[Deletion::Always, Deletion::IfUnused][..]);
    prop_oneof![
        6 => declaration(),
        1 => (name_from(EXCHANGES), deletion).prop_map(|(name, when)| Step::DeleteExchange(name, when)),
        12 => binding().prop_map(Step::Bind),
        2 => any::<Index>().prop_map(Step::Unbind),
        1 => name_from(QUEUES).prop_map(Step::ReplaceQueue),
        1 => Just(Step::Restart),
        12 => (vec(key(), 1..3), headers()).prop_map(|(keys, headers)| Step::Route { keys, headers }),
    ]
}

#[derive(Default)]
struct Model {
    exchanges: BTreeMap<Name, ExchangeSpec>,
    bindings: BTreeSet<Binding>,
}

impl Model {
    fn is_used(&self, exchange: &Name) -> bool {
        self.bindings.iter().any(|binding| binding.source == *exchange)
    }

    fn bind(&mut self, binding: &Binding) -> bool {
        let has_destination = match &binding.destination {
            Destination::Exchange(name) => self.exchanges.contains_key(name),
            _ => true,
        };
        let is_valid = has_destination && self.exchanges.contains_key(&binding.source);
        if is_valid {
            self.bindings.insert(binding.clone());
        }
        is_valid
    }

    fn remove_bindings(&mut self, condition: &dyn Fn(&Binding) -> bool) {
        let removed: Vec<_> = self.bindings.extract_if(.., |binding| condition(binding)).collect();
        for Binding { source, .. } in removed {
            let auto_deletes = self.exchanges.get(&source).is_some_and(|spec| spec.auto_delete);
            if auto_deletes && !self.is_used(&source) {
                self.delete_exchange(&source);
            }
        }
    }

    fn delete_exchange(&mut self, name: &Name) {
        self.exchanges.remove(name);
        let destination = Destination::Exchange(name.clone());
        self.remove_bindings(&|binding| {
            binding.source == *name || binding.destination == destination
        });
    }

    fn route(&self, exchange: &Name, keys: &[String], headers: &Arguments) -> Vec<Destination> {
        let mut reached = BTreeSet::from([Destination::Exchange(exchange.clone())]);
        // Each round reaches at least one more exchange, until there is none.
        for _ in EXCHANGES {
            for (name, spec) in &self.exchanges {
                if !reached.contains(&Destination::Exchange(name.clone())) {
                    continue;
                }
                let own = self.bindings.iter().filter(|binding| binding.source == *name);
                let matching: Vec<_> =
                    own.filter(|binding| matches(spec.kind, binding, keys, headers)).collect();
                if matching.is_empty() {
                    reached.extend(spec.alternate.clone().map(Destination::Exchange));
                }
                reached.extend(matching.into_iter().map(|binding| binding.destination.clone()));
            }
        }
        reached.into_iter().filter(|reached| matches!(reached, Destination::Queue(_))).collect()
    }
}

fn matches(kind: ExchangeType, binding: &Binding, keys: &[String], headers: &Arguments) -> bool {
    match kind {
        ExchangeType::Direct => keys.contains(&binding.key),
        ExchangeType::Topic => {
            keys.iter().any(|key| matches_words(&words(&binding.key), &words(key)))
        }
        ExchangeType::Headers => matches_headers(&binding.arguments, headers),
        _ => true,
    }
}

fn words(key: &str) -> Vec<&str> {
    if key.is_empty() { Vec::new() } else { key.split('.').collect() }
}

fn matches_words(pattern: &[&str], words: &[&str]) -> bool {
    match (pattern, words) {
        ([], _) => words.is_empty(),
        (["#", rest @ ..], _) => (0..=words.len()).any(|skip| matches_words(rest, &words[skip..])),
        (_, []) => false,
        ([first, rest @ ..], [word, later @ ..]) => {
            (*first == "*" || first == word) && matches_words(rest, later)
        }
    }
}

fn matches_headers(arguments: &Arguments, headers: &Arguments) -> bool {
    let mode = arguments.get("x-match").and_then(Value::as_text).unwrap_or("all");
    let mut results = Vec::new();
    for (name, expected) in arguments.iter() {
        if name != "x-match" && (mode.ends_with("-with-x") || !name.starts_with("x-")) {
            let actual = headers.get(name);
            results
                .push(actual.is_some_and(|actual| *expected == Value::Null || actual == expected));
        }
    }
    if mode.starts_with("all") { !results.contains(&false) } else { results.contains(&true) }
}

fn apply(catalog: &mut Catalog, command: &CatalogCommand) {
    catalog.apply(&frame::encode(1, command, &Records::default())).unwrap();
}

fn create_queue(catalog: &mut Catalog, name: Name) {
    let copies = ReplicationFactor { asked: None, default: 1 };
    apply(catalog, &CatalogCommand::PutQueue { name, config: QueueConfig::default(), copies });
}

fn catalog_with_queues() -> Catalog {
    let mut catalog = Catalog::default();
    let announced = BrokerRegistration {
        name: "b".to_owned(),
        client_url: "http://b:1".to_owned(),
        peer_url: "http://b:2".to_owned(),
        zone: String::new(),
        version: VERSION,
    };
    apply(&mut catalog, &CatalogCommand::Announce { node: NodeId(1), announced });
    for queue in QUEUES {
        create_queue(&mut catalog, queue.parse().unwrap());
    }
    catalog
}

fn is_accepted(catalog: &mut Catalog, command: &RoutingCommand) -> bool {
    let predicted = catalog.check_routing(command).ok();
    assert_eq!(catalog.apply(&command.payload(1)).ok(), predicted);
    predicted.is_some()
}

fn execute(step: Step, catalog: &mut Catalog, model: &mut Model) {
    match step {
        Step::Declare(name, spec) => {
            let is_equivalent =
                *model.exchanges.entry(name.clone()).or_insert(spec.clone()) == spec;
            assert_eq!(
                is_accepted(catalog, &RoutingCommand::Declare { name, spec }),
                is_equivalent
            );
        }
        Step::DeleteExchange(name, deletion) => {
            let is_allowed = deletion == Deletion::Always || !model.is_used(&name);
            if is_allowed {
                model.delete_exchange(&name);
            }
            assert_eq!(
                is_accepted(catalog, &RoutingCommand::Delete { name, deletion }),
                is_allowed
            );
        }
        Step::Bind(binding) => {
            let is_valid = model.bind(&binding);
            assert_eq!(is_accepted(catalog, &RoutingCommand::Bind(binding)), is_valid);
        }
        Step::Unbind(_) if model.bindings.is_empty() => {}
        Step::Unbind(index) => {
            let removed =
                model.bindings.iter().nth(index.index(model.bindings.len())).unwrap().clone();
            model.remove_bindings(&|binding| *binding == removed);
            assert!(is_accepted(catalog, &RoutingCommand::Unbind(removed)));
        }
        Step::ReplaceQueue(name) => {
            model.remove_bindings(&|binding| {
                binding.destination == Destination::Queue(name.clone())
            });
            apply(catalog, &CatalogCommand::DeleteQueue { name: name.clone() });
            create_queue(catalog, name);
        }
        Step::Restart => {
            let snapshot = catalog.snapshot()();
            *catalog = Catalog::default();
            catalog.restore(&snapshot).unwrap();
        }
        Step::Route { keys, headers } => {
            for exchange in EXCHANGES {
                let exchange = exchange.parse().unwrap();
                let routed = catalog.routing().route(&exchange, &keys, &|| headers.clone());
                assert_eq!(routed, model.route(&exchange, &keys, &headers), "{exchange}");
            }
        }
    }
}

proptest! {
    #[test]
    fn routing_table_matches_naive_model(steps in vec(step(), 1..120)) {
        let mut catalog = catalog_with_queues();
        let mut model = Model::default();
        for step in steps {
            execute(step, &mut catalog, &mut model);
            let table = catalog.routing();
            prop_assert!(table.bindings().map(AsRef::as_ref).eq(&model.bindings));
            let names = table.exchange_names();
            let declared = names.iter().filter(|name| !name.as_str().starts_with("amq."));
            prop_assert!(declared.eq(model.exchanges.keys()));
        }
    }
}
