//! Every path of every service, as its own description lists them: without a token, with an unknown one, and
//! with one that is good for other names.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tempfile::TempDir;
use testkit::{binary, eventually};
use tokio::process::Command;

use crate::node::{Node, ok, replicas_over, trio_over};

/// What shows nothing that anybody wrote.
const OPEN: [(&str, &str); 3] =
    [("coordinator", "/v1/cluster"), ("coordinator", "/version"), ("gateway", "/v1/cluster")];
/// Who asks there is judged by what the body names.
const JUDGED: [(&str, &str); 11] = [
    ("broker", "/"),
    ("replica", "/v1/batch"),
    ("replica", "/v1/slots"),
    ("gateway", "/v1/rpc"),
    ("gateway", "/v1/rpc/{id}"),
    ("coordinator", "/v1/txn"),
    // A lease without keys is nobody's.
    ("coordinator", "/v1/leases"),
    ("coordinator", "/v1/leases/{id}"),
    ("coordinator", "/v1/leases/{id}/keepalive"),
    ("coordinator", "/v1/kv"),
    ("coordinator", "/v1/watch"),
];

/// Tokens in a file, as `quartet token` makes them.
struct Tokens(TempDir);

impl Tokens {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    fn file(&self) -> std::path::PathBuf {
        self.0.path().join("tokens.toml")
    }

    async fn make(&self, arguments: &[&str]) -> String {
        make(&self.file(), arguments).await
    }

