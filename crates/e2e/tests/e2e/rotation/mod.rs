//! Replacement of the certificates, the CA and the tokens of running programs.

mod secrets;

use std::cell::Cell;
use std::process::Command;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Certificate, Client, RequestBuilder};
use serde_json::json;
use testkit::{Process, Signal, binary, eventually, free_ports};

use self::secrets::{Ca, Secrets, USER_TOKEN, leaf};
use crate::node::{LONG_ELECTION_TIMEOUT, Node, REQUEST_TIMEOUT, prepared_replicas, prepared_trio};

const RELOAD_FAILED: &str = "reload failed";

fn url(node: &Node, path: &str) -> String {
    format!("https://127.0.0.1:{}{path}", node.port())
}

/// Returns a client that opens a new connection for each request.
fn client_trusting(cas: &[&Ca]) -> Client {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, format!("Bearer {USER_TOKEN}").parse().unwrap());
    let mut builder = Client::builder().no_proxy().http1_only().pool_max_idle_per_host(0);
    for ca in cas {
        builder = builder.add_root_certificate(Certificate::from_pem(ca.pem.as_bytes()).unwrap());
    }
    builder.default_headers(headers).timeout(REQUEST_TIMEOUT).build().unwrap()
}

/// Sends a request once, and returns the body of a successful response.
async fn send(request: RequestBuilder) -> Result<String, String> {
    let response = request.send().await.map_err(|error| format!("{error:?}"))?;
    let status = response.status();
    let url = response.url().clone();
    let body = response.text().await.map_err(|error| format!("{error:?}"))?;
    if status.is_success() { Ok(body) } else { Err(format!("{url}: {status} {body}")) }
}

async fn until_body(client: &Client, url: &str, is_expected: impl Fn(&str) -> bool) {
    eventually(&format!("{url} has the expected body"), async || {
        match send(client.get(url)).await {
            Ok(body) if is_expected(&body) => Ok(()),
            Ok(body) | Err(body) => Err(body),
        }
    })
    .await;
}

async fn reload_until(client: &Client, nodes: &[Node], has_metrics: impl Fn(&str) -> bool) {
    for node in nodes {
        node.signal(Signal::HUP);
        until_body(client, &url(node, "/metrics"), &has_metrics).await;
    }
}

/// Prepares three nodes of each stateful service, followed by a gateway.
fn prepared_cluster(secrets: &Secrets) -> Vec<Node> {
    let secure = format!("secrets_dir = {:?}", secrets.path());
    let mut nodes = Vec::from(prepared_trio("coordinator", LONG_ELECTION_TIMEOUT, &secure));
    let endpoints: Vec<_> = nodes.iter().map(|node| url(node, "")).collect();
    let registered = format!("{secure}\ncoordinator.endpoints = {endpoints:?}");
    nodes.extend(prepared_trio("broker", LONG_ELECTION_TIMEOUT, &registered));
    for mut replica in prepared_replicas("failover = 'manual'", &registered) {
        replica.set_settings(replica.settings().replace("http://", "https://"));
        nodes.push(replica);
    }
    nodes.push(Node::prepared("gateway", &registered));
    nodes
}

/// Writes to each service through the gateway, and submits an asynchronous call. Returns the URL of its result.
async fn write_to_all(client: &Client, gateway: &str) -> Result<String, String> {
    send(client.put(format!("{gateway}/coordinator/v1/kv/color")).body("blue")).await?;
    send(client.put(format!("{gateway}/replica/v1/kv/color")).body("blue")).await?;
    send(client.put(format!("{gateway}/broker/v1/queues/jobs"))).await?;
    send(client.post(format!("{gateway}/broker/v1/queues/jobs/messages")).body("job")).await?;
    let call = json!({ "method": "kv.put", "data": { "key": "shape", "value": "round" } });
    let request = client.post(format!("{gateway}/v1/rpc")).header("prefer", "respond-async");
    let stored = request.json(&call).send().await.map_err(|error| format!("{error:?}"))?;
    match stored.headers().get("location") {
        Some(location) => Ok(format!("{gateway}{}", location.to_str().unwrap())),
        None => Err(format!("the call was not stored: {}", stored.status())),
    }
}

