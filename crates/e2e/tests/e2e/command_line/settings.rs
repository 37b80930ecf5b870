//! Changing one setting with the CLI leaves the others alone.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use serde_json::{Value, json};

use super::Cluster;

impl Cluster {
    /// Runs a command line that has no quoted arguments and returns its JSON output.
    fn line(&self, line: &str) -> Value {
        self.json(&line.split(' ').collect::<Vec<_>>())
    }
}

#[test]
fn queue_change_keeps_other_settings() {
    let cluster = Cluster::start(&["--only", "broker"]);
    let config = |line: &str| cluster.line(line)["config"].take();
    cluster.line("queue create dead");
    let mut expected = config(
        "queue create q --fifo --dead-letter dead --capacity 10 --capacity-bytes 99 \
         --retry-delays-ms 1,2",
    );
    assert_eq!(config("queue create q"), expected);
    expected["capacity"]["messages"] = json!(20);
    assert_eq!(config("queue create q --capacity 20"), expected);

    cluster.error(&["queue", "create", "q", "--dead-letter", "missing"]);
    assert_eq!(config("queue show q"), expected);

    let changed = config("queue create q --fifo=false --unset dead-letter --retry-initial-ms 7");
    assert_eq!((&changed["fifo"], &changed["dead_letter"]), (&Value::Null, &Value::Null));
    assert_eq!(changed["retry"]["initial_ms"], 7);
    assert_eq!(changed["capacity"], expected["capacity"]);
}

#[test]
fn topic_and_subscription_changes_keep_other_settings() {
    let cluster = Cluster::start(&["--only", "broker"]);
    cluster.line("topic create t --partitions 2 --retention-seconds 60");
    let topic = cluster.line("topic create t --retention-bytes 4096");
    assert_eq!(topic["retention"], json!({ "seconds": 60, "bytes": 4096 }));
    let topic = cluster.line("topic create t --unset retention-seconds");
    assert_eq!((&topic["partitions"], &topic["retention"]), (&json!(2), &json!({ "bytes": 4096 })));

    let config = |line: &str| cluster.line(line)["config"].take();
    let create = "sub create t s --start earliest --ordered-by-key --filter a=1 --filter b=2";
    let mut expected = config(create);
    assert_eq!(config(create), expected);
    expected["max_deliveries"] = json!(3);
    expected["filter"] = json!({ "b": "2", "c": "3" });
    assert_eq!(config("sub create t s --max-deliveries 3 --filter c=3 --unset filter.a"), expected);

    cluster.line("sub create t hook --push-url http://127.0.0.1:9/");
    assert_eq!(
        config("sub create t hook --max-deliveries 3")["push"]["url"],
        "http://127.0.0.1:9/"
    );
    assert_eq!(config("sub create t hook --unset push")["push"], Value::Null);

    let spec = cluster.data().join("spec.json");
    std::fs::write(&spec, "\u{feff}{\r\n\"max_deliveries\": 9\r\n}\r\n").unwrap();
    let replaced = cluster.json(&["sub", "create", "t", "s", "--spec", spec.to_str().unwrap()]);
    assert_eq!(replaced["config"]["max_deliveries"], 9);
    assert_eq!(replaced["config"]["filter"], Value::Null);
}

#[test]
fn route_method_and_instance_changes_keep_other_settings() {
    let cluster = Cluster::start(&["--only", "coordinator,gateway"]);
    let error = cluster.error(&["route", "put", "r", "--host", "shop"]);
    assert!(error.contains("requires --service or --to"), "{error}");
    cluster.line("route put r --path-prefix /r --to http://127.0.0.1:9 --strip-prefix --retries 1");
    cluster.line("route put r --service shop --timeout-ms 500");
    let route = cluster.line("route show r");
    assert_eq!((&route["service"], &route["endpoints"]), (&json!("shop"), &Value::Null));
    assert_eq!(route["policy"], json!({ "retries": 1, "timeout_ms": 500 }));
    assert_eq!(route["strip_prefix"], true);

    cluster.line("method put m --service shop --path /a --http-method GET --timeout-ms 500");
    let mut expected = cluster.line("method show m");
    cluster.line("method put m --path /b --idempotent=false");
    expected["path"] = json!("/b");
    expected["idempotent"] = json!(false);
    assert_eq!(cluster.line("method show m"), expected);

    let instance = |flags: &str| {
        cluster.line(&format!("service register shop a {flags}"));
        cluster.line("service show shop")["instances"][0].take()
    };
    instance("127.0.0.1 9 --tag blue --meta a=1 --ttl-seconds 600");
    let changed = instance("--meta b=2");
    assert_eq!(changed["meta"], json!({ "a": "1", "b": "2" }));
    assert_eq!(changed["check"], json!({ "ttl_seconds": 600 }));
    assert_eq!(instance("--http /health")["check"], json!({ "http": "/health" }));
    let changed = instance("--unset check");
    assert_eq!((&changed["check"], &changed["tags"]), (&Value::Null, &json!(["blue"])));
}

#[test]
fn server_without_patch_receives_merged_settings() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let view = r#"{"name":"q","config":{"fifo":true,"capacity":{"messages":10,"bytes":99}}}"#;
    let server = std::thread::spawn(move || {
        [("PATCH", 405), ("GET", 200), ("PUT", 200)]
            .map(|(method, status)| respond(&listener, method, status, view))
    });
    Cluster::new().line(&format!("--endpoint {endpoint}/broker queue create q --capacity 20"));
    let [patch, _, put] = server.join().unwrap();
    assert_eq!(patch, json!({ "capacity": { "messages": 20 } }));
    assert_eq!(put, json!({ "fifo": true, "capacity": { "messages": 20, "bytes": 99 } }));
}

/// Serves one request, which must have this method, and returns its body.
fn respond(listener: &TcpListener, method: &str, status: u16, body: &str) -> Value {
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    let lines = stream.by_ref().lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    assert_eq!(head[0], format!("{method} /broker/v1/queues/q HTTP/1.1"));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    let mut request = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut request).unwrap();
    let head = format!("HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}", body.len());
    write!(stream.get_mut(), "{head}\r\n\r\n{body}").unwrap();
    serde_json::from_slice(&request).unwrap_or_default()
}
