//! Authentication and authorization on every documented path of every service, peer mTLS, and the
//! audit log.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tempfile::TempDir;
use testkit::{binary, eventually};
use tokio::process::Command;

use crate::node::{LONG_ELECTION_TIMEOUT, Node, ok, replicas_with_tls, trio_with_tls};

/// Paths that expose no user data and need no token.
const OPEN: [(&str, &str); 3] =
    [("coordinator", "/v1/cluster"), ("coordinator", "/version"), ("gateway", "/v1/cluster")];
/// Paths that are authorized by the names in the request, not by the path.
const AUTHORIZED_BY_CONTENT: [(&str, &str); 14] = [
    ("broker", "/"),
    ("broker", "/api/queues"),
    ("broker", "/v1/plan"),
    ("replica", "/v1/batch"),
    ("replica", "/v1/batch/get"),
    ("replica", "/v1/slots"),
    ("gateway", "/v1/rpc"),
    ("gateway", "/v1/rpc/{id}"),
    ("coordinator", "/v1/txn"),
    // A lease without keys belongs to no prefix.
    ("coordinator", "/v1/leases"),
    ("coordinator", "/v1/leases/{id}"),
    ("coordinator", "/v1/leases/{id}/keepalive"),
    ("coordinator", "/v1/kv"),
    ("coordinator", "/v1/watch"),
];

/// A tokens file, managed with `quartet token`.
pub(crate) struct Tokens(TempDir);

impl Tokens {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    pub(crate) fn file(&self) -> std::path::PathBuf {
        self.0.path().join("tokens.toml")
    }

    pub(crate) async fn make(&self, arguments: &[&str]) -> String {
        make(&self.file(), arguments).await
    }

    /// Starts a service that requires these tokens.
    async fn start_node(&self, service: &'static str) -> Node {
        Node::start_with(service, &format!("[auth]\ntokens_file = {:?}", self.file())).await
    }
}

