//! The common name of a client certificate as the user.

use api::etcd::{PutRequest, PutResponse};
use client::etcd::{GrpcClient, GrpcCode};
use reqwest::Client;
use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::{body_of, send, status_of};
use crate::kubeadm::{Host, three_members};
use crate::pki::Pki;
use crate::stream::StreamReader;

/// Retries a call through a leader change. A retry of an applied call fails with 400 or 412.
async fn administer(host: &Host, root: &Client, path: &str, body: serde_json::Value) {
    let path = format!("/v3/auth/{path}");
    eventually(&path, async || host.call(root, &path, body.clone()).await.0 < 500).await;
}

/// Enables authentication. The user `app` may read and write the key `a`, and has a password.
async fn enable_auth(host: &Host, root: &Client) {
    for (path, body) in [
        ("user/add", json!({ "name": "root", "options": { "no_password": true } })),
        ("role/add", json!({ "name": "root" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("user/add", json!({ "name": "app", "password": "secret" })),
        ("role/add", json!({ "name": "a" })),
        ("role/grant", json!({ "name": "a", "perm": { "permType": "READWRITE", "key": "YQ==" } })),
        ("user/grant", json!({ "user": "app", "role": "a" })),
        ("enable", json!({})),
    ] {
        administer(host, root, path, body).await;
    }
}

/// Returns the status of a write, once it is not a temporary failure.
async fn put(host: &Host, client: &Client, key: &str) -> u16 {
    eventually("the write has an outcome", async || {
        let (status, _) = send(client.put(host.url(&format!("/v1/kv/{key}"))).body("v")).await;
        (status < 500).then_some(if status < 300 { 200 } else { status })
    })
    .await
}

#[tokio::test]
async fn every_member_authorizes_writes_by_common_name() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let (hosts, _processes) = three_members(&pki).await;
    let [root, app, unknown] = ["root", "app", "unknown"].map(|name| pki.client(Some(name)));
    assert_eq!(put(&hosts[1], &unknown, "b").await, 200, "authentication is still disabled");
    enable_auth(&hosts[0], &root).await;
    for host in hosts.iter().rev() {
        assert_eq!(put(host, &app, "a").await, 200);
        assert_eq!(put(host, &app, "b").await, 403);
        assert_eq!(put(host, &unknown, "a").await, 403);
    }
    administer(&hosts[0], &root, "user/revoke", json!({ "name": "app", "role": "a" })).await;
    for host in hosts.iter().rev() {
        assert_eq!(put(host, &app, "a").await, 403);
    }
}

#[tokio::test]
async fn common_name_applies_to_grpc_watches_audit_log_and_log_replay() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let mut process = host.start(&[&host], &[]).await;
    let [root, app] = ["root", "app"].map(|name| pki.client(Some(name)));
    enable_auth(&host, &root).await;
    let watch = async |key: &str| {
        let create = json!({ "create_request": { "key": key } });
        StreamReader::open(app.post(host.url("/v3/watch")).body(create.to_string())).await
    };
    assert_eq!(watch("Yg==").await.message().await["canceled"], true);
    let mut stream = watch("YQ==").await;
    assert_eq!(stream.message().await, json!({ "created": true }));

    let grpc = GrpcClient::new(&host.url(""), pki.tls("app")).unwrap();
    let put = async |key: &str| {
        let request: PutRequest =
            serde_json::from_value(json!({ "key": key, "value": "MQ==" })).unwrap();
        grpc.call::<PutResponse>("/etcdserverpb.KV/Put", request)
            .await
            .map_err(|status| status.code())
    };
    assert_eq!(put("Yg==").await.unwrap_err(), GrpcCode::PermissionDenied);
    put("YQ==").await.unwrap();
    assert_eq!(stream.message().await["events"][0]["kv"]["value"], "MQ==");

    administer(&host, &root, "user/revoke", json!({ "name": "app", "role": "a" })).await;
    assert_eq!(stream.message().await["canceled"], true);
    let is_audit = |line: &str| line.contains("user/revoke") && line.contains("root");
    eventually("the change is audited", async || process.log().lines().any(is_audit)).await;

    process.kill().await.unwrap();
    let _process = host.start(&[&host], &[]).await;
    assert_eq!(send(root.get(host.url("/v1/kv/a"))).await, (200, "1".to_owned()));
    assert_eq!(status_of(root.get(host.url("/v1/kv/b"))).await, 404);
}

#[tokio::test]
async fn token_or_proxy_header_overrides_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let _process = host.start(&[&host], &[]).await;
    let root = pki.client(Some("root"));
    enable_auth(&host, &root).await;
    let login = json!({ "name": "app", "password": "secret" });
    let (_, login) = host.call(&root, "/v3/auth/authenticate", login).await;
    for (header, value, status) in [
        ("accept", "*/*", 404),
        ("authorization", login["token"].as_str().unwrap(), 403),
        ("authorization", "expired.1", 401),
        ("x-forwarded-for", "192.0.2.1", 401),
        ("via", "1.1 gateway", 401),
    ] {
        let request = root.get(host.url("/v1/kv/b")).header(header, value);
        assert_eq!(status_of(request).await, status, "{header}: {value}");
    }
    let unknown = pki.client(Some("unknown"));
    assert_eq!(status_of(unknown.get(host.url("/v1/leases"))).await, 403);
}

#[tokio::test]
async fn certificate_is_no_user_without_client_cert_auth() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let _process = host.start(&[&host], &["--client-cert-auth=false"]).await;
    assert!(pki.client(None).get(host.url("/version")).send().await.is_err());
    let root = pki.client(Some("root"));
    enable_auth(&host, &root).await;
    assert_eq!(put(&host, &root, "a").await, 401);
}

#[tokio::test]
async fn certificate_does_not_bypass_tokens_file() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let tokens = chassis::testing::token_entry("ops", "roles = [\"admin\"]");
    std::fs::write(host.dir.join("tokens.toml"), tokens).unwrap();
    let _process = host.start(&[&host], &["--set", "auth.tokens_file=tokens.toml"]).await;
    assert_eq!(put(&host, &pki.client(Some("root")), "a").await, 401);
}

#[tokio::test]
async fn service_registers_with_its_client_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let service = Host::new(&pki, 2);
    let _process = host.start(&[&host], &[]).await;
    let root = pki.client(Some("root"));
    enable_auth(&host, &root).await;
    // A second coordinator stands for any service.
    let endpoints = format!("--set=coordinator.endpoints={}", host.url(""));
    let further = [
        endpoints.as_str(),
        "--set=coordinator.ca_file=../ca.crt",
        "--set=coordinator.certificate_file=../root.crt",
        "--set=coordinator.key_file=../root.key",
    ];
    let _service = service.start(&[&service], &further).await;
    let instances = || root.get(host.url("/v1/services/coordinator"));
    eventually("the service is registered", async || body_of(instances()).await.contains("cp2"))
        .await;
}
