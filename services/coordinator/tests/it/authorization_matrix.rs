//! Every API allows an identity the same operations.

use chassis::testing::token_entry;
use serde_json::{Value, json};

use crate::differential::generator::base64;
use crate::differential_grpc::endpoint::{connect, send};
use crate::server::Server;

#[derive(Clone, Copy, Debug)]
enum Api {
    Native,
    EtcdJson,
    EtcdGrpc,
    Consul,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Read,
    List,
    Watch,
    Write,
    Delete,
    /// Grants a lease.
    Grant,
    /// Renews a lease that has the key `app/held`.
    Renew,
    /// Creates a session of Consul's API.
    Session,
}

use Operation::{Delete, Grant, List, Read, Renew, Session, Watch, Write};

const OPERATIONS: [Operation; 8] = [Read, List, Watch, Write, Delete, Grant, Renew, Session];

/// The identities, with the operations on `app/` that they may perform. `user-` marks an etcd user,
/// and the others are bearer tokens.
const ALLOWED: [(&str, &[Operation]); 11] = [
    ("admin", &OPERATIONS),
    ("writer", &OPERATIONS),
    ("user-writer", &OPERATIONS),
    ("reader", &[Read, List, Watch, Grant]),
    ("user-reader", &[Read, List, Watch, Grant]),
    ("other-prefix", &[Grant, Session]),
    ("short-prefix", &[Grant, Session]),
    ("user-other", &[Grant, Session]),
    ("user-revoked", &[]),
    ("unknown", &[]),
    ("", &[]),
];

fn etcd_call(operation: Operation) -> (&'static str, Value) {
    let key = json!({ "key": base64("app/a") });
    match operation {
        Read => ("kv/range", key),
        List => ("kv/range", json!({ "key": base64("app/"), "range_end": base64("app0") })),
        Watch => ("watch", json!({ "create_request": key })),
        Write => ("kv/put", key),
        Delete => ("kv/deleterange", json!({ "key": base64("app/b") })),
        Grant | Session => ("lease/grant", json!({ "TTL": 60 })),
        Renew => ("lease/keepalive", json!({ "ID": 7 })),
    }
}

fn request_line(api: Api, operation: Operation) -> Option<(&'static str, &'static str)> {
    Some(match (api, operation) {
        (_, Read) => ("GET", "/v1/kv/app/a"),
        (_, Write) => ("PUT", "/v1/kv/app/a"),
        (_, Delete) => ("DELETE", "/v1/kv/app/b"),
        (Api::Consul, List) => ("GET", "/v1/kv/app/?recurse"),
        (Api::Consul, Watch) => ("GET", "/v1/kv/app/a?index=1&wait=1ms"),
        (_, Session) => ("PUT", "/v1/session/create"),
        (Api::Consul, Grant | Renew) => return None,
        (_, List) => ("GET", "/v1/kv?prefix=app/"),
        (_, Watch) => ("GET", "/v1/watch?prefix=app/"),
        (_, Grant) => ("POST", "/v1/leases"),
        (_, Renew) => ("PUT", "/v1/leases/7/keepalive"),
    })
}

