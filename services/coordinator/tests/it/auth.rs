//! Authentication and role-based authorization in the native and etcd-compatible APIs.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::server::{Response, Server};
use crate::stream::StreamReader;

fn b64(text: &str) -> String {
    STANDARD.encode(text)
}

async fn admin(server: &Server, token: &str, path: &str, body: Value) -> Response {
    let response = call(server, token, &format!("/v3/auth/{path}"), body).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response
}

async fn call(server: &Server, token: &str, path: &str, body: Value) -> Response {
    let request = server.request("POST", path).body(body.to_string());
    server
        .send(if token.is_empty() { request } else { request.header("authorization", token) })
        .await
}

async fn native(server: &Server, token: &str, method: &str, path: &str, body: &str) -> Response {
    let request = server.request(method, path).body(body.to_owned());
    let request = match token {
        "" => request,
        token => request.header("authorization", format!("Bearer {token}")),
    };
    server.send(request).await
}

async fn token(server: &Server, name: &str) -> String {
    let body = json!({ "name": name, "password": "p" });
    let response = admin(server, "", "authenticate", body).await;
    response.json()["token"].as_str().unwrap().to_owned()
}

/// Starts a server with authentication enabled and the users `root`, `reader` (reads `r/`),
/// `writer` (writes `w/`) and `roleless` (no role).
async fn start_with_users() -> Server {
    enable_with_users(Server::start().await).await
}

async fn enable_with_users(server: Server) -> Server {
    for name in ["root", "reader", "writer", "roleless"] {
        admin(&server, "", "user/add", json!({ "name": name, "password": "p" })).await;
    }
    for (role, kind, prefix) in [("reader", "READ", "r/"), ("writer", "WRITE", "w/")] {
        admin(&server, "", "role/add", json!({ "name": role })).await;
        let end = format!("{}0", &prefix[..1]);
        let perm = json!({ "permType": kind, "key": b64(prefix), "range_end": b64(&end) });
        admin(&server, "", "role/grant", json!({ "name": role, "perm": perm })).await;
        admin(&server, "", "user/grant", json!({ "user": role, "role": role })).await;
    }
    admin(&server, "", "user/grant", json!({ "user": "root", "role": "root" })).await;
    for key in ["r/a", "w/a", "x"] {
        server.put(&format!("/v1/kv/{key}"), "v").await;
    }
    admin(&server, "", "enable", json!({})).await;
    server
}

