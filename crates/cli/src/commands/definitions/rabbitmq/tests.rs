use super::*;

/// The output of `rabbitmqctl export_definitions`.
const CLUSTER: &str = include_str!("../../../../tests/fixtures/rabbitmq-4.2.5.json");
/// The response of `GET /api/definitions/shop` on the same server.
const VIRTUAL_HOST: &str = include_str!("../../../../tests/fixtures/rabbitmq-4.2.5-vhost.json");

fn try_import(text: &str, virtual_host: Option<&str>) -> Result<Import, FileError> {
    let document = Document::parse(text)?;
    assert!(is_definitions(&document));
    import(document, virtual_host)
}

fn labels(import: &Import) -> Vec<String> {
    let mut labels: Vec<_> = import.definitions.iter().map(ToString::to_string).collect();
    labels.sort();
    labels
}

fn settings<'a>(import: &'a Import, label: &str) -> &'a Value {
    &import.definitions.iter().find(|definition| definition.to_string() == label).unwrap().settings
}

/// Returns the arguments that `sections` add to the queue `q` with these arguments.
fn overrides(arguments: &Value, mut sections: Value) -> Value {
    sections["queues"] = json!([{ "name": "q", "arguments": arguments }]);
    let import = try_import(&sections.to_string(), None).unwrap();
    settings(&import, "queue q")["declare"]["overrides"].clone()
}

#[test]
fn cluster_export_maps_virtual_hosts_to_prefixes() {
    let import = try_import(CLUSTER, None).unwrap();
    let expected = [
        "binding amq.topic -> queue w1@host.celery.pidbox",
        "binding dlx -> queue failed",
        "binding orders -> queue billing",
        "binding shop.Shop:Carts -> queue shop.carts",
        "binding shop.amq.direct -> queue shop.carts",
        "exchange dlx",
        "exchange orders",
        "exchange shop.Shop:Carts",
        "queue audit",
        "queue billing",
        "queue failed",
        "queue shop.carts",
        "queue w1@host.celery.pidbox",
    ];
    assert_eq!(labels(&import), expected);
    let exchange = json!({
        "type": "headers",
        "alternate_exchange": "shop.amq.fanout",
        "arguments": { "x-quartet-virtual-host": "shop" },
    });
    assert_eq!(settings(&import, "exchange shop.Shop:Carts"), &exchange);
    assert_eq!(settings(&import, "queue shop.carts")["declare"]["namespace"], "shop.");
    let from_policies = json!({ "x-dead-letter-exchange": "dlx", "x-max-length": 1000 });
    assert_eq!(settings(&import, "queue billing")["declare"]["overrides"], from_policies);
}

#[test]
fn cluster_export_names_every_omission_without_credentials() {
    let Omissions(omissions) = try_import(CLUSTER, None).unwrap().omissions;
    let mut names: Vec<_> =
        omissions.iter().map(|omission| format!("{} {}", omission.kind, omission.name)).collect();
    names.sort();
    let expected = [
        "binding archive -> audit",
        "binding orders -> archive",
        "binding orders -> clicks",
        "binding shards -> audit",
        "exchange shards",
        "federation-upstream east",
        "permissions of app in shop",
        "permissions of guest in /",
        "permissions of guest in shop",
        "policy dead-letters",
        "policy federate",
        "queue clicks",
        "shovel drain",
        "topic permissions of app in shop",
        "user app",
        "user guest",
        "vhost-limits shop.limits",
    ];
    assert_eq!(names, expected);
    let text = json!(omissions).to_string();
    assert!(text.contains("cannot translate federation-upstream-set"), "{text}");
    assert!(CLUSTER.contains("hunter2") && !text.contains("hunter2"), "{text}");
}

#[test]
fn export_of_one_virtual_host_keeps_its_prefix_unless_flag_overrides_it() {
    for (flag, queue) in [(None, "shop.carts"), (Some("/"), "carts"), (Some("eu"), "eu.carts")] {
        let labels = labels(&try_import(VIRTUAL_HOST, flag).unwrap());
        assert!(labels.contains(&format!("queue {queue}")), "{labels:?}");
    }
}

