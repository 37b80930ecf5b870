//! Clients on several hosts, which are different loopback addresses here.

use std::net::IpAddr;

use coordinator::Config;
use hickory_proto::rr::RecordType;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};

use super::{Consul, each};
use crate::server::Response;

/// Builds the request `"METHOD PATH"` from the host `127.0.2.HOST`.
fn request_from(consul: &Consul, host: u8, line: &str) -> RequestBuilder {
    let client = Client::builder().local_address(IpAddr::from([127, 0, 2, host])).build();
    RequestBuilder::from_parts(client.unwrap(), consul.request(line).build().unwrap())
}

async fn call_from(consul: &Consul, host: u8, line: &str, body: &Value) -> Response {
    let response =
        consul.server.send(request_from(consul, host, line).body(body.to_string())).await;
    assert_eq!(response.status, 200, "{line}: {}", response.text());
    response
}

async fn passing_nodes(consul: &Consul) -> Vec<String> {
    each(&consul.get("health/service/web?passing").await.json(), "/Node/Node")
}

#[tokio::test]
async fn agent_calls_affect_only_host_of_caller() {
    let mut consul = Consul::start().await;
    let service = json!({"Name": "web", "Port": 80, "Check": {"TTL": "1h"}});
    let none = Value::Null;
    for host in [1, 2] {
        call_from(&consul, host, "PUT agent/service/register", &service).await;
    }
    let first = "ip-127-0-2-1";
    let second = "ip-127-0-2-2";
    for (host, line, expected) in [
        (1, "PUT agent/check/pass/service:web", &[first][..]),
        (2, "PUT agent/check/pass/service:web", &[first, second]),
        (1, "PUT agent/maintenance?enable=true", &[second]),
        (1, "PUT agent/maintenance?enable=false", &[first, second]),
        (2, "PUT agent/service/maintenance/web?enable=true", &[first]),
        (2, "PUT agent/service/deregister/web", &[first]),
    ] {
        call_from(&consul, host, line, &none).await;
        assert_eq!(passing_nodes(&consul).await, expected, "{host}: {line}");
    }
    consul.server.restart().await;
    let answers = consul.udp("web.service.consul.", RecordType::A, None).await.answers;
    assert_eq!(super::dns::data(&answers), ["127.0.2.1"]);
    assert_eq!(each(&consul.get("catalog/nodes").await.json(), "/Node"), [first, "quartet"]);
    assert_eq!(call_from(&consul, 2, "GET agent/services", &none).await.json(), json!({}));
    let own = call_from(&consul, 2, "GET agent/self", &none).await.json();
    assert_eq!([&own["Config"]["NodeName"], &own["Member"]["Addr"]], [second, "127.0.2.2"]);
}

#[tokio::test]
async fn session_belongs_to_host_of_caller() {
    let consul = Consul::start().await;
    let check = json!({"Name": "disk", "TTL": "1h", "Status": "passing"});
    for host in [1, 2] {
        call_from(&consul, host, "PUT agent/check/register", &check).await;
        let session = json!({"Checks": ["serfHealth", "disk"]});
        call_from(&consul, host, "PUT session/create", &session).await;
    }
    call_from(&consul, 1, "PUT agent/check/fail/disk", &Value::Null).await;
    assert_eq!(each(&consul.get("session/list").await.json(), "/Node"), ["ip-127-0-2-2"]);
}

#[tokio::test]
async fn client_or_trusted_proxy_can_state_host() {
    let settings = json!({"trusted_proxies": ["127.0.2.9/32"]});
    let consul = Consul::start_with(Config::default(), settings).await;
    for (host, header, value, expected) in [
        (1, "x-quartet-host", "Web-1", "web-1"),
        (1, "x-quartet-host", "127.0.3.1", "ip-127-0-3-1"),
        (9, "x-forwarded-for", "127.0.3.2", "ip-127-0-3-2"),
        (1, "x-forwarded-for", "127.0.3.2", "ip-127-0-2-1"),
    ] {
        let request = request_from(&consul, host, "GET agent/self").header(header, value);
        assert_eq!(consul.server.send(request).await.json()["Config"]["NodeName"], expected);
    }
    consul.put("agent/service/register?quartet-host=web-1", json!({"Name": "web"})).await;
    assert_eq!(passing_nodes(&consul).await, ["web-1"]);
    assert_eq!(consul.get("agent/self?quartet-host=a%20b").await.status, 400);
}

#[tokio::test]
async fn shared_node_rejects_what_needs_host_nodes() {
    let consul = Consul::start_with(Config::default(), json!({"host_nodes": false})).await;
    let service = |id: &str, address: &str| json!({"Name": "web", "ID": id, "Address": address, "Check": {"CheckID": "c", "TTL": "1h"}});
    consul.register(service("a", "127.0.2.1")).await;
    for (response, status) in [
        (consul.call("PUT agent/service/register", service("b", "127.0.2.2")).await, 409),
        (consul.get("agent/self?quartet-host=a").await, 400),
    ] {
        assert_eq!((response.status, response.text().contains("host_nodes")), (status, true));
    }
}

#[tokio::test]
async fn registrations_on_shared_node_keep_working_with_host_nodes() {
    let mut consul = Consul::start_with(Config::default(), json!({"host_nodes": false})).await;
    let none = Value::Null;
    let web = json!({"Name": "web", "Port": 80, "Check": {"TTL": "1h"}});
    let old = json!({"Name": "web", "Address": "127.0.2.1", "Check": {"TTL": "1h"}});
    call_from(&consul, 1, "PUT agent/service/register", &old).await;
    consul.server.restart_with_extensions(&json!({"consul": {"listen": ["127.0.0.1:0"]}})).await;

    call_from(&consul, 2, "PUT agent/service/register", &web).await;
    // An instance that has the address of its node is listed without one.
    for (host, address) in [(1, "127.0.2.1"), (2, "")] {
        let services = call_from(&consul, host, "GET agent/services", &none).await.json();
        assert_eq!(services.as_object().unwrap().len(), 1);
        assert_eq!(services["web"]["Address"], address);
    }
    let shared = "quartet";
    let second = "ip-127-0-2-2";
    let session = json!({"Checks": ["serfHealth", "service:web"]});
    for (host, line, body, expected) in [
        (1, "PUT agent/check/pass/service:web", &none, &[shared][..]),
        (2, "PUT agent/check/pass/service:web", &none, &[second, shared]),
        (1, "PUT agent/service/register", &web, &[second, shared]),
        (1, "PUT session/create", &session, &[second, shared]),
        (1, "PUT agent/service/maintenance/web?enable=true", &none, &[second]),
        (1, "PUT agent/service/maintenance/web?enable=false", &none, &[second, shared]),
        (2, "PUT agent/service/deregister/web", &none, &[shared]),
        (1, "PUT agent/service/deregister/web", &none, &[]),
    ] {
        call_from(&consul, host, line, body).await;
        assert_eq!(passing_nodes(&consul).await, expected, "{host}: {line}");
    }
    assert_eq!(consul.get("health/service/web").await.json(), json!([]));
}