/// Returns etcd API calls with the expected status for `root`, `reader`, `writer`, `roleless` and an
/// anonymous client.
fn etcd_matrix() -> Vec<(&'static str, Value, [u16; 5])> {
    let put = |key: &str| json!({ "key": b64(key), "value": b64("v") });
    let one = |key: &str| json!({ "key": b64(key) });
    let put_with_prev = |key: &str| json!({ "key": b64(key), "value": b64("v"), "prev_kv": true });
    let txn = |compare: &str, op: Value| {
        json!({ "compare": [{ "key": b64(compare), "target": "MOD", "mod_revision": 9999 }],
                "success": [op] })
    };
    let nested = json!({ "request_txn": { "failure": [{ "request_range": one("x") }] } });
    vec![
        ("kv/range", one("r/a"), [200, 200, 403, 403, 400]),
        (
            "kv/range",
            json!({ "key": b64("r/"), "range_end": b64("r0") }),
            [200, 200, 403, 403, 400],
        ),
        ("kv/range", json!({ "key": b64("r/"), "range_end": b64("s") }), [200, 403, 403, 403, 400]),
        ("kv/range", json!({ "key": "AA==", "range_end": "AA==" }), [200, 403, 403, 403, 400]),
        ("kv/range", json!({ "key": b64("x"), "serializable": true }), [200, 403, 403, 403, 400]),
        ("kv/put", put("w/a"), [200, 403, 200, 403, 400]),
        ("kv/put", put("r/a"), [200, 403, 403, 403, 400]),
        ("kv/put", put_with_prev("w/a"), [200, 403, 403, 403, 400]),
        ("kv/deleterange", one("w/none"), [200, 403, 200, 403, 400]),
        (
            "kv/deleterange",
            json!({ "key": b64("w/n"), "range_end": b64("x") }),
            [200, 403, 403, 403, 400],
        ),
        // The branch that is not taken is authorized too.
        ("kv/txn", txn("r/a", json!({ "request_put": put("w/b") })), [200, 403, 403, 403, 400]),
        ("kv/txn", txn("r/a", json!({ "request_range": one("r/a") })), [200, 200, 403, 403, 400]),
        ("kv/txn", txn("r/a", nested), [200, 403, 403, 403, 400]),
        ("kv/compaction", json!({ "revision": 1 }), [200, 403, 403, 403, 400]),
        ("cluster/member/list", json!({}), [200, 200, 200, 200, 200]),
        ("maintenance/status", json!({}), [200, 200, 200, 200, 200]),
        ("maintenance/alarm", json!({ "action": "GET" }), [200, 200, 200, 200, 200]),
        (
            "maintenance/alarm",
            json!({ "action": "DEACTIVATE", "alarm": "NOSPACE" }),
            [200, 403, 403, 403, 400],
        ),
        ("maintenance/hash", json!({}), [200, 403, 403, 403, 400]),
        ("maintenance/hashkv", json!({}), [200, 403, 403, 403, 400]),
        ("maintenance/snapshot", json!({}), [200, 403, 403, 403, 400]),
        ("maintenance/defragment", json!({}), [200, 403, 403, 403, 400]),
        ("lease/leases", json!({}), [200, 200, 200, 200, 400]),
        ("lease/timetolive", json!({ "ID": 1 }), [200, 200, 200, 200, 400]),
        ("lease/revoke", json!({ "ID": 1 }), [404, 404, 404, 404, 400]),
        ("auth/status", json!({}), [200, 403, 403, 403, 400]),
        ("auth/user/list", json!({}), [200, 403, 403, 403, 400]),
        ("auth/user/get", json!({ "name": "reader" }), [200, 200, 403, 403, 400]),
        ("auth/role/get", json!({ "role": "writer" }), [200, 403, 200, 403, 400]),
        ("auth/user/add", json!({ "name": "reader", "password": "q" }), [400, 403, 403, 403, 400]),
        ("auth/role/add", json!({ "name": "root2" }), [200, 403, 403, 403, 400]),
        (
            "auth/user/grant",
            json!({ "user": "roleless", "role": "none" }),
            [400, 403, 403, 403, 400],
        ),
    ]
}

/// Like [`etcd_matrix`], for the native API. Status 0 skips the case.
const NATIVE: &[(&str, &str, &str, [u16; 5])] = &[
    ("GET", "/v1/kv/r/a", "", [200, 200, 403, 403, 401]),
    ("GET", "/v1/kv/r/a?consistency=serializable", "", [200, 200, 403, 403, 401]),
    ("GET", "/v1/kv/none", "", [404, 403, 403, 403, 401]),
    ("GET", "/v1/kv?prefix=r/", "", [200, 200, 403, 403, 401]),
    ("GET", "/v1/kv?prefix=", "", [200, 403, 403, 403, 401]),
    ("PUT", "/v1/kv/w/a", "v", [200, 403, 200, 403, 401]),
    ("PUT", "/v1/kv/x", "v", [200, 403, 403, 403, 401]),
    ("DELETE", "/v1/kv/w/none", "", [200, 403, 200, 403, 401]),
    ("DELETE", "/v1/kv/x?prefix=true", "", [200, 403, 403, 403, 401]),
    ("GET", "/v1/watch?prefix=", "", [0, 403, 403, 403, 401]),
    ("GET", "/v1/services", "", [200, 403, 403, 403, 401]),
    ("GET", "/v1/services/s", "", [200, 403, 403, 403, 401]),
    ("GET", "/v1/services/s/i", "", [404, 403, 403, 403, 401]),
    ("PUT", "/v1/services/s/i/heartbeat", "", [404, 403, 403, 403, 401]),
    ("DELETE", "/v1/services/s/i", "", [404, 403, 403, 403, 401]),
    ("GET", "/v1/snapshot", "", [200, 403, 403, 403, 401]),
    ("GET", "/v1/leases", "", [200, 200, 200, 200, 401]),
    ("GET", "/v1/cluster", "", [200, 200, 200, 200, 200]),
    ("GET", "/version", "", [200, 200, 200, 200, 200]),
    ("GET", "/health", "", [200, 200, 200, 200, 200]),
    ("GET", "/readyz", "", [200, 200, 200, 200, 200]),
];

