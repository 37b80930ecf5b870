//! Service discovery: `/v1/services` and `/v1/targets`.

use std::time::Duration;

use client::coordinator::Coordinator;
use client::http::{Client, Config};
use serde_json::json;

use crate::server::Server;
use crate::stream::StreamReader;

#[tokio::test]
async fn instance_expires_without_heartbeats() {
    let server = Server::start().await;
    let path = "/v1/services/web/w-1";
    let request = json!({ "address": "10.0.0.1", "port": 80, "tags": ["a"], "meta": { "zone": "x" },
                          "check": { "ttl_seconds": 10 } });
    let registered = server.put(path, &request.to_string()).await.json();
    assert_eq!(registered["ttl_seconds"], 10);
    server.clock.advance(Duration::from_secs(9));
    assert_eq!(server.put(&format!("{path}/heartbeat"), "").await.status, 200);
    server.clock.advance(Duration::from_secs(9));
    let view = server.get("/v1/services/web?healthy=true").await.json();
    assert_eq!(view["instances"][0]["meta"]["zone"], "x");
    assert_eq!(view["instances"][0]["status"], "passing");
    server.clock.advance(Duration::from_secs(2));
    server.until("/v1/services/web", |response| response.json()["instances"] == json!([])).await;
    let late = server.put(&format!("{path}/heartbeat"), "").await;
    late.assert_problem(404, "service-not-found");
}

#[tokio::test]
async fn registering_again_replaces_and_keeps_one_lease() {
    let server = Server::start().await;
    for port in [80, 81, 82] {
        let request = json!({ "address": "h", "port": port, "check": { "ttl_seconds": 30 } });
        server.put("/v1/services/web/w", &request.to_string()).await;
    }
    assert_eq!(server.get("/v1/leases").await.json()["leases"].as_array().unwrap().len(), 1);
    assert_eq!(server.get("/v1/services/web/w").await.json()["port"], 82);
    let request = json!({ "address": "h", "port": 83 });
    server.put("/v1/services/web/w", &request.to_string()).await;
    assert_eq!(server.get("/v1/leases").await.json()["leases"], json!([]));
    assert_eq!(server.get("/v1/services/web/w").await.json()["port"], 83);
    server.put("/v1/services/web/w/heartbeat", "").await.assert_problem(409, "conflict");
    assert_eq!(server.call("DELETE", "/v1/services/web/w", "").await.status, 200);
    server.call("DELETE", "/v1/services/web/w", "").await.assert_problem(404, "service-not-found");
}

#[tokio::test]
async fn instance_registered_through_etcd_api_is_listed_and_watched() {
    let server = Server::start().await;
    // quartet/services/broker/b-1 = {"address":"127.0.0.1","port":7070}
    let put = json!({ "key": "cXVhcnRldC9zZXJ2aWNlcy9icm9rZXIvYi0x",
                      "value": "eyJhZGRyZXNzIjoiMTI3LjAuMC4xIiwicG9ydCI6NzA3MH0=" });
    assert_eq!(server.post("/v3/kv/put", put).await.status, 200);
    let list = server.get("/v1/services").await.json();
    assert_eq!(list["services"], json!([{ "service": "broker", "instances": 1, "healthy": 1 }]));
    let mut watch = StreamReader::open(server.request("GET", "/v1/services/broker/watch")).await;
    let put = watch.change().await;
    assert_eq!((put.id, &put.data["port"]), (Some(2), &json!(7070)));
    server.call("DELETE", "/v1/services/broker/b-1", "").await;
    let gone = watch.change().await;
    assert_eq!((gone.name.as_str(), &gone.data["instance"]), ("delete", &json!("b-1")));
}

#[tokio::test]
async fn put_without_body_keeps_registration() {
    let server = Server::start().await;
    let instance = json!({ "address": "h", "port": 80, "check": { "ttl_seconds": 60 } });
    server.put("/v1/services/web/w", &instance.to_string()).await;
    let before = server.get("/v1/services/web/w").await.json();
    assert_eq!(server.put("/v1/services/web/w", "").await.status, 400);
    assert_eq!(server.put("/v1/services/web/w/heartbeat", "").await.json()["ttl_seconds"], 60);
    assert_eq!(server.get("/v1/services/web/w").await.json(), before);
}

