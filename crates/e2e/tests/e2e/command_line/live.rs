//! `quartet live`, and with it the live subjects of the `client` crate, through the gateway.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use serde_json::{Value, json};

use super::Cluster;

/// A command that has subscribed. It is killed on drop.
struct Subscriber(Child);

impl Subscriber {
    fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        let mut command = cluster.command(arguments);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
        let subscriber = Self(child);
        assert!(line.starts_with("subscribed to"), "{line}");
        subscriber
    }

    /// Waits until the command has succeeded, and returns its output.
    fn finish(mut self) -> String {
        let output = std::io::read_to_string(self.0.stdout.take().unwrap()).unwrap();
        assert!(self.0.wait().unwrap().success());
        output
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn messages_and_replies_pass_through_gateway() {
    let cluster = Cluster::start(&["--only", "coordinator,broker,gateway"]);
    let gateway = format!("--endpoint=127.0.0.1:{}", cluster.port(8080));
    let live = |arguments: &[&'static str]| [&[gateway.as_str(), "live"], arguments].concat();
    cluster.until(&live(&["ls"]));

    let subscribe = live(&["subscribe", "a.*", "--max", "1", "--output", "json"]);
    let subscriber = Subscriber::start(&cluster, &subscribe);
    assert_eq!(cluster.json(&live(&["ls"]))["subscriptions"][0]["pattern"], "a.*");
    cluster.ok(&live(&["publish", "a.é/?", "one\ntwo", "-H", "Id=1", "-H", "Id=a:b"]));
    let message: Value = serde_json::from_str(&subscriber.finish()).unwrap();
    assert_eq!([&message["subject"], &message["data"]], ["a.é/?", "one\ntwo"]);
    assert_eq!(message["headers"]["Id"], json!(["1", "a:b"]));
    assert!(cluster.error(&live(&["request", "b"])).contains("no responders"));

    let script = r#"[ "$LIVE_SUBJECT" = b.good ] && cat && printf '\377'"#;
    let reply = live(&["reply", "b.*", "--max", "2", "--", "sh", "-c", script]);
    let responder = Subscriber::start(&cluster, &reply);
    assert_eq!(cluster.run(&live(&["request", "b.good", "x", "--wait", "60"])).stdout, b"x\xff");
    let error = cluster.error(&live(&["request", "b.bad", "--wait", "60"]));
    assert!(error.contains("reports error 500"), "{error}");
    assert_eq!(responder.finish(), "b.good  x\nb.bad  \n");

    // A responder that never replies must not open the gateway's circuit breaker of the broker.
    let _silent = Subscriber::start(&cluster, &live(&["subscribe", "c"]));
    for _ in 0..10 {
        let error = cluster.error(&live(&["request", "c", "--wait", "0.01"]));
        assert!(error.contains("no reply arrived in time"), "{error}");
    }
}