#[tokio::test]
async fn large_anonymous_etcd_request_is_rejected_before_body_is_read() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let server = start_with_users().await;
    let address = server.url("").replace("http://", "");
    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let head = "POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1000000\r\n\r\n";
    socket.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("etcdserver: user name is empty"), "{response}");

    let put = json!({ "key": b64("w/large"), "value": b64(&"x".repeat(100_000)) });
    let writer = token(&server, "writer").await;
    assert_eq!(call(&server, &writer, "/v3/kv/put", put).await.status, 200);
}

#[tokio::test]
async fn each_user_gets_exactly_its_role_permissions() {
    let server = start_with_users().await;
    let mut tokens = Vec::new();
    for name in ["root", "reader", "writer", "roleless"] {
        tokens.push(token(&server, name).await);
    }
    tokens.push(String::new());
    for (path, body, expected) in etcd_matrix() {
        for (token, expected) in tokens.iter().zip(expected) {
            let response = call(&server, token, &format!("/v3/{path}"), body.clone()).await;
            // Some calls fail for `root` too, for a reason other than permissions.
            assert_eq!(response.status, expected, "{path} {body}: {}", response.text());
        }
    }
    for (method, path, body, expected) in NATIVE {
        for (token, expected) in tokens.iter().zip(expected).filter(|(_, expected)| **expected != 0)
        {
            let response = native(&server, token, method, path, body).await;
            assert_eq!(response.status, *expected, "{method} {path}: {}", response.text());
        }
    }
}

#[tokio::test]
async fn failed_logins_are_rate_limited_but_verified_password_is_not() {
    let server = start_with_users().await;
    token(&server, "writer").await;
    let login = async |password: &str| {
        let body = json!({ "name": "writer", "password": password });
        server.post("/v3/auth/authenticate", body).await.status
    };
    let mut statuses = Vec::new();
    for at in 0..25 {
        statuses.push(login(&at.to_string()).await);
    }
    assert_eq!(statuses, [vec![400; 20], vec![429; 5]].concat());
    assert_eq!(login("p").await, 200);
    server.clock.advance(Duration::from_secs(1));
    assert_eq!((login("q").await, login("r").await), (400, 429));
}

/// Uses a tokens file and no etcd users.
#[tokio::test]
async fn invalid_tokens_are_rate_limited_in_both_apis() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut config = coordinator::Config::default();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    let server = Server::start_with(config).await;
    let anonymous = server.get("/v1/kv/x").await;
    anonymous.assert_problem(401, "unauthenticated");
    assert!(!anonymous.text().contains("/v3/auth"), "{}", anonymous.text());
    assert_eq!(anonymous.header("www-authenticate"), "Bearer realm=\"quartet\"");
    for at in 0..20 {
        let response = match at % 2 {
            0 => native(&server, "qt_guess", "GET", "/v1/kv/x", "").await,
            _ => call(&server, "qt_guess", "/v3/kv/range", json!({ "key": b64("x") })).await,
        };
        assert_eq!(response.status, 401, "{at}: {}", response.text());
    }
    native(&server, "qt_guess", "GET", "/v1/kv/x", "").await.assert_problem(429, "rate-limited");
    let etcd = call(&server, "qt_guess", "/v3/kv/range", json!({ "key": b64("x") })).await;
    assert_eq!((etcd.status, &etcd.json()["code"]), (429, &json!(8)));
}

#[tokio::test]
async fn revocation_takes_effect_immediately() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let writer = token(&server, "writer").await;
    assert_eq!(native(&server, &writer, "PUT", "/v1/kv/w/a", "1").await.status, 200);
    admin(&server, &root, "user/revoke", json!({ "name": "writer", "role": "writer" })).await;
    native(&server, &writer, "PUT", "/v1/kv/w/a", "2").await.assert_problem(403, "forbidden");
    admin(&server, &root, "user/changepw", json!({ "name": "writer", "password": "q" })).await;
    native(&server, &writer, "PUT", "/v1/kv/w/a", "2").await.assert_problem(401, "unauthenticated");
    admin(&server, &root, "user/delete", json!({ "name": "writer" })).await;
    let deleted_user = json!({ "name": "writer", "password": "q" });
    let response = server.post("/v3/auth/authenticate", deleted_user).await;
    assert_eq!((response.status, &response.json()["code"]), (400, &json!(3)));
    let rejected = server.post("/v3/auth/user/delete", json!({ "name": "root" })).await;
    assert_eq!(rejected.json()["message"], "etcdserver: user name is empty");
    let rejected = call(&server, &root, "/v3/auth/user/delete", json!({ "name": "root" })).await;
    assert_eq!(rejected.json()["message"], "etcdserver: invalid auth management");
}

