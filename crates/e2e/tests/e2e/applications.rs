//! Behavior that depends on the whole process: signals, and a gateway without a trace exporter.

use std::fs;

use testkit::{Signal, eventually};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use crate::node::{Node, ok};

#[tokio::test(flavor = "multi_thread")]
async fn every_service_survives_sighup() {
    for service in ["broker", "coordinator", "replica", "gateway"] {
        let mut node = Node::start(service).await;
        node.signal(Signal::HUP);
        eventually("the signal is handled", async || node.log().find("received SIGHUP")).await;
        ok(node.get("/readyz")).await;
        assert!(node.terminate().await.success(), "{}", node.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reopens_rotated_access_log() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("access.log");
    let gateway = Node::start_with("gateway", &format!("[access_log]\nfile = {log:?}")).await;
    fs::rename(&log, log.with_extension("1")).unwrap();
    gateway.signal(Signal::HUP);
    eventually("the new file has an entry", async || {
        gateway.get("/after").send().await.unwrap();
        fs::read_to_string(&log).ok()?.find("/after")
    })
    .await;
}

/// Accepts one request, and returns its trace context headers.
async fn trace_headers(application: &TcpListener) -> Vec<String> {
    let mut stream = BufReader::new(application.accept().await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).await.unwrap() > 0, "{head}");
    }
    stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await.unwrap();
    head.lines().filter(|line| line.starts_with("trace")).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_without_exporter_leaves_trace_context_unchanged() {
    let application = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = application.local_addr().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let route = format!("[routes.app]\nmatch.path_prefix = '/'\nendpoints = ['http://{address}']");
    fs::write(file.path(), route).unwrap();
    let gateway = Node::start_with("gateway", &format!("routes_file = {:?}", file.path())).await;
    let parent = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331";
    let sampled = format!("{parent}-01");
    let unsampled = format!("{parent}-00");
    for sent in [&[][..], &[&*sampled, "tracestate: a=b"], &[&unsampled], &["tracestate: invalid"]]
    {
        let headers = sent.iter().filter_map(|line| line.split_once(": "));
        let request =
            headers.fold(gateway.get("/a"), |request, (name, value)| request.header(name, value));
        let (_, mut received) = tokio::join!(ok(request), trace_headers(&application));
        received.sort();
        assert_eq!(received, sent);
    }
}
