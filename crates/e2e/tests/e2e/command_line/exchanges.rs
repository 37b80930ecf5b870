//! `quartet exchange`, and exchanges and RabbitMQ's definitions in `quartet apply`.

use serde_json::json;

use super::Cluster;

const QUEUE: &str = "w1@host/celery pidbox";

fn start_broker() -> Cluster {
    Cluster::start(&["--only", "broker"])
}

fn export(cluster: &Cluster) -> String {
    cluster.ok(&["export", "--only", "broker"])
}

fn apply(cluster: &Cluster, text: &str) -> String {
    let path = cluster.data().join("definitions");
    std::fs::write(&path, text).unwrap();
    cluster.ok(&["apply", "-f", path.to_str().unwrap()])
}

#[test]
fn message_is_routed_and_streamed_through_gateway() {
    let cluster = Cluster::start(&["--only", "coordinator,broker,gateway"]);
    let gateway = format!("--endpoint=127.0.0.1:{}", cluster.port(8080));
    let run = |arguments: &[&str]| cluster.json(&[&[gateway.as_str()], arguments].concat());
    cluster.until(&[&gateway, "queue", "create", QUEUE, "--max-length", "5"]);
    run(&["exchange", "create", "a/b", "--type", "topic"]);
    assert_eq!(run(&["exchange", "create", "a/b", "--durable=false"])["type"], "topic");
    let binding = ["a/b", "--queue", QUEUE, "--key", "order.#"];
    run(&[&["exchange", "bind"], &binding[..]].concat());
    assert_eq!(run(&["queue", "bindings", QUEUE])["bindings"][0]["source"], "a/b");

    let publish = ["exchange", "publish", "a/b", "{\n\"order\": 7}", "--key", "order.paid"];
    assert_eq!(run(&publish)["queues"], json!([QUEUE]));
    let delivery = run(&["queue", "stream", QUEUE, "--max", "1", "--ack"]);
    assert_eq!(delivery["data"], json!({ "order": 7 }));
    let queue = run(&["queue", "show", QUEUE]);
    assert_eq!(queue["stats"]["acked"], 1);
    assert_eq!(queue["options"]["length_limit"]["messages"], 5);
    assert!(run(&["queue", "create", QUEUE, "--unset", "max-length"])["options"].is_null());

    cluster.error(&["exchange", "rm", "a/b", "--if-unused"]);
    run(&[&["exchange", "unbind"], &binding[..]].concat());
    assert_eq!(run(&[&publish[..], &["--allow-incomplete"]].concat())["unroutable"], 1);
    cluster.error(&publish);
    cluster.error(&[&publish[..], &["--mandatory"]].concat());
}

#[test]
fn invalid_binding_changes_nothing_and_names_its_line() {
    let cluster = start_broker();
    let path = cluster.data().join("shop.toml");
    std::fs::write(&path, "[exchanges.x]\n[queues.q]\n[[bindings.x]]\ndestination = 'gone'")
        .unwrap();
    let error = cluster.error(&["apply", "-f", path.to_str().unwrap()]);
    assert!(error.contains("shop.toml:3: binding x -> queue gone: queue `gone`"), "{error}");
    assert_eq!(export(&cluster), "");
}

#[test]
fn rabbitmq_export_is_imported_once_and_survives_export_and_apply() {
    const DEFINITIONS: &str = include_str!("../../../../cli/tests/fixtures/rabbitmq-4.2.5.json");
    const FORWARDING: &str = "[topics.t]\n[subscriptions.t.s]\nforward.exchange = 'orders'\n\
                              [[bindings.'amq.headers']]\ndestination_type = 'topic'\n\
                              destination = 't'\narguments = '{\"region\": null}'";
    let cluster = start_broker();
    let path = cluster.data().join("rabbitmq.json");
    std::fs::write(&path, DEFINITIONS).unwrap();
    let import = ["apply", "-f", path.to_str().unwrap(), "--allow-incomplete"];
    let error = cluster.error(&import[..3]);
    assert!(error.contains("queue clicks") && error.contains("nothing was changed"), "{error}");
    assert_eq!(export(&cluster), "");
    cluster.ok(&import);
    let again = cluster.ok(&import);
    assert!(again.starts_with("0 created, 0 updated"), "{again}");
    apply(&cluster, FORWARDING);

    let routing = cluster.json(&["exchange", "publish", "orders", "7", "--key", "order.eu.paid"]);
    assert_eq!(routing["queues"], json!(["billing"]));
    let billing = cluster.json(&["queue", "show", "billing"]);
    assert_eq!(billing["options"]["dead_letter_exchange"]["exchange"], "dlx");

    let exported = export(&cluster);
    let again = apply(&cluster, &exported);
    assert!(again.starts_with("0 created, 0 updated"), "{again}");
    let empty = start_broker();
    apply(&empty, &exported);
    assert_eq!(export(&empty), exported);
}