#[tokio::test]
async fn token_expires_only_when_idle() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let reader = token(&server, "reader").await;
    for _ in 0..5 {
        server.clock.advance(Duration::from_secs(200));
        // A read renews its token asynchronously; a write does so in its own log entry.
        let response = native(&server, &reader, "GET", "/v1/kv/r/a", "").await;
        assert_eq!(response.status, 200);
        assert_eq!(native(&server, &root, "PUT", "/v1/kv/x", "").await.status, 200);
        server.clock.advance(Duration::from_secs(80));
        for _ in 0..400 {
            // The renewal is an ordinary command, so it has been applied once a later command has.
            if native(&server, &root, "PUT", "/v1/kv/x", "").await.status == 200 {
                break;
            }
        }
        assert_eq!(native(&server, &reader, "GET", "/v1/kv/r/a", "").await.status, 200);
    }
    server.clock.advance(Duration::from_secs(301));
    native(&server, &reader, "GET", "/v1/kv/r/a", "").await.assert_problem(401, "unauthenticated");
    let expired = call(&server, &root, "/v3/kv/put", json!({ "key": b64("x") })).await;
    assert_eq!(expired.json()["message"], "etcdserver: invalid auth token");
}

#[tokio::test]
async fn users_and_tokens_survive_restart_and_backup_omits_tokens() {
    let mut server = start_with_users().await;
    let root = token(&server, "root").await;
    let reader = token(&server, "reader").await;
    server.restart().await;
    assert_eq!(native(&server, &reader, "GET", "/v1/kv/r/a", "").await.status, 200);
    server.get("/v1/kv/r/a").await.assert_problem(401, "unauthenticated");
    let backup = native(&server, &root, "GET", "/v1/snapshot", "").await.body;
    let contains = |text: &str| backup.windows(text.len()).any(|window| window == text.as_bytes());
    assert!(contains("reader") && !contains(&reader) && !contains(&root));
    let off = call(&server, &root, "/v3/auth/disable", json!({})).await;
    assert_eq!(off.status, 200, "{}", off.text());
    assert_eq!(server.get("/v1/kv/x").await.status, 200);
    // With authentication disabled, an old token is ignored.
    assert_eq!(native(&server, &reader, "GET", "/v1/kv/x", "").await.status, 200);
}

#[tokio::test]
async fn watch_ends_when_permission_is_revoked() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let reader = token(&server, "reader").await;
    let create = json!({ "create_request": { "key": b64("r/"), "range_end": b64("r0") } });
    let request = server.request("POST", "/v3/watch").header("authorization", &reader);
    let mut etcd = StreamReader::open(request.body(create.to_string())).await;
    assert_eq!(etcd.message().await["created"], true);
    let request = server.request("GET", "/v1/watch?prefix=r/");
    let mut sse = StreamReader::open(request.bearer_auth(&reader)).await;
    assert_eq!(native(&server, &root, "PUT", "/v1/kv/r/a", "1").await.status, 200);
    assert_eq!(etcd.message().await["events"][0]["kv"]["key"], b64("r/a"));
    assert_eq!(sse.change().await.data["key"], "r/a");
    admin(&server, &root, "role/delete", json!({ "role": "reader" })).await;
    assert_eq!(native(&server, &root, "PUT", "/v1/kv/r/a", "2").await.status, 200);
    let ended = etcd.message().await;
    assert_eq!(ended["canceled"], true, "{ended}");
    assert!(ended["cancel_reason"].as_str().unwrap().contains("permission denied"));
    assert_eq!(sse.change().await.name, "denied");
}

#[tokio::test]
async fn native_watch_ends_when_password_changes() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let reader = token(&server, "reader").await;
    let request = server.request("GET", "/v1/watch?prefix=r/");
    let mut sse = StreamReader::open(request.bearer_auth(&reader)).await;
    admin(&server, &root, "user/changepw", json!({ "name": "reader", "password": "q" })).await;
    assert_eq!(native(&server, &root, "PUT", "/v1/kv/r/a", "2").await.status, 200);
    assert_eq!(sse.change().await.name, "denied");
}

#[tokio::test]
async fn keepalives_alone_keep_token_valid() {
    let server = start_with_users().await;
    let writer = token(&server, "writer").await;
    call(&server, &writer, "/v3/lease/grant", json!({ "TTL": 600, "ID": 7 })).await;
    for _ in 0..12 {
        server.clock.advance(Duration::from_secs(60));
        let renewed = call(&server, &writer, "/v3/lease/keepalive", json!({ "ID": 7 })).await;
        assert_eq!(renewed.json()["result"]["TTL"], "600", "{}", renewed.text());
    }
}

