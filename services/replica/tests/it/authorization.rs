//! Idempotency keys of authenticated clients.

use chassis::testing::token_entry;

use crate::support::{config, http, send};

#[tokio::test]
async fn idempotency_key_is_scoped_to_token() {
    let (dir, file) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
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