async fn until_call_succeeds(client: &Client, result: &str) {
    until_body(client, result, |body| body.contains("\"ok\"")).await;
}

async fn rotate(client: &Client, nodes: &[Node], secrets: &Secrets, [old, new]: [&Ca; 2]) {
    secrets.accept(&["qt_old", "qt_new"]);
    secrets.write("ca.pem", &format!("{}{}", old.pem, new.pem));
    reload_until(client, nodes, |text| {
        text.matches("new-ca").count() == text.matches("old-ca").count()
    })
    .await;
    for node in nodes {
        let request = || client.get(url(node, "/metrics")).bearer_auth("qt_new");
        eventually("the new token is accepted", async || send(request()).await).await;
    }

    secrets.present("qt_new");
    secrets.issue(new, &leaf("second"));
    reload_until(client, nodes, |text| !text.contains("name=\"first\"")).await;

    secrets.write("ca.pem", &new.pem);
    reload_until(client, nodes, |text| !text.contains("old-ca")).await;
    secrets.accept(&["qt_new"]);
    for node in nodes {
        node.signal(Signal::HUP);
        let request = || client.get(url(node, "/metrics")).bearer_auth("qt_old");
        eventually("the old token is rejected", async || send(request()).await.is_err()).await;
    }
}

#[tokio::test]
async fn certificates_ca_and_tokens_rotate_under_load() {
    let [old, new] = ["old-ca", "new-ca"].map(Ca::new);
    let secrets = Secrets::new(&old);
    let client = client_trusting(&[&old, &new]);
    let mut nodes = prepared_cluster(&secrets);
    nodes.iter_mut().for_each(Node::spawn);
    for node in &nodes {
        until_body(&client, &url(node, "/readyz"), |_| true).await;
    }
    let gateway = url(nodes.last().unwrap(), "");
    let first =
        eventually("all services work", async || write_to_all(&client, &gateway).await).await;
    until_call_succeeds(&client, &first).await;

    let is_done = Cell::new(false);
    let load = Box::pin(async {
        let mut results = Vec::new();
        while !is_done.get() {
            results.push(write_to_all(&client, &gateway).await.unwrap());
        }
        results.push(write_to_all(&client, &gateway).await.unwrap());
        results
    });
    let rotation = Box::pin(async {
        rotate(&client, &nodes, &secrets, [&old, &new]).await;
        is_done.set(true);
    });
    let (results, ()) = tokio::join!(load, rotation);
    for result in results {
        until_call_succeeds(&client, &result).await;
    }

    // A rolling restart makes the remaining nodes and the gateway open new connections.
    let client = client_trusting(&[&new]);
    for node in nodes.iter_mut().filter(|node| node.service() != "gateway") {
        node.terminate().await;
        node.spawn();
        until_body(&client, &url(node, "/readyz"), |_| true).await;
    }
    let last =
        eventually("all services work", async || write_to_all(&client, &gateway).await).await;
    until_call_succeeds(&client, &last).await;
    // The gateway still watches the coordinator.
    let method = json!({ "service": "broker", "path": "/v1/queues/jobs/purge" });
    let request = || client.put(format!("{gateway}/v1/methods/empty-jobs")).json(&method);
    eventually("the method is stored", async || send(request()).await).await;
    until_body(&client, &format!("{gateway}/v1/methods"), |body| body.contains("empty-jobs")).await;
}

async fn lone_coordinator(client: &Client, secrets: &Secrets) -> [Node; 1] {
    let mut node = Node::prepared("coordinator", &format!("secrets_dir = {:?}", secrets.path()));
    node.spawn();
    until_body(client, &url(&node, "/readyz"), |_| true).await;
    [node]
}

