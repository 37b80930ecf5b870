//! A field under a wrong name is rejected, and the fields that real clients send are accepted.

use serde_json::{Value, json};

use super::Consul;

async fn assert_rejected(consul: &Consul, path: &str, valid: &Value, wrong_fields: &Value) {
    for (name, value) in wrong_fields.as_object().unwrap() {
        let mut body = valid.clone();
        body[name] = value.clone();
        let response = consul.call(&format!("PUT {path}"), body.to_string().as_str()).await;
        assert_eq!(response.status, 400, "{path} {body}");
        assert!(response.text().contains("unknown field"), "{body}: {}", response.text());
    }
}

#[tokio::test]
async fn misnamed_field_is_rejected_and_changes_nothing() {
    let consul = Consul::start().await;
    let probe = json!({"TCP": "127.0.0.1:9", "Interval": "1s"});
    let wrong = json!({
        "HealthCheck": probe, "Monitors": [probe], "health_url": "/health", "TTL": "10s",
        "ServicePort": 80, "Host": "web-1", "Tag": ["a"], "Weights": {"Passing": 1, "Warnin": 1},
        "Check": {"TTL": "1m", "DeregisterCriticalServicesAfter": "1m"},
    });
    assert_rejected(&consul, "agent/service/register", &json!({"Name": "web"}), &wrong).await;
    let check = json!({"Name": "disk", "TTL": "1m"});
    assert_rejected(&consul, "agent/check/register", &check, &json!({"Service": "web"})).await;
    let node = json!({"Node": "n", "Address": "127.0.0.1"});
    let wrong = json!({
        "HealthCheck": {"Name": "c"}, "Services": [{"Service": "db"}],
        "Service": {"Service": "db", "Check": probe}, "Check": {"Name": "c", "SeviceID": "db"},
    });
    assert_rejected(&consul, "catalog/register", &node, &wrong).await;
    assert_rejected(&consul, "catalog/deregister", &node, &json!({"ID": "db", "ChekID": "c"}))
        .await;
    let wrong = json!({"TLL": "10s", "Behaviour": "delete", "HealthChecks": ["c"]});
    assert_rejected(&consul, "session/create", &json!({}), &wrong).await;
    let txn = r#"[{"KV":{"Verb":"set","Key":"k","Vaule":"YQ=="}}]"#;
    assert_eq!(consul.call("PUT txn", txn).await.status, 400);

    assert_eq!(consul.get("agent/services").await.json(), json!({}));
    assert_eq!(consul.get("catalog/node/n").await.json(), json!(null));
    assert_eq!(consul.get("session/list").await.json(), json!([]));
    assert_eq!(consul.get("kv/k").await.status, 404);
}

#[tokio::test]
async fn fields_of_stored_objects_and_newer_clients_are_accepted() {
    let consul = Consul::start().await;
    let registration = json!({
        "Node": "n", "Address": "127.0.0.1", "Datacenter": "dc1", "Locality": {"Region": "eu"},
        "Service": {
            "Service": "db", "ContentHash": "1f", "ModifyIndex": 7, "SocketPath": "/run/db.sock",
            "Ports": [{"Name": "sql", "Port": 5432}], "Proxy": {"Expose": {"Checks": true}},
        },
        "Checks": [{
            "Name": "c", "Status": "passing", "ServiceID": "db", "ServiceName": "db",
            "ServiceTags": ["a"], "Definition": {"TCP": "127.0.0.1:9", "Interval": "5s"},
        }],
    });
    consul.put("catalog/register", registration).await;
    assert_eq!(consul.get("health/service/db?passing").await.json()[0]["Node"]["Node"], "n");
    consul.put("session/create", json!({"lockdelay": "1s", "CreateIndex": 1, "Owner": "a"})).await;
    consul.put("txn", json!([{"KV": {"Verb": "set", "Key": "k", "ModifyIndex": 3}}])).await;
}