#[tokio::test]
async fn http_check_marks_instances_passing_or_failing() {
    let server = Server::start().await;
    let own = server.url("");
    let port: u16 = own.rsplit(':').next().unwrap().parse().unwrap();
    let register = |port: u16, path: &str| {
        let check = json!({ "http": path, "interval_seconds": 1 });
        json!({ "address": "127.0.0.1", "port": port, "check": check }).to_string()
    };
    server.put("/v1/services/web/up", &register(port, "/livez")).await;
    server.put("/v1/services/web/down", &register(port, "/nothing-here")).await;
    let status = |response: &crate::server::Response| response.json()["status"].clone();
    server.until("/v1/services/web/up", |response| status(response) == "passing").await;
    server.until("/v1/services/web/down", |response| status(response) == "failing").await;
    let healthy = server.get("/v1/services/web?healthy").await.json();
    assert_eq!(healthy["instances"].as_array().unwrap().len(), 1);
}

/// Keys written directly under the services prefix count as instances, whatever their values.
#[tokio::test]
async fn malformed_instances_do_not_stop_health_checks() {
    let server = Server::start().await;
    let port: u16 = server.url("").rsplit(':').next().unwrap().parse().unwrap();
    let endless = json!({ "http": "/livez", "interval_seconds": u64::MAX });
    let bad = json!({ "http": "/nothing-here", "interval_seconds": 1 });
    let values = [
        json!({ "address": "127.0.0.1", "port": port, "check": endless }),
        json!(["127.0.0.1", port, [], {}, bad, "passing"]),
    ];
    for (at, value) in values.iter().enumerate() {
        let key = format!("/v1/kv/quartet/services/odd/{at}");
        assert_eq!(server.put(&key, &value.to_string()).await.status, 201);
    }
    let request = json!({ "address": "127.0.0.1", "port": port, "check": bad }).to_string();
    server.put("/v1/services/web/down", &request).await;
    let status = |response: &crate::server::Response| response.json()["status"].clone();
    server.until("/v1/services/web/down", |response| status(response) == "failing").await;
    // The checks still work in the next round.
    let request = request.replace("/nothing-here", "/livez");
    server.put("/v1/services/web/down", &request).await;
    server.until("/v1/services/web/down", |response| status(response) == "passing").await;
}

#[tokio::test]
async fn targets_list_instances_for_prometheus() {
    let server = Server::start().await;
    for (path, address, meta) in [
        ("broker/b-1", "10.0.0.1", json!({ "scheme": "https" })),
        ("broker/b-2", "::1", json!({})),
        ("gateway/g", "10.0.0.2", json!({ "quartet_admin_url": "http://10.0.0.2:71" })),
    ] {
        let request = json!({ "address": address, "port": 70, "meta": meta });
        let registered = server.put(&format!("/v1/services/{path}"), &request.to_string()).await;
        assert_eq!(registered.status, 200);
    }
    let brokers = json!([
        { "targets": ["10.0.0.1:70"],
          "labels": { "__scheme__": "https", "node": "b-1", "service": "broker" } },
        { "targets": ["[::1]:70"], "labels": { "node": "b-2", "service": "broker" } },
    ]);
    assert_eq!(server.get("/v1/targets?service=broker").await.json(), brokers);
    assert_eq!(
        server.get("/v1/targets?service=gateway").await.json()[0]["targets"],
        json!(["10.0.0.2:71"])
    );
    assert_eq!(server.get("/v1/targets").await.json().as_array().unwrap().len(), 3);
    server.get("/v1/targets?services=broker").await.assert_problem(400, "invalid-request");
}

async fn register_tagged(server: &Server, path: &str, tags: &[&str]) {
    let request = json!({ "address": "h", "port": 80, "tags": tags }).to_string();
    assert_eq!(server.put(&format!("/v1/services/{path}"), &request).await.status, 200);
}

