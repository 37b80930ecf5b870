//! Permissions and idempotency keys of authenticated clients.

use chassis::testing::token_entry;
use serde_json::json;

use crate::support::{config, http, send};

#[tokio::test]
async fn idempotency_key_is_scoped_to_token() {
    let dir = tempfile::tempdir().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let tokens = ["ann", "bob", "eve"].map(|name| token_entry(name, "roles = ['write']"));
    std::fs::write(file.path(), tokens.concat()).unwrap();
    let mut config = config(dir.path());
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    let node = chassis::testing::start(config, replica::start).await;
    let put = async |token: &str, value: &'static str| {
        let request = http().put(format!("{}/v1/kv/a", node.url)).bearer_auth(token);
        send(request.header("idempotency-key", "k").body(value)).await
    };
    let first = put("ann", "1").await;
    assert_ne!(put("bob", "1").await.header("etag"), first.header("etag"));
    assert!(put("eve", "2").await.status.is_success());
    assert_eq!(put("ann", "1").await.header("etag"), first.header("etag"));
    assert_eq!(put("ann", "2").await.code(), "idempotency-mismatch");
    node.stop().await;
}

#[tokio::test]
async fn increment_ttl_and_multi_key_read_check_each_key() {
    let dir = tempfile::tempdir().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let tokens = [("both", "'read', 'write'"), ("reader", "'read'"), ("writer", "'write'")];
    let entry = |(name, roles)| token_entry(name, &format!("roles = [{roles}]\nprefixes = ['a/']"));
    std::fs::write(file.path(), tokens.map(entry).concat()).unwrap();
    let mut config = config(dir.path());
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    let node = chassis::testing::start(config, replica::start).await;
    let ttl = || json!({ "ttl_seconds": 600 });
    for (path, body, statuses) in [
        ("increment/a/n", json!({}), [200, 403, 403]),
        ("increment/b/n", json!({}), [403; 3]),
        ("ttl/a/n", ttl(), [200, 403, 200]),
        ("ttl/b/n", ttl(), [403; 3]),
        ("batch/get", json!({ "keys": ["a/n", "%61/m"] }), [200, 200, 403]),
        ("batch/get", json!({ "keys": ["a/n", "b/n"] }), [403; 3]),
    ] {
        for ((token, _), status) in tokens.into_iter().zip(statuses) {
            let request = http().post(format!("{}/v1/{path}", node.url)).bearer_auth(token);
            assert_eq!(send(request.json(&body)).await.status, status, "{token}: {path} {body}");
        }
    }
    node.stop().await;
}
