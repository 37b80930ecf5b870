//! Authentication and authorization.

use chassis::testing::token_entry;
use coordinator::Config;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::Consul;

pub(super) async fn start(settings: Value) -> (Consul, NamedTempFile) {
    let tokens = [
        token_entry("writer", "roles = ['read', 'write']"),
        token_entry("reader", "roles = ['read']"),
        token_entry(
            "app",
            "roles = ['read', 'write']\nprefixes = ['app/', 'quartet/services/web/']",
        ),
    ];
    let file = NamedTempFile::new().unwrap();
    let mut config = Config::default();
    std::fs::write(file.path(), tokens.concat()).unwrap();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    (Consul::start_with(config, settings).await, file)
}

#[tokio::test]
async fn token_is_accepted_in_each_place_and_required() {
    let (consul, _file) = start(json!({})).await;
    let put = || consul.request("PUT kv/a");
    for (request, status, text) in [
        (put().header("X-Consul-Token", "writer"), 200, "true"),
        (put().bearer_auth("writer"), 200, "true"),
        (consul.request("PUT kv/a?token=writer"), 200, "true"),
        (put(), 403, "Permission denied"),
        (put().header("X-Consul-Token", "other"), 403, "ACL not found"),
        (consul.request("GET kv/a"), 403, "Permission denied"),
        (consul.request("GET agent/self"), 403, "Permission denied"),
        (consul.request("GET session/info/s"), 403, "Permission denied"),
        (consul.request("GET agent/service/web"), 403, "Permission denied"),
        (consul.request("GET kv/a?dc=dc2"), 403, "Permission denied"),
    ] {
        let response = consul.server.send(request).await;
        assert_eq!((response.status, response.text()), (status, text));
    }
}

#[tokio::test]
async fn roles_and_prefixes_limit_keys_and_services() {
    let (consul, _file) = start(json!({})).await;
    for (token, line, body, status) in [
        ("app", "PUT kv/app/a", "", 200),
        ("app", "GET kv/app/?recurse", "", 200),
        ("app", "PUT kv/other", "", 403),
        ("app", "GET kv/?keys", "", 403),
        ("app", "DELETE kv/a?recurse", "", 403),
        ("app", "PUT txn", r#"[{"KV":{"Verb":"get","Key":"other"}}]"#, 403),
        ("app", "PUT session/create", "", 200),
        ("app", "PUT agent/service/register", r#"{"Name":"web"}"#, 200),
        ("app", "GET health/service/web", "", 200),
        ("app", "PUT agent/service/register", r#"{"Name":"db"}"#, 403),
        ("app", "GET catalog/services", "", 403),
        ("app", "PUT agent/maintenance?enable=true", "", 403),
        ("reader", "GET catalog/services", "", 200),
        ("reader", "PUT session/create", "", 403),
        ("reader", "PUT agent/service/deregister/web", "", 403),
        ("writer", "PUT agent/service/register", r#"{"Name":"broker"}"#, 403),
        ("writer", "PUT agent/service/register", r#"{"Name":"Broker"}"#, 403),
        ("app", "PUT agent/service/register", r#"{"Name":"WEB"}"#, 403),
    ] {
        let response = consul.server.send(consul.request(line).bearer_auth(token).body(body)).await;
        assert_eq!(response.status, status, "{token}: {line}: {}", response.text());
    }
}

#[tokio::test]
async fn dns_serves_only_listed_services_with_authentication() {
    for (listed, web) in
        [(json!([]), ResponseCode::Refused), (json!(["Web"]), ResponseCode::NoError)]
    {
        let (consul, _file) = start(json!({ "dns_services": listed })).await;
        for (name, expected) in [("web", web), ("db", ResponseCode::Refused)] {
            consul.put("agent/service/register?token=writer", json!({ "Name": name })).await;
            let response =
                consul.udp(&format!("{name}.service.consul."), RecordType::A, None).await;
            assert_eq!(response.metadata.response_code, expected, "{name}");
        }
    }
}