#[tokio::test]
async fn lease_access_requires_permission_on_its_keys() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let writer = token(&server, "writer").await;
    let lease = call(&server, &root, "/v3/lease/grant", json!({ "TTL": 60, "ID": 7 })).await;
    assert_eq!(lease.status, 200);
    let put = |key: &str| json!({ "key": b64(key), "lease": 7 });
    assert_eq!(call(&server, &root, "/v3/kv/put", put("x")).await.status, 200);
    // Attaching a key to the lease or revoking it requires write permission on `x`.
    assert_eq!(call(&server, &writer, "/v3/kv/put", put("w/a")).await.status, 403);
    let revoke = json!({ "ID": 7 });
    assert_eq!(call(&server, &writer, "/v3/lease/revoke", revoke.clone()).await.status, 403);
    assert_eq!(native(&server, &writer, "DELETE", "/v1/leases/7", "").await.status, 403);
    let ttl_request = json!({ "ID": 7, "keys": true });
    assert_eq!(
        call(&server, &writer, "/v3/lease/timetolive", ttl_request.clone()).await.status,
        403
    );
    assert_eq!(native(&server, &writer, "GET", "/v1/leases/7", "").await.status, 403);
    assert_eq!(
        call(&server, &root, "/v3/lease/timetolive", ttl_request).await.json()["keys"][0],
        b64("x")
    );
    assert_eq!(call(&server, &writer, "/v3/lease/keepalive", revoke.clone()).await.status, 403);
    let renewed = call(&server, &root, "/v3/lease/keepalive", json!({ "ID": 7 })).await;
    assert_eq!(renewed.json()["result"]["TTL"], "60");
    assert_eq!(call(&server, &root, "/v3/lease/revoke", revoke).await.status, 200);
}

#[tokio::test]
async fn denial_names_missing_permission_but_no_key_of_lease() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let writer = token(&server, "writer").await;
    call(&server, &root, "/v3/lease/grant", json!({ "TTL": 60, "ID": 7 })).await;
    call(&server, &root, "/v3/kv/put", json!({ "key": b64("x"), "lease": 7 })).await;
    for (method, path, missing) in [
        ("PUT", "/v1/kv/r/a", "write permission for `r/a`"),
        ("GET", "/v1/kv?prefix=w/", "read permission for the prefix `w/`"),
        ("GET", "/v1/leases/7", "read permission for every key of the lease"),
        ("DELETE", "/v1/leases/7", "write permission for every key of the lease"),
        ("DELETE", "/v1/cluster/members/1", "the role `root`"),
    ] {
        let problem = native(&server, &writer, method, path, "").await.json();
        assert_eq!(problem["detail"], format!("user `writer` lacks {missing}"), "{method} {path}");
    }
}

#[tokio::test]
async fn idempotency_key_of_other_user_reveals_nothing() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let writer = token(&server, "writer").await;
    let txn =
        json!({ "then": [{ "get": { "key": "x" } }, { "put": { "key": "x", "value": "1" } }] });
    let send = |token: String| {
        let request = server.request("POST", "/v1/txn").bearer_auth(token);
        let request = request.header("idempotency-key", "k1");
        server.send(request.header("content-type", "application/json").body(txn.to_string()))
    };
    assert_eq!(send(root).await.status, 200);
    send(writer).await.assert_problem(403, "forbidden");
}

/// A watcher may be woken with a version of the store that is older than the one that authorized
/// it.
#[tokio::test]
async fn watch_honours_permission_granted_just_before() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    for at in 0..5 {
        let name = format!("new{at}");
        admin(&server, &root, "user/add", json!({ "name": name, "password": "p" })).await;
        admin(&server, &root, "user/grant", json!({ "user": name, "role": "reader" })).await;
        let token = token(&server, &name).await;
        let native = server.request("GET", "/v1/watch?prefix=r/&from_revision=1");
        let mut native =
            StreamReader::open(native.header("authorization", format!("Bearer {token}"))).await;
        assert_eq!(native.change().await.name, "put");
        let create = json!({ "create_request": { "key": b64("r/"), "range_end": b64("r0"),
                                                 "start_revision": 1 } });
        let etcd = server.request("POST", "/v3/watch").body(create.to_string());
        let mut etcd = StreamReader::open(etcd.header("authorization", token)).await;
        assert_eq!(etcd.message().await["created"], true);
        assert!(etcd.message().await["events"].is_array());
    }
}

