//! The checks that the leader runs for the agent API.

use coordinator::Config;
use serde_json::{Value, json};

use super::Consul;
use crate::health_checks::instance;

/// Registers a check, and waits until it has this status and its output contains `text`.
async fn expect(consul: &Consul, mut check: Value, status: &str, text: &str) {
    let id = uuid::Uuid::new_v4().to_string();
    check["Name"] = json!(id);
    check["Interval"] = json!("1s");
    consul.put("agent/check/register", check).await;
    let is_expected = |check: &Value| {
        check["Status"] == status && check["Output"].as_str().unwrap().contains(text)
    };
    consul.until("agent/checks", |checks| is_expected(&checks[&id])).await;
}

#[tokio::test]
async fn http_status_decides_health_and_output_quotes_body() {
    let consul = Consul::start().await;
    let (healthy, _task) = instance("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nup").await;
    let redirect =
        format!("HTTP/1.1 302 Found\r\nlocation: http://127.0.0.1:{healthy}/\r\n\r\n").leak();
    for (response, status, text) in [
        (&*redirect, "passing", "200 OK Output: up"),
        ("HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n", "warning", "429"),
        ("HTTP/1.1 500 Oops\r\ncontent-length: 4\r\n\r\ndown", "critical", "Output: down"),
        ("HTTP/1.1 302 Found\r\nlocation: /\r\n\r\n", "critical", "too many redirects"),
    ] {
        let (port, _task) = instance(response).await;
        expect(&consul, json!({"HTTP": format!("http://127.0.0.1:{port}/")}), status, text).await;
    }
}

#[tokio::test]
async fn tcp_and_grpc_checks_report_their_results() {
    let consul = Consul::start().await;
    let open = consul.server.url("").replace("http://", "");
    expect(&consul, json!({"TCP": open}), "passing", "Success").await;
    expect(
        &consul,
        json!({"TCP": testkit::reserved_address(), "Status": "passing"}),
        "critical",
        "refused",
    )
    .await;
    expect(&consul, json!({"GRPC": open}), "passing", "success").await;
    expect(
        &consul,
        json!({"GRPC": format!("{open}/other"), "Status": "passing"}),
        "critical",
        "NotFound",
    )
    .await;
}

#[tokio::test]
async fn https_check_needs_trusted_certificate_unless_verification_is_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let issued = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
    let write = |name: &str, pem: String| {
        std::fs::write(dir.path().join(name), pem).unwrap();
        dir.path().join(name).to_str().unwrap().to_owned()
    };
    let mut config = Config::default();
    config.base.tls.certificate_file = write("web.pem", issued.cert.pem());
    config.base.tls.key_file = write("web.key", issued.signing_key.serialize_pem());
    let settings =
        json!({"check_ca_file": config.base.tls.certificate_file, "consul": {"listen": ["0"]}});
    let target = crate::server::Server::start_with(config).await;
    let server = crate::server::Server::start_with_extensions(Config::default(), &settings).await;
    let consul = Consul { server, dns: testkit::reserved_address(), http: reqwest::Client::new() };

    let url = target.url("/livez").replace("http:", "https:");
    expect(&consul, json!({"HTTP": url}), "critical", "not trusted").await;
    expect(&consul, json!({"HTTP": url, "TLSSkipVerify": true}), "passing", "200 OK").await;
    expect(&consul, json!({"HTTP": url, "TLSServerName": "web.test"}), "passing", "200 OK").await;
}

#[tokio::test]
async fn check_cannot_call_peer_listener() {
    let consul = Consul::start().await;
    let cluster = consul.server.get("/v1/cluster").await.json();
    let url = format!("{}/peer/v1/ask", cluster["members"][0]["peer_url"].as_str().unwrap());
    expect(
        &consul,
        json!({"HTTP": url, "Method": "POST"}),
        "critical",
        "does not serve health checks",
    )
    .await;
}