#[test]
fn only_matching_policy_with_highest_priority_applies() {
    let policy = |priority: i64, pattern: &str, apply_to: &str| {
        let definition = json!({ "message-ttl": priority });
        json!({ "pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition })
    };
    let mut other_host = policy(6, ".*", "all");
    other_host["vhost"] = "other".into();
    let policies = [
        policy(1, ".*", "all"),
        policy(2, r"^(?!amq\.)", "classic_queues"),
        policy(3, "^x", "queues"),
        policy(4, ".*", "exchanges"),
        policy(5, ".*", "quorum_queues"),
        other_host,
    ];
    let sections = json!({ "policies": policies });
    assert_eq!(overrides(&json!({}), sections.clone()), json!({ "x-message-ttl": 2 }));
    let quorum = json!({ "x-queue-type": "quorum" });
    assert_eq!(overrides(&quorum, sections), json!({ "x-message-ttl": 5 }));
}

#[test]
fn quorum_type_of_virtual_host_reaches_broker() {
    let sections = json!({ "vhosts": [{ "name": "/", "default_queue_type": "quorum" }] });
    assert_eq!(overrides(&json!({}), sections), json!({ "x-queue-type": "quorum" }));
}

#[test]
fn lowest_limit_counts_and_other_arguments_precede_policy() {
    let definition = json!({
        "max-length": 5, "message-ttl": 50, "dead-letter-exchange": "b", "delivery-limit": 3,
    });
    let sections = json!({ "policies": [{ "pattern": "", "definition": definition }] });
    let arguments =
        json!({ "x-max-length": 9, "x-message-ttl": 10, "x-dead-letter-exchange": "a" });
    assert_eq!(overrides(&arguments, sections), json!({ "x-max-length": 5 }));
}

#[test]
fn policy_sets_alternate_exchange_unless_argument_does() {
    let exchange = |name: &str, arguments: Value| json!({ "name": name, "type": "direct", "vhost": "v", "arguments": arguments });
    let file = json!({
        "exchanges": [
            exchange("a", json!({})),
            exchange("b", json!({ "alternate-exchange": "own" })),
            exchange("c", json!({})),
        ],
        "policies": [{ "vhost": "v", "pattern": "^(a|b)$", "definition": { "alternate-exchange": "c" } }],
    });
    let import = try_import(&file.to_string(), None).unwrap();
    for (name, alternate, is_from_policy) in
        [("a", Some("v.c"), true), ("b", Some("v.own"), false), ("c", None, false)]
    {
        let settings = settings(&import, &format!("exchange v.{name}"));
        assert_eq!(settings["alternate_exchange"].as_str(), alternate, "{name}");
        assert_eq!(settings["arguments"][POLICY_ALTERNATE_ARGUMENT] == true, is_from_policy);
    }
    assert!(import.omissions.0.is_empty(), "{:?}", import.omissions);
}

#[test]
fn policy_is_omission_if_it_can_match_resource_that_import_does_not_keep() {
    let ttl = json!({ "message-ttl": 1 });
    let alternate = json!({ "alternate-exchange": "x" });
    for (pattern, definition, expected) in [
        ("^q$", &ttl, None),
        (".*", &json!({ "queue-mode": "lazy" }), None),
        ("^q", &ttl, Some("queues that clients declare later")),
        ("^(q|absent)$", &ttl, Some("queues that clients declare later")),
        ("^temporary$", &ttl, Some("queues that clients declare later")),
        ("^q$", &json!({ "expires": 1 }), Some("queues that clients declare later")),
        ("^x", &alternate, Some("exchanges that clients declare later")),
        (r"^amq\.topic$", &alternate, Some("built-in exchanges")),
        ("^q$", &json!({ "ha-mode": "all" }), Some("cannot translate ha-mode")),
    ] {
        let file = json!({
            "queues": [{ "name": "q" }, { "name": "temporary", "auto_delete": true }],
            "exchanges": [{ "name": "x", "type": "direct" }],
            "policies": [{ "pattern": pattern, "definition": definition }],
        });
        let Omissions(omissions) = try_import(&file.to_string(), None).unwrap().omissions;
        match expected {
            Some(reason) => assert!(omissions[0].reason.contains(reason), "{omissions:?}"),
            None => assert!(omissions.is_empty(), "{omissions:?}"),
        }
    }
}

#[test]
fn policy_adds_replicas_but_removes_none() {
    let policy =
        |definition: Value| json!({ "policies": [{ "pattern": "", "definition": definition }] });
    let five = json!({ "x-quorum-initial-group-size": 5 });
    let quorum = json!({ "x-queue-type": "quorum" });
    assert_eq!(overrides(&quorum, policy(json!({ "target-group-size": 5 }))), five);
    assert_eq!(overrides(&quorum, policy(json!({ "target-group-size": 1 }))), Value::Null);
    let mirrored = policy(json!({ "ha-mode": "exactly", "ha-params": 5 }));
    assert_eq!(overrides(&json!({}), mirrored), five);
}

#[test]
fn handwritten_file_may_omit_fields_and_bind_existing_queue() {
    let file = json!({
        "users": null,
        "exchanges": [{ "name": "x", "type": "fanout", "arguments": [] }],
        "bindings": [{ "source": "x", "destination": "q", "destination_type": "queue" }],
    });
    let import = try_import(&file.to_string(), None).unwrap();
    assert_eq!(labels(&import), ["binding x -> queue q", "exchange x"]);
}

#[test]
fn delayed_and_selector_exchanges_are_imported_with_their_bindings() {
    let delayed = |name: &str, rule: &str| json!({ "name": name, "type": "x-delayed-message", "arguments": { "x-delayed-type": rule } });
    let selecting = json!({ "name": "jms", "type": "x-jms-topic" });
    let file = json!({
        "exchanges": [delayed("later", "topic"), delayed("hashed", "x-consistent-hash"), selecting],
        "bindings": [{ "source": "later", "destination": "jms", "destination_type": "exchange" }],
    });
    let import = try_import(&file.to_string(), None).unwrap();
    assert_eq!(
        labels(&import),
        ["binding later -> exchange jms", "exchange jms", "exchange later"]
    );
    let Omissions(omissions) = import.omissions;
    let names: Vec<_> = omissions.iter().map(|omission| &omission.name).collect();
    assert_eq!(names, ["hashed"]);
}

#[test]
fn dead_letters_to_plugin_exchange_are_named() {
    let file = json!({
        "exchanges": [{ "name": "later", "type": "x-consistent-hash" }],
        "queues": [{ "name": "q", "arguments": { "x-dead-letter-exchange": "later" } }],
    });
    let Omissions(omissions) = try_import(&file.to_string(), None).unwrap().omissions;
    let names: Vec<_> = omissions.iter().map(|omission| &omission.name).collect();
    assert_eq!(names, ["later", "queue q"]);
}

#[test]
fn invalid_entry_is_rejected_with_its_line() {
    for (entries, flag, message) in [
        (r#"{"name": "a", "durable": "yes"}"#, None, "`a` in queues: invalid type"),
        (r#"{"vhost": "/"}"#, None, "entry 1 of queues: missing field `name`"),
        (r#"{"name": "a"}, {"name": "a"}"#, None, "queue a is defined twice"),
        (r#"{"name": "v.a"}, {"name": "a", "vhost": "v"}"#, None, "the virtual hosts `/` and `v`"),
        (r#"{"name": "a", "vhost": "v"}"#, Some("w"), "`a` in queues: it belongs to"),
    ] {
        let error = try_import(&format!("{{\"queues\": [\n{entries}]}}"), flag).err().unwrap();
        assert!(error.line == 2 && error.message.starts_with(message), "{entries}: {error:?}");
    }
}