/// Returns `None` if the API lacks the operation.
async fn is_allowed(server: &Server, api: Api, operation: Operation, token: &str) -> Option<bool> {
    let (path, body) = etcd_call(operation);
    let request = match api {
        Api::Native | Api::EtcdJson | Api::EtcdGrpc if operation == Session => return None,
        Api::EtcdGrpc => {
            let client = connect(&server.url(""));
            let client = if token.is_empty() {
                client
            } else {
                client.with_metadata("token", token).unwrap()
            };
            let outcome = send(&client, &(path, body)).await;
            return Some(outcome["code"].is_null() && outcome["canceled"].is_null());
        }
        Api::EtcdJson => server.request("POST", &format!("/v3/{path}")).json(&body),
        Api::Native => {
            let (method, path) = request_line(api, operation)?;
            let body = if operation == Grant { r#"{"ttl_seconds": 60}"# } else { "" };
            server.request(method, path).body(body)
        }
        Api::Consul => {
            let (method, path) = request_line(api, operation)?;
            let url = server.listener_url("consul.listen", path);
            reqwest::Client::new().request(method.parse().unwrap(), url)
        }
    };
    let request = if token.is_empty() { request } else { request.bearer_auth(token) };
    let mut response = request.send().await.unwrap();
    let status = response.status();
    assert!(status.is_success() || [400, 401, 403].contains(&status.as_u16()), "{api:?}: {status}");
    if let (Api::EtcdJson, Watch, true) = (api, operation, status.is_success()) {
        let first: Value = serde_json::from_slice(&response.chunk().await.unwrap()?).unwrap();
        return Some(first["result"]["canceled"].is_null());
    }
    Some(status.is_success())
}

async fn administer(server: &Server, path: &str, body: Value) -> Value {
    let request = server.request("POST", &format!("/v3/{path}")).bearer_auth("admin").json(&body);
    let response = server.send(request).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

async fn add_user(server: &Server, name: &str, kind: &str, prefix: &str) {
    administer(server, "auth/user/add", json!({ "name": name, "password": "p" })).await;
    administer(server, "auth/role/add", json!({ "name": name })).await;
    administer(server, "auth/user/grant", json!({ "user": name, "role": name })).await;
    for start in [prefix.to_owned(), format!("quartet/consul/kv/{prefix}")] {
        let key = base64(format!("{start}/"));
        let end = base64(format!("{start}0"));
        let perm = json!({ "permType": kind, "key": key, "range_end": end });
        administer(server, "auth/role/grant", json!({ "name": name, "perm": perm })).await;
    }
}

#[tokio::test]
async fn identity_has_same_permissions_in_every_api() {
    let tokens = [
        token_entry("admin", "roles = ['admin']"),
        token_entry("writer", "roles = ['read', 'write']\nprefixes = ['app/']"),
        token_entry("reader", "roles = ['read']\nprefixes = ['app/']"),
        token_entry("other-prefix", "roles = ['read', 'write']\nprefixes = ['other/']"),
        token_entry("short-prefix", "roles = ['read', 'write']\nprefixes = ['q']"),
    ];
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut config = coordinator::Config::default();
    std::fs::write(file.path(), tokens.concat()).unwrap();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    let settings = json!({ "consul": { "listen": ["127.0.0.1:0"] } });
    let server = Server::start_with_extensions(config, &settings).await;
    add_user(&server, "root", "READ", "none").await;
    add_user(&server, "user-writer", "READWRITE", "app").await;
    add_user(&server, "user-revoked", "READWRITE", "app").await;
    add_user(&server, "user-reader", "READ", "app").await;
    add_user(&server, "user-other", "READWRITE", "other").await;
    administer(&server, "auth/user/grant", json!({ "user": "root", "role": "root" })).await;
    administer(&server, "auth/enable", json!({})).await;
    administer(&server, "lease/grant", json!({ "ID": 7, "TTL": 60 })).await;
    administer(&server, "kv/put", json!({ "key": base64("app/held"), "lease": 7 })).await;
    for api in [Api::Native, Api::Consul] {
        assert_eq!(is_allowed(&server, api, Write, "admin").await, Some(true));
    }

    let mut differences = Vec::new();
    for (name, allowed) in ALLOWED {
        let mut token = name.to_owned();
        if name.starts_with("user-") {
            let login = json!({ "name": name, "password": "p" });
            let response = administer(&server, "auth/authenticate", login).await;
            response["token"].as_str().unwrap().clone_into(&mut token);
        }
        if name == "user-revoked" {
            administer(&server, "auth/user/changepw", json!({ "name": name, "password": "q" }))
                .await;
        }
        for api in [Api::Native, Api::EtcdJson, Api::EtcdGrpc, Api::Consul] {
            for operation in OPERATIONS {
                // Failed attempts are rate limited.
                server.clock.advance(std::time::Duration::from_secs(1));
                administer(&server, "lease/keepalive", json!({ "ID": 7 })).await;
                let actual = is_allowed(&server, api, operation, &token).await;
                if actual.is_some_and(|actual| actual != allowed.contains(&operation)) {
                    differences.push(format!("{name:?} {api:?} {operation:?}"));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}