    /// A service that wants them.
    async fn guard(&self, service: &'static str) -> Node {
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

/// Every path with its methods, with `name` in place of each of its variable parts.
async fn paths(node: &Node, name: &str) -> Vec<(Method, String, String)> {
    let description: Value = node.get("/openapi.json").send().await.unwrap().json().await.unwrap();
    let mut found = Vec::new();
    for (pattern, methods) in description["paths"].as_object().expect("it has paths") {
        let parts = pattern.split('/').map(|part| if part.contains('{') { name } else { part });
        let path = parts.collect::<Vec<_>>().join("/");
        for method in methods.as_object().expect("they have methods").keys() {
            let method = method.to_uppercase().parse();
            found.push((method.expect("a method"), pattern.clone(), path.clone()));
        }
    }
    found
}

async fn ask(node: &Node, method: &Method, path: &str, token: Option<&str>) -> StatusCode {
    let request = node.client().request(method.clone(), node.url(path));
    // A stream of events begins with its head.
    let request = request.header("content-type", "application/json").body("{}");
    let request = match token {
        Some(token) => request.bearer_auth(token),
        None => request,
    };
    request.send().await.expect("it answers").status()
}

#[tokio::test]
async fn every_path_wants_a_token_that_is_good_for_it() {
    let tokens = Tokens::new();
    let roles = ["--role", "read,write,consume,admin"];
    let theirs = tokens.make(&["theirs", "--prefix", "theirs.", roles[0], roles[1]]).await;
    let all = tokens.make(&["all", "--role", "admin"]).await;
    for service in ["coordinator", "broker", "replica", "gateway"] {
        let node = tokens.guard(service).await;
        let mut seen = 0;
        for (method, pattern, path) in paths(&node, "mine").await {
            let what = format!("{method} {path} of the {service}");
            let operation = ["/livez", "/readyz", "/healthz", "/docs", "/openapi.json", "/version"];
            if OPEN.contains(&(service, &pattern))
                || operation.iter().any(|open| pattern.starts_with(open))
                // The face of an etcd says it in its own way, below.
                || pattern.starts_with("/v3/")
                || pattern == "/health"
            {
                continue;
            }
            seen += 1;
            assert_eq!(ask(&node, &method, &path, None).await, 401, "{what}");
            // Whoever guesses often is slowed down.
            let unknown = ask(&node, &method, &path, Some("qt_unknown")).await;
            assert!(matches!(unknown.as_u16(), 401 | 429), "{what}: {unknown}");
            if JUDGED.contains(&(service, &pattern)) {
                continue;
            }
            let denied = ask(&node, &method, &path, Some(&theirs)).await;
            match service {
                // It judges what a request names, so that has to be readable.
                "coordinator" => assert!(denied.is_client_error(), "{what}: {denied}"),
                _ => assert_eq!(denied, 403, "{what}"),
            }
        }
        assert!(seen > 3, "{service} describes only {seen} paths that want a token");
        let key = if service == "gateway" { "/v1/upstreams" } else { "/metrics" };
        assert_eq!(ask(&node, &Method::GET, key, Some(&all)).await, 200, "{service}");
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

/// It says so in its own words.
#[tokio::test]
async fn every_call_of_an_etcd_wants_a_user_as_well() {
    let tokens = Tokens::new();
    tokens.make(&["somebody", "--role", "admin"]).await;
    let node = tokens.guard("coordinator").await;
    let body = r#"{"key":"YQ==","name":"YQ==","ID":"1","revision":"1","leader":{"name":"YQ==","key":"YQ=="},"perm":{"key":"YQ=="}}"#;
    let calls = paths(&node, "").await.into_iter().map(|(_, path, _)| path);
    let calls: Vec<_> = calls.filter(|path| path.starts_with("/v3/")).collect();
    assert!(FREE.iter().all(|free| calls.iter().any(|call| call == free)), "{calls:?}");
    for call in calls.iter().filter(|call| !FREE.contains(&call.as_str())) {
        for path in [call.clone(), call.replace("/v3/", "/v3beta/")] {
            let answer = node.post(&path).body(body).send().await.unwrap();
            let said = answer.text().await.unwrap();
            assert!(said.contains("user name is empty"), "{path}: {said}");
        }
    }
}

/// What a body names is judged as what a path names.
#[tokio::test]
async fn names_in_bodies_count_as_well() {
    let tokens = Tokens::new();
    let mine =
        tokens.make(&["mine", "--role", "read,write,consume,admin", "--prefix", "mine."]).await;

    let replica = tokens.guard("replica").await;
    let batch = async |key: &str| {
        let body = format!(r#"{{"operations":[{{"op":"put","key":"{key}","value":"1"}}]}}"#);
        let request = replica.post("/v1/batch").bearer_auth(&mine).body(body);
        request.header("content-type", "application/json").send().await.unwrap().status()
    };
    assert_eq!(batch("mine.a").await, 200);
    assert_eq!(batch("yours.a").await, 403);

    let coordinator = tokens.guard("coordinator").await;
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
    // The face of an etcd: "mine.a" and "yours.a" in base64.
    let range = async |key: &str| {
        let request = coordinator.post("/v3/kv/range").bearer_auth(&mine);
        request.body(format!(r#"{{"key":"{key}"}}"#)).send().await.unwrap().status()
    };
    assert_eq!(range("bWluZS5h").await, 200);
    assert_ne!(range("eW91cnMuYQ==").await, 200);

    let broker = tokens.guard("broker").await;
    let put = async |queue: &str, settings: &str| {
        let request = broker.put(&format!("/v1/queues/{queue}")).bearer_auth(&mine);
        let request = request.header("content-type", "application/json").body(settings.to_owned());
        request.send().await.unwrap().status()
    };
    assert_eq!(put("mine.jobs", "{}").await, 201);
    // Nobody may write to a queue of others through his own.
    assert_eq!(put("mine.more", r#"{"dead_letter":"yours"}"#).await, 403);
    // Nor through the answer to a question of his own.
    let question = broker.post("/v1/queues/mine.jobs/messages").bearer_auth(&mine).body("?");
    ok(question.header("x-attr-reply-to", "yours").header("x-attr-correlation-id", "1")).await;
    let taken = ok(broker.post("/v1/queues/mine.jobs/receive").bearer_auth(&mine)).await;
    let taken: Value = taken.json().await.unwrap();
    let reply = serde_json::json!({ "ack_id": taken["messages"][0]["ack_id"], "data": "!" });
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

/// An authority, and a certificate of it for this machine, as lines of `[peer_tls]`.
fn peer_tls(dir: &Path) -> String {
    let write = |name: &str, text: String| {
        let path = dir.join(name);
        std::fs::write(&path, text).expect("a file");
        path
    };
    let key = KeyPair::generate().expect("a key");
    let mut authority = CertificateParams::new(["authority".to_owned()]).expect("parameters");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let made = authority.self_signed(&key).expect("a certificate");
    let ca_file = write("ca.pem", made.pem());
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

/// What is written on one node is read from another, and whoever has no certificate learns nothing.
#[tokio::test]
async fn nodes_speak_tls_with_each_other() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let peer_tls = peer_tls(dir.path());
    let coordinators = trio_over("coordinator", "", &peer_tls).await;
    ok(coordinators[0].put("/v1/kv/color").body("blue")).await;
    let read = ok(coordinators[2].get("/v1/kv/color")).await;
    assert_eq!(read.text().await.unwrap(), "blue");

    let brokers = trio_over("broker", "", &peer_tls).await;
    let settings = r#"{"replicas":3}"#;
    let queue = brokers[0].put("/v1/queues/jobs").header("content-type", "application/json");
    ok(queue.body(settings)).await;
    ok(brokers[1].post("/v1/queues/jobs/messages").body("work")).await;
    let taken = ok(brokers[2].post("/v1/queues/jobs/receive")).await.text().await.unwrap();
    assert!(taken.contains("work"), "{taken}");

    let replicas = replicas_over("failover = \"manual\"", &peer_tls).await;
    ok(replicas[1].put("/v1/kv/color?ack=all").body("blue")).await;
    let read = ok(replicas[2].get("/v1/kv/color?consistency=strong")).await;
    assert_eq!(read.text().await.unwrap(), "blue");

    for node in coordinators.iter().chain(&brokers).chain(&replicas) {
        let plain = node.client().get(format!("{}/peer/v1/identity", node.peer_url()));
        let answer = plain.send().await.expect("it says what it speaks");
        assert_eq!(answer.status(), 400, "{}", node.name());
    }
}

/// Services find each other, and the gateway carries out what it was asked for before.
#[tokio::test]
async fn a_whole_cluster_works_with_tokens() {
    let tokens = Tokens::new();
    let own = tokens.make(&["services", "--role", "admin"]).await;
    let user = tokens.make(&["user", "--role", "read,write"]).await;
    let own_file = tokens.0.path().join("own.token");
    std::fs::write(&own_file, own).expect("a file");
    let coordinator = tokens.guard("coordinator").await;
    let settings = |more: &str| {
        let (url, file) = (coordinator.url(""), tokens.file());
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
        call.header("content-type", "application/json").send().await.expect("an answer")
    };
    eventually("the gateway has found the replica", || async { call("").await.status() == 200 })
        .await;
    eventually("the gateway has found the broker", || async {
        call("respond-async").await.status() == 202
    })
    .await;
    let location = call("respond-async").await.headers()["location"].clone();
    let location = location.to_str().expect("a path").to_owned();
    eventually("the call is carried out", || async {
        let answer = gateway.get(&location).bearer_auth(&user).send().await.expect("an answer");
        answer.status() == 200 && answer.text().await.is_ok_and(|text| text.contains("\"ok\""))
    })
    .await;
    let read = gateway.get("/replica/v1/kv/color").bearer_auth(&user);
    assert_eq!(ok(read).await.text().await.unwrap(), "blue");
    let anonymous = gateway.get("/replica/v1/kv/color").send().await.unwrap();
    assert_eq!(anonymous.status(), 401);
}

/// Whatever came of it.
#[tokio::test]
async fn what_administrators_do_is_in_the_log() {
    let tokens = Tokens::new();
    let admin = tokens.make(&["ops", "--role", "admin"]).await;
    let acts = [
        ("coordinator", "/v1/compact", r#"{"revision":999}"#),
        ("coordinator", "/v3/auth/role/add", r#"{"name":"readers"}"#),
        ("coordinator", "/v3/maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#),
        ("broker", "/v1/cluster/members/none/drain", "{}"),
    ];
    for (service, path, body) in acts {
        let node = tokens.guard(service).await;
        let act = node.post(path).bearer_auth(&admin).header("content-type", "application/json");
        let status = act.body(body).send().await.expect("an answer").status().as_u16();
        node.get("/v1/cluster").bearer_auth(&admin).send().await.expect("an answer");
        eventually("it is written down", || async { node.log().contains("admin request") }).await;
        let log = node.log();
        let lines: Vec<_> = log.lines().filter(|line| line.contains("admin request")).collect();
        assert_eq!(lines.len(), 1, "looks are not: {lines:?}");
        for part in ["ops", path, &status.to_string()] {
            assert!(lines[0].contains(part), "{part}: {}", lines[0]);
        }
    }
}