#[tokio::test]
async fn bcrypt_hash_is_accepted_as_hashed_password() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let hash = b64("$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW");
    for (path, name) in [("user/add", "migrated"), ("user/changepw", "reader")] {
        admin(&server, &root, path, json!({ "name": name, "hashedPassword": hash })).await;
        for (password, status) in [("secret", 200), ("p", 400), ("", 400)] {
            let login = json!({ "name": name, "password": password });
            assert_eq!(call(&server, "", "/v3/auth/authenticate", login).await.status, status);
        }
    }
    let both = json!({ "name": "reader", "password": "p", "hashedPassword": hash });
    admin(&server, &root, "user/changepw", both).await;
    token(&server, "reader").await;
}

#[tokio::test]
async fn malformed_hashed_password_is_rejected() {
    let server = start_with_users().await;
    let root = token(&server, "root").await;
    let hashed = json!({ "name": "migrated", "hashedPassword": "JDJhJDEwJA==" });
    for path in ["user/add", "user/changepw"] {
        let response = call(&server, &root, &format!("/v3/auth/{path}"), hashed.clone()).await;
        assert_eq!((response.status, &response.json()["code"]), (400, &json!(3)), "{path}");
    }
    let users = admin(&server, &root, "user/list", json!({})).await;
    assert!(!users.text().contains("migrated"));
    let empty = json!({ "name": "migrated", "password": "" });
    assert_ne!(call(&server, "", "/v3/auth/authenticate", empty).await.status, 200);
}

#[tokio::test]
async fn token_with_fixed_lifetime_expires_although_it_is_used() {
    let settings = json!({ "auth": { "token_sliding_expiry": false } });
    let server = Server::start_with_extensions(coordinator::Config::default(), &settings).await;
    let mut server = enable_with_users(server).await;
    let statuses = async |server: &Server, token: &str| {
        [
            native(server, token, "GET", "/v1/kv/x", "").await.status,
            native(server, token, "PUT", "/v1/kv/x", "v").await.status,
            call(server, token, "/v3/kv/range", json!({ "key": b64("x") })).await.status,
            call(server, token, "/v3/kv/put", json!({ "key": b64("x") })).await.status,
            call(server, token, "/v3/lease/grant", json!({ "TTL": 1000 })).await.status,
        ]
    };
    let root = token(&server, "root").await;
    for seconds in [100, 100, 99] {
        server.clock.advance(Duration::from_secs(seconds));
        assert_eq!(statuses(&server, &root).await, [200; 5]);
    }
    server.clock.advance(Duration::from_secs(1));
    assert_eq!(statuses(&server, &root).await, [401; 5]);

    // The deadline is part of the token, so a client cannot postpone or remove it.
    let (secret, rest) = root.split_once('-').unwrap();
    for edited in [format!("{secret}-9{rest}"), format!("{secret}.{rest}")] {
        assert_eq!(statuses(&server, &edited).await, [401; 5]);
    }
    let renewed = token(&server, "root").await;
    server.restart().await;
    assert_eq!(statuses(&server, &root).await, [401; 5]);
    assert_eq!(statuses(&server, &renewed).await, [200; 5]);
}

#[tokio::test]
async fn failed_logins_of_one_user_do_not_block_first_login_of_another() {
    let server = start_with_users().await;
    let wrong = json!({ "name": "writer", "password": "outdated" });
    for _ in 0..20 {
        server.post("/v3/auth/authenticate", wrong.clone()).await;
    }
    assert_eq!(server.post("/v3/auth/authenticate", wrong).await.status, 429);
    token(&server, "reader").await;
}

#[tokio::test]
async fn public_gateway_is_served_only_while_users_are_enabled() {
    let status = async |server: &Server| {
        let port = server.request("GET", "/").build().unwrap().url().port().unwrap();
        server.send(server.request("GET", "/version").header("x-quartet-public", port)).await.status
    };
    let server = Server::start().await;
    assert_eq!(status(&server).await, 403);
    let server = enable_with_users(server).await;
    assert_eq!(status(&server).await, 200);
    admin(&server, &token(&server, "root").await, "disable", json!({})).await;
    assert_eq!(status(&server).await, 403);
}
