//! Bad input gets Consul's plain text, and changes nothing.

use serde_json::json;

use super::Consul;

#[tokio::test]
async fn bad_request_gets_status_and_plain_text() {
    let consul = Consul::start().await;
    let large = "x".repeat((512 << 10) + 1);
    let many = json!(vec![json!({"KV": {"Verb": "get"}}); 65]).to_string();
    for (line, body, status, text) in [
        ("PUT kv/", "", 400, "Missing key name"),
        ("PUT kv/a", &large, 413, "524288"),
        ("PUT kv/a", &large.repeat(8), 413, "too large"),
        ("GET kv/a?max_stale=soon", "", 400, "Invalid max_stale"),
        ("PUT agent/service/register", r#"{"Name":"a","Chek":{"TTL":"1s"}}"#, 400, "unknown field"),
        (
            "PUT agent/check/register",
            r#"{"Name":"a","TTL":"1s","Stats":"x"}"#,
            400,
            "unknown field",
        ),
        ("PUT catalog/deregister", r#"{"Node":"n","Service":"a"}"#, 400, "unknown field"),
        ("PUT kv/a?cas=1&acquire=s", "", 400, "Conflicting flags"),
        ("PUT kv/a?flags=-1", "", 400, "Invalid flags"),
        ("PUT kv/a?acquire=s", "", 500, "invalid session \"s\""),
        ("POST kv/a", "", 405, "POST"),
        ("GET kv/a?wait=5", "", 400, "Invalid wait time"),
        ("GET kv/a?stale&consistent", "", 400, "conflicting"),
        ("GET kv/a?dc=none", "", 500, "No path to datacenter"),
        ("GET kv/a?ns=team", "", 501, "`ns` is not implemented"),
        ("DELETE kv/?recurse&filter=a", "", 400, "does not support ?filter"),
        ("GET health/service/web?filter=Service.Tags==a", "", 400, "Invalid match operator"),
        ("GET catalog/services?filter=((", "", 400, "expected a selector"),
        ("PUT txn", &many, 413, "too many operations"),
        ("PUT txn", r#"[{"Node":{}}]"#, 501, "`Node` is not implemented"),
        ("PUT session/create", r#"{"TTL":"1s"}"#, 500, "Invalid Session TTL"),
        ("PUT session/create", r#"{"Checks":["\u001b[2J"]}"#, 400, "Missing check '\u{fffd}[2J'"),
        ("PUT agent/service/register", "{", 400, "Request decode failed"),
        ("PUT agent/service/register", r#"{"Name":"a","Port":"1"}"#, 400, "Port must be"),
        ("PUT agent/service/register", r#"{"Name":"a","Address":"h:1","Port":1}"#, 400, "a port"),
        ("PUT agent/service/register", r#"{"Name":"a/b"}"#, 400, "Invalid service name"),
        ("PUT agent/service/register", r#"{"Name":"a","Kind":"connect-proxy"}"#, 501, "Connect"),
        (
            "PUT agent/service/register",
            r#"{"Name":"a","Check":{"args":["true"]}}"#,
            400,
            "Scripts are disabled",
        ),
        (
            "PUT agent/check/register",
            r#"{"Name":"a","TTL":"1s","ServiceID":"b"}"#,
            404,
            "Unknown service ID",
        ),
        ("PUT agent/check/pass/none", "", 404, "Unknown check ID"),
        ("PUT catalog/deregister", r#"{"Node":"quartet"}"#, 400, "agent's node"),
        ("GET query", "", 501, "/v1/query is not implemented"),
        ("GET snapshot", "", 501, "not implemented"),
        ("GET acl/tokens", "", 401, "ACL support disabled"),
        ("GET leases", "", 404, "Invalid URL path"),
    ] {
        let response = consul.call(line, body).await;
        assert_eq!(response.status, status, "{line}: {}", response.text());
        assert!(response.text().contains(text), "{line}: {}", response.text());
        assert!(response.header("content-type").starts_with("text/plain"), "{line}");
    }
    assert_eq!(consul.server.get("/v1/cluster").await.json()["revision"], 1);
}

#[tokio::test]
async fn body_is_accepted_as_clients_and_editors_write_it() {
    let consul = Consul::start().await;
    let body = "\u{feff}{\r\n\"name\": \"web\", \"TAGS\": null, \"enable_tag_override\": true, \"Check\": {}, \"New\": null}\r\n";
    consul.put("agent/service/register/", body).await;
    assert_eq!(consul.get("agent/services").await.json()["web"]["EnableTagOverride"], true);
}

#[tokio::test]
async fn field_that_is_safe_to_ignore_is_accepted() {
    let consul = Consul::start().await;
    let service = json!({
        "Name": "web", "Owner": "team", "Datacenter": "dc1", "SocketPath": "/run/web.sock",
        "Ports": [{"Name": "http", "Port": 80}], "Proxy": {"Mode": "direct"},
        "Weights": {"Passing": 2, "Critical": 1}, "Check": {"ID": "c", "TTL": "1m"},
    });
    consul.register(service).await;
    consul.put("agent/check/register", json!({"Name": "disk", "TTL": "1m", "Output": "ok"})).await;
    assert_eq!(consul.get("agent/services").await.json()["web"]["Weights"]["Passing"], 2);
    assert_eq!(consul.get("agent/checks").await.json().as_object().unwrap().len(), 2);

    let external = json!({"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "db"}});
    consul.put("catalog/register", external).await;
    let instance = json!({"Node": "n", "ServiceID": "db", "ServiceName": "db"});
    consul.put("catalog/deregister", instance).await;
    assert_eq!(consul.get("catalog/service/db").await.json(), json!([]));
    assert_eq!(consul.get("catalog/node/n").await.json()["Node"]["Node"], "n");
    consul.put("catalog/deregister", json!({"Node": "n", "NodeMeta": {"rack": "1"}})).await;
    assert_eq!(consul.get("catalog/node/n").await.json(), json!(null));
    assert_eq!(consul.get("catalog/nodes?consistent&max_stale=1s").await.status, 200);
}

#[tokio::test]
async fn port_in_use_fails_startup_with_name_of_setting() {
    let taken = tokio::net::UdpSocket::bind(testkit::free_address()).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut config = coordinator::Config::default();
    config.base.data_dir = dir.path().to_owned();
    let mut options = chassis::testing::Options::of::<coordinator::Config>();
    let settings = json!({"consul": {"dns_listen": [taken.local_addr().unwrap()]}});
    options.extensions = options.extensions.with_service(&settings);
    let error =
        chassis::testing::start_with(config, options, coordinator::start).await.err().unwrap();
    assert!(error.to_string().contains("consul.dns_listen"), "{error}");
}