#[tokio::test]
async fn bad_file_is_reported_once_and_replaces_nothing() {
    let ca = Ca::new("ca");
    let other = Ca::new("bad");
    let secrets = Secrets::new(&ca);
    let client = client_trusting(&[&ca]);
    let nodes = lone_coordinator(&client, &secrets).await;
    let issue = |change: fn(&mut CertificateParams)| {
        let mut parameters = leaf("bad");
        change(&mut parameters);
        secrets.issue(&ca, &parameters);
    };
    let faults: [&dyn Fn(); 9] = [
        &|| issue(|bad| bad.not_after = date_time_ymd(2001, 1, 1)),
        &|| issue(|bad| bad.not_before = date_time_ymd(2900, 1, 1)),
        &|| issue(|bad| bad.subject_alt_names.truncate(1)),
        &|| issue(|bad| bad.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth)),
        &|| issue(|bad| bad.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth)),
        &|| secrets.issue(&other, &leaf("bad")),
        &|| secrets.write("node.pem", &other.pem),
        &|| secrets.write("node.key", ""),
        &|| secrets.write("ca.pem", &other.pem),
    ];
    let is_failing = |text: &str| text.contains("file_reload_failing{setting=\"peer_tls\"} 1");
    for (index, fault) in faults.into_iter().enumerate() {
        fault();
        reload_until(&client, &nodes, is_failing).await;
        nodes[0].signal(Signal::HUP);
        let metrics = send(client.get(url(&nodes[0], "/metrics"))).await.unwrap();
        assert!(!metrics.contains("name=\"bad\""), "fault {index}");
        let name = format!("good-{index}");
        secrets.write("ca.pem", &ca.pem);
        secrets.issue(&ca, &leaf(&name));
        reload_until(&client, &nodes, |text| text.contains(&name) && !is_failing(text)).await;
    }
    let log = nodes[0].log();
    let failures = log.lines().filter(|line| line.contains(RELOAD_FAILED));
    assert_eq!(failures.filter(|line| line.contains("has expired")).count(), 1, "{log}");
}

#[tokio::test]
async fn archiver_follows_its_secrets_directory() {
    let [old, new] = ["old-ca", "new-ca"].map(Ca::new);
    let secrets = Secrets::new(&old);
    let client = client_trusting(&[&old, &new]);
    let mut nodes = lone_coordinator(&client, &secrets).await;
    let directory = tempfile::tempdir().unwrap();
    let [port] = free_ports();
    let mut command = Command::new(binary("quartet-backup"));
    command.args([
        "run",
        "--endpoint",
        &url(&nodes[0], ""),
        "--listen",
        &format!("127.0.0.1:{port}"),
    ]);
    command.arg("--to").arg(directory.path().join("archive"));
    command.arg("--secrets-dir").arg(secrets.path());
    let _archiver = Process::spawn("archiver", &mut command, directory.path().join("log")).unwrap();
    let metrics = format!("http://127.0.0.1:{port}/metrics");
    until_body(&client, &metrics, |text| text.contains("archiver_bases_total 1")).await;

    secrets.write("archive.token", "");
    let failing = "file_reload_failing{setting=\"--token-file\"} 1";
    until_body(&client, &metrics, |text| text.contains(failing)).await;

    nodes[0].terminate().await;
    secrets.accept(&["qt_new"]);
    secrets.present("qt_new");
    secrets.issue(&new, &leaf("second"));
    secrets.write("ca.pem", &new.pem);
    until_body(&client, &metrics, |text| text.contains("new-ca") && !text.contains(failing)).await;
    let stored = |text: &str| {
        let series = "archiver_stored_bytes_total{kind=\"changes\"}";
        text.lines().find(|line| line.starts_with(series)).map(str::to_owned)
    };
    let before = stored(&send(client.get(&metrics)).await.unwrap());
    nodes[0].spawn();
    let request = || client.put(url(&nodes[0], "/v1/kv/color")).body("blue");
    eventually("the key is written", async || send(request()).await).await;
    until_body(&client, &metrics, |text| stored(text) != before).await;
}