#[tokio::test]
async fn tag_filter_selects_instances_that_have_all_tags() {
    let server = Server::start().await;
    register_tagged(&server, "db/a", &["v1"]).await;
    register_tagged(&server, "web/b", &["v2", "eu west"]).await;
    register_tagged(&server, "web/c", &["v2"]).await;
    let view = server.get("/v1/services/web?tag=v2&healthy&tag=eu+west").await.json();
    let instances = view["instances"].as_array().unwrap();
    assert_eq!((instances.len(), &instances[0]["instance"]), (1, &json!("b")));
    let list = server.get("/v1/services?tag=v2&ignored=1").await.json();
    assert_eq!(list["services"], json!([{ "service": "web", "instances": 2, "healthy": 2 }]));
    let target = json!({ "targets": ["h:80"], "labels": { "node": "a", "service": "db" } });
    assert_eq!(server.get("/v1/targets?tag=v1").await.json(), json!([target]));
    assert_eq!(server.get("/v1/targets?tag=V1").await.json(), json!([]));
    server.get("/v1/services/web?tag=").await.assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn tagged_watch_reports_gained_tag_as_put_and_lost_tag_as_delete() {
    let server = Server::start().await;
    for (path, tag) in [("web/a", "v1"), ("web/a", "v1"), ("web/b", "v2"), ("web/c", "v1")] {
        register_tagged(&server, path, &[tag]).await;
    }
    let mut watch =
        StreamReader::open(server.request("GET", "/v1/services/web/watch?tag=v2")).await;
    server.call("DELETE", "/v1/services/web/c", "").await;
    register_tagged(&server, "web/a", &["v2"]).await;
    register_tagged(&server, "web/b", &[]).await;
    server.call("DELETE", "/v1/services/web/a", "").await;
    for (name, instance) in [("put", "b"), ("put", "a"), ("delete", "b"), ("delete", "a")] {
        let event = watch.change().await;
        assert_eq!((event.name.as_str(), &event.data["instance"]), (name, &json!(instance)));
    }
}

#[tokio::test]
async fn client_watch_reports_existing_and_changed_instances_of_one_service() {
    let server = Server::start().await;
    let url: client::Url = server.url("").parse().unwrap();
    let client = Coordinator::new(Client::new(Config::default(), [url]).unwrap());
    register_tagged(&server, "web/a", &[]).await;
    let mut watch = client.watch_service("web").await.unwrap();
    register_tagged(&server, "db/c", &[]).await;
    register_tagged(&server, "web/b", &["v2"]).await;
    server.call("DELETE", "/v1/services/web/a", "").await;
    for (name, instance) in [("put", "a"), ("put", "b"), ("delete", "a")] {
        let next =
            async || Some(watch.next().await.unwrap()).filter(|event| event.event != "bookmark");
        let event = testkit::eventually("a change arrives", next).await;
        let data: serde_json::Value = serde_json::from_str(&event.data).unwrap();
        assert_eq!((event.event.as_str(), &data["instance"]), (name, &json!(instance)));
    }
}

#[tokio::test]
async fn instance_from_get_can_be_edited_and_put_back() {
    let server = Server::start().await;
    let path = "/v1/services/web/w";
    let settings = |instance: &serde_json::Value| {
        ["address", "port", "tags", "meta", "check", "probe", "lease"]
            .map(|field| instance[field].clone())
    };
    let grpc = json!({ "grpc": "/shop.Cart", "grpc_tls": true, "interval_seconds": 60 });
    for check in [json!(null), json!({ "ttl_seconds": 60 }), json!({ "tcp": "" }), grpc] {
        let request =
            json!({ "address": "127.0.0.1", "port": testkit::free_port(), "check": check });
        server.put(path, &request.to_string()).await;
        let mut instance = server.get(path).await.json();
        instance["tags"] = json!(["edited"]);
        let replaced = server.put(path, &instance.to_string()).await;
        assert_eq!(replaced.status, 200, "{}", replaced.text());
        assert_eq!(settings(&server.get(path).await.json()), settings(&instance));
    }
    let instance = server.get(path).await.json();
    for (field, value) in [
        ("instance", json!("other")),
        ("tag", json!("a")),
        ("probe", json!({ "grcp": "" })),
        ("check", json!(null)),
        ("check", json!({ "tcp": "" })),
    ] {
        let mut edited = instance.clone();
        edited[field] = value;
        let rejected = server.put(path, &edited.to_string()).await;
        assert!(rejected.status == 400 && rejected.text().contains(field), "{}", rejected.text());
    }
}

#[tokio::test]
async fn unusable_address_is_corrected_or_rejected_with_its_cause() {
    let server = Server::start().await;
    let path = "/v1/services/web/w";
    for (address, target) in [("h:80", "h:80"), ("[::1]:80", "[::1]:80"), ("::1", "[::1]:80")] {
        server.put(path, &json!({ "address": address, "port": 80 }).to_string()).await;
        assert_eq!(server.get("/v1/targets").await.json()[0]["targets"], json!([target]));
    }
    for (address, check, cause) in [
        ("h:81", json!(null), "includes the port 81"),
        ("http://h", json!(null), "scheme"),
        ("10.0.0.256", json!(null), "host name or an IP address"),
        ("h", json!({ "http": "http://h:99999/" }), "check.http"),
        ("h", json!({ "http": "http://h:0/" }), "check.http: the port"),
        ("h", json!({ "tcp": "a..b:1" }), "check.tcp: the host"),
    ] {
        let request = json!({ "address": address, "port": 80, "check": check }).to_string();
        for method in ["PUT", "PATCH"] {
            let rejected = server.call(method, path, &request).await;
            assert!(rejected.status == 400 && rejected.text().contains(cause), "{request}");
        }
    }
    // Older releases stored such addresses.
    server.put("/v1/kv/quartet/services/web/w", r#"{"address":"h:81","port":80}"#).await;
    assert_eq!(server.get(path).await.json()["address"], "h:81");
}