async fn make(file: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(binary("quartet"));
    command.args(["token", "new"]).args(arguments).arg("--file").arg(file);
    let output = command.output().await.expect("quartet runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("a token is text").trim().to_owned()
}

/// Returns the method, pattern and concrete path of every documented operation, with `name` for
/// each path parameter.
async fn paths(node: &Node, name: &str) -> Vec<(Method, String, String)> {
    let document: Value = node.get("/openapi.json").send().await.unwrap().json().await.unwrap();
    let mut found = Vec::new();
    for (pattern, methods) in document["paths"].as_object().expect("the document has paths") {
        let parts = pattern.split('/').map(|part| if part.contains('{') { name } else { part });
        let path = parts.collect::<Vec<_>>().join("/");
        for method in methods.as_object().expect("a path has methods").keys() {
            let method = method.to_uppercase().parse();
            found.push((method.expect("a method"), pattern.clone(), path.clone()));
        }
    }
    found
}

async fn status_of(node: &Node, method: &Method, path: &str, token: Option<&str>) -> StatusCode {
    let request = node.client().request(method.clone(), node.url(path));
    // Only the status is read, so an endless event stream does not block.
    let request = request.header("content-type", "application/json").body("{}");
    let request = match token {
        Some(token) => request.bearer_auth(token),
        None => request,
    };
    request.send().await.expect("the node responds").status()
}

#[tokio::test]
async fn every_path_requires_authorized_token() {
    let tokens = Tokens::new();
    let roles = ["--role", "read,write,consume,admin"];
    let theirs = tokens.make(&["theirs", "--prefix", "theirs.", roles[0], roles[1]]).await;
    let all = tokens.make(&["all", "--role", "admin"]).await;
    for service in ["coordinator", "broker", "replica", "gateway"] {
        let node = tokens.start_node(service).await;
        let mut checked = 0;
        for (method, pattern, path) in paths(&node, "mine").await {
            let case = format!("{method} {path} of the {service}");
            let operation = ["/livez", "/readyz", "/healthz", "/docs", "/openapi.json", "/version"];
            if OPEN.contains(&(service, &pattern))
                || operation.iter().any(|open| pattern.starts_with(open))
                // The etcd-compatible API has its own error format and its own test below.
                || pattern.starts_with("/v3/")
                || pattern == "/health"
            {
                continue;
            }
            checked += 1;
            assert_eq!(status_of(&node, &method, &path, None).await, 401, "{case}");
            // Credentials are checked before options.
            let unsupported = format!("{path}?where=1&up_to=1&at=1");
            assert_eq!(status_of(&node, &method, &unsupported, None).await, 401, "{case}");
            // Repeated failures are rate limited.
            let unknown = status_of(&node, &method, &path, Some("qt_unknown")).await;
            assert!(matches!(unknown.as_u16(), 401 | 429), "{case}: {unknown}");
            if AUTHORIZED_BY_CONTENT.contains(&(service, &pattern)) {
                continue;
            }
            let denied = status_of(&node, &method, &path, Some(&theirs)).await;
            match service {
                // The coordinator parses the request before it authorizes it, so it may return 400.
                "coordinator" => assert!(denied.is_client_error(), "{case}: {denied}"),
                _ => assert_eq!(denied, 403, "{case}"),
            }
        }
        assert!(checked > 3, "{service} describes only {checked} paths that require a token");
        let key = if service == "gateway" { "/v1/upstreams" } else { "/metrics" };
        assert_eq!(status_of(&node, &Method::GET, key, Some(&all)).await, 200, "{service}");
    }
}

/// The calls that need no token. A watch reports its rejection inside the stream.
const FREE: [&str; 5] = [
    "/v3/watch",
    "/v3/cluster/member/list",
    "/v3/maintenance/status",
    "/v3/maintenance/alarm",
    "/v3/auth/authenticate",
];

/// The etcd-compatible API reports a missing token with etcd's error message.
#[tokio::test]
async fn every_etcd_call_requires_user() {
    let tokens = Tokens::new();
    tokens.make(&["other", "--role", "admin"]).await;
    let node = tokens.start_node("coordinator").await;
    let body = r#"{"key":"YQ==","name":"YQ==","ID":"1","revision":"1","leader":{"name":"YQ==","key":"YQ=="},"perm":{"key":"YQ=="}}"#;
    let calls = paths(&node, "").await.into_iter().map(|(_, path, _)| path);
    let calls: Vec<_> = calls.filter(|path| path.starts_with("/v3/")).collect();
    assert!(FREE.iter().all(|free| calls.iter().any(|call| call == free)), "{calls:?}");
    for call in calls.iter().filter(|call| !FREE.contains(&call.as_str())) {
        for path in [call.clone(), call.replace("/v3/", "/v3beta/")] {
            let response = node.post(&path).body(body).send().await.unwrap();
            let text = response.text().await.unwrap();
            assert!(text.contains("user name is empty"), "{path}: {text}");
        }
    }
}

#[tokio::test]
async fn names_in_request_bodies_are_authorized() {
    let tokens = Tokens::new();
    let mine =
        tokens.make(&["mine", "--role", "read,write,consume,admin", "--prefix", "mine."]).await;

    let replica = tokens.start_node("replica").await;
    let batch = async |key: &str| {
        let body = format!(r#"{{"operations":[{{"op":"put","key":"{key}","value":"1"}}]}}"#);
        let request = replica.post("/v1/batch").bearer_auth(&mine).body(body);
        request.header("content-type", "application/json").send().await.unwrap().status()
    };
    assert_eq!(batch("mine.a").await, 200);
    assert_eq!(batch("yours.a").await, 403);

    let coordinator = tokens.start_node("coordinator").await;
    let txn = async |key: &str| {
        let body = format!(r#"{{"then":[{{"put":{{"key":"{key}","value":"1"}}}}]}}"#);
        let request = coordinator.post("/v1/txn").bearer_auth(&mine).body(body);
        request.header("content-type", "application/json").send().await.unwrap().status()
    };
    assert_eq!(txn("mine.a").await, 200);
    assert_eq!(txn("yours.a").await, 403);
    let list = async |query: &str| {
        let path = format!("/v1/kv?{query}");
        coordinator.get(&path).bearer_auth(&mine).send().await.unwrap().status()
    };
    assert_eq!(list("prefix=mine.").await, 200);
    assert_eq!(list("prefix=").await, 403);
    // The etcd-compatible API, with "mine.a" and "yours.a" in base64.
    let range = async |key: &str| {
        let request = coordinator.post("/v3/kv/range").bearer_auth(&mine);
        request.body(format!(r#"{{"key":"{key}"}}"#)).send().await.unwrap().status()
    };
    assert_eq!(range("bWluZS5h").await, 200);
    assert_ne!(range("eW91cnMuYQ==").await, 200);

    let broker = tokens.start_node("broker").await;
    let put = async |queue: &str, settings: &str| {
        let request = broker.put(&format!("/v1/queues/{queue}")).bearer_auth(&mine);
        let request = request.header("content-type", "application/json").body(settings.to_owned());
        request.send().await.unwrap().status()
    };
    assert_eq!(put("mine.jobs", "{}").await, 201);
    // A dead-letter target must not give write access to another queue.
    assert_eq!(put("mine.more", r#"{"dead_letter":"yours"}"#).await, 403);
    // Nor must the reply-to queue of a request.
    let send = broker.post("/v1/queues/mine.jobs/messages").bearer_auth(&mine).body("?");
    ok(send.header("x-attr-reply-to", "yours").header("x-attr-correlation-id", "1")).await;
    let received = ok(broker.post("/v1/queues/mine.jobs/receive").bearer_auth(&mine)).await;
    let received: Value = received.json().await.unwrap();
    let reply = serde_json::json!({ "ack_id": received["messages"][0]["ack_id"], "data": "!" });
    let reply = broker.post("/v1/queues/mine.jobs/replies").bearer_auth(&mine).json(&reply);
    assert_eq!(reply.send().await.unwrap().status(), 403);
    let sqs = async |action: &str, queue: &str| {
        let signed = format!(
            "AWS4-HMAC-SHA256 Credential={mine}/20261224/us-east-1/sqs/aws4_request, \
             SignedHeaders=host, Signature=00"
        );
        let url = broker.url(&format!("/000000000000/{queue}"));
        let request = broker.post("/").header("authorization", signed);
        let request = request.header("x-amz-target", format!("AmazonSQS.{action}"));
        let body = format!(r#"{{"QueueUrl":"{url}","QueueName":"{queue}","MessageBody":"a"}}"#);
        request.body(body).send().await.unwrap().status()
    };
    assert_eq!(sqs("SendMessage", "mine.jobs").await, 200);
    assert_eq!(sqs("SendMessage", "yours").await, 403);
    assert_eq!(sqs("CreateQueue", "yours").await, 403);
    assert_eq!(sqs("GetQueueUrl", "yours").await, 403);
}

/// Creates a CA and a certificate for 127.0.0.1, and returns the `[peer_tls]` section.
fn peer_tls(dir: &Path) -> String {
    let write = |name: &str, text: String| {
        let path = dir.join(name);
        std::fs::write(&path, text).expect("a file");
        path
    };
    let key = KeyPair::generate().expect("a key");
    let mut authority = CertificateParams::new(["authority".to_owned()]).expect("parameters");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = authority.self_signed(&key).expect("a certificate");
    let ca_file = write("ca.pem", ca.pem());
    let issuer = Issuer::new(authority, key);
    let key = KeyPair::generate().expect("a key");
    let own = CertificateParams::new(["127.0.0.1".to_owned()]).expect("parameters");
    let own = own.signed_by(&key, &issuer).expect("a certificate");
    let certificate_file = write("certificate.pem", own.pem());
    let key_file = write("key.pem", key.serialize_pem());
    format!(
        "[peer_tls]\ncertificate_file = {certificate_file:?}\nkey_file = {key_file:?}\nca_file = {ca_file:?}\n"
    )
}

/// Replication works over mTLS, and the peer port rejects plaintext requests.
#[tokio::test]
async fn peers_replicate_over_mtls() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let peer_tls = peer_tls(dir.path());
    let coordinators = trio_with_tls("coordinator", LONG_ELECTION_TIMEOUT, &peer_tls).await;
    ok(coordinators[0].put("/v1/kv/color").body("blue")).await;
    let read = ok(coordinators[2].get("/v1/kv/color")).await;
    assert_eq!(read.text().await.unwrap(), "blue");
    assert_peer_ports_reject_plaintext(coordinators).await;

    let brokers = trio_with_tls("broker", LONG_ELECTION_TIMEOUT, &peer_tls).await;
    let settings = r#"{"replicas":3,"ack_deadline_seconds":5}"#;
    let queue = brokers[0].put("/v1/queues/jobs").header("content-type", "application/json");
    ok(queue.body(settings)).await;
    let send = brokers[1].post("/v1/queues/jobs/messages").header("idempotency-key", "1");
    ok(send.body("work")).await;
    // An election can interrupt a receive after it has leased the message, which is then redelivered.
    eventually("the message is delivered", async || {
        let options = serde_json::json!({ "wait_seconds": 1 });
        let response = brokers[2].post("/v1/queues/jobs/receive").json(&options).send().await;
        let response = response.unwrap();
        let status = response.status();
        let body = response.text().await.unwrap();
        if status == 200 && body.contains("work") { Ok(()) } else { Err(body) }
    })
    .await;
    assert_peer_ports_reject_plaintext(brokers).await;

    let replicas = replicas_with_tls("failover = \"manual\"", &peer_tls).await;
    ok(replicas[1].put("/v1/kv/color?ack=all").body("blue")).await;
    let read = ok(replicas[2].get("/v1/kv/color?consistency=strong")).await;
    assert_eq!(read.text().await.unwrap(), "blue");
    assert_peer_ports_reject_plaintext(replicas).await;
}

/// Also stops the nodes, so that they do not compete with the next cluster for the CPU.
async fn assert_peer_ports_reject_plaintext(nodes: [Node; 3]) {
    for node in &nodes {
        let plain = node.client().get(format!("{}/peer/v1/identity", node.peer_url()));
        let response = plain.send().await.expect("the peer port responds to plaintext");
        assert_eq!(response.status(), 400, "{}", node.name());
    }
}

/// Covers service discovery, proxying and asynchronous calls.
#[tokio::test]
async fn full_cluster_works_with_tokens() {
    let tokens = Tokens::new();
    let own = tokens.make(&["services", "--role", "admin"]).await;
    let user = tokens.make(&["user", "--role", "read,write"]).await;
    let own_file = tokens.0.path().join("own.token");
    std::fs::write(&own_file, own).expect("a file");
    let coordinator = tokens.start_node("coordinator").await;
    let settings = |more: &str| {
        let url = coordinator.url("");
        let file = tokens.file();
        format!(
            "{more}\n[coordinator]\nendpoints = [{url:?}]\ntoken_file = {own_file:?}\n\
             [auth]\ntokens_file = {file:?}"
        )
    };
    let _broker = Node::start_with("broker", &settings("")).await;
    let _replica = Node::start_with("replica", &settings("")).await;
    let gateway = settings(&format!("service_token_file = {own_file:?}"));
    let gateway = Node::start_with("gateway", &gateway).await;

    let call = async |prefer: &str| {
        let body = r#"{"id":"1","method":"kv.put","data":{"key":"color","value":"blue"}}"#;
        let call = gateway.post("/v1/rpc").bearer_auth(&user).header("prefer", prefer).body(body);
        call.header("content-type", "application/json").send().await.expect("a response")
    };
    eventually("the gateway has found the replica", || async { call("").await.status() == 200 })
        .await;
    eventually("the gateway has found the broker", || async {
        call("respond-async").await.status() == 202
    })
    .await;
    let location = call("respond-async").await.headers()["location"].clone();
    let location = location.to_str().expect("a path").to_owned();
    eventually("the call has completed", || async {
        let response = gateway.get(&location).bearer_auth(&user).send().await.expect("a response");
        response.status() == 200 && response.text().await.is_ok_and(|text| text.contains("\"ok\""))
    })
    .await;
    let read = gateway.get("/replica/v1/kv/color").bearer_auth(&user);
    assert_eq!(ok(read).await.text().await.unwrap(), "blue");
    let anonymous = gateway.get("/replica/v1/kv/color").send().await.unwrap();
    assert_eq!(anonymous.status(), 401);
}

/// Admin requests are logged whether or not they succeed.
#[tokio::test]
async fn admin_requests_are_audit_logged() {
    let tokens = Tokens::new();
    let admin = tokens.make(&["ops", "--role", "admin"]).await;
    let actions = [
        ("coordinator", "/v1/compact", r#"{"revision":999}"#),
        ("coordinator", "/v3/auth/role/add", r#"{"name":"readers"}"#),
        ("coordinator", "/v3/maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#),
        ("broker", "/v1/cluster/members/none/drain", "{}"),
    ];
    for (service, path, body) in actions {
        let node = tokens.start_node(service).await;
        let request =
            node.post(path).bearer_auth(&admin).header("content-type", "application/json");
        let status = request.body(body).send().await.expect("a response").status().as_u16();
        node.get("/v1/cluster").bearer_auth(&admin).send().await.expect("a response");
        eventually("the request is logged", || async { node.log().contains("admin request") })
            .await;
        let log = node.log();
        let lines: Vec<_> = log.lines().filter(|line| line.contains("admin request")).collect();
        assert_eq!(lines.len(), 1, "reads must not be logged: {lines:?}");
        for part in ["ops", path, &status.to_string()] {
            assert!(lines[0].contains(part), "{part}: {}", lines[0]);
        }
    }
}
