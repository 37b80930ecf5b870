//! The reqwest defaults that the client and the webhook caller turn off.

use std::error::Error;
use std::time::Duration;

use client::http::{Client, Config, Path, Query};
use client::webhook::{AddressPolicy, Caller};
use client::{Outcome, TlsConfig};
use http::Method;
use tokio::net::TcpListener;
use tokio::process::Command;

use crate::scripted_server::{ScriptedServer, Step, client, ok, respond_with, webhook_request};

#[tokio::test]
async fn redirect_is_returned_and_not_followed() {
    let target = ScriptedServer::start([ok("")]).await;
    let caller = Caller::new(AddressPolicy::Loopback, TlsConfig::default());
    for status in [302, 307] {
        let location = format!("location: {}\r\n", target.url());
        let peer = ScriptedServer::start([respond_with(status, &location, "")]).await;
        let error = client(&[&peer]).call(Method::GET, "/x").send().await.unwrap_err();
        assert_eq!(error.status.unwrap(), status);
        assert_eq!(caller.post(webhook_request(peer.url())).await.unwrap().status, status);
    }
    assert!(target.received().is_empty());
}

#[tokio::test]
async fn request_has_only_expected_headers_and_response_is_not_decompressed() {
    let peer =
        ScriptedServer::start([respond_with(200, "content-encoding: gzip\r\n", "raw")]).await;
    let reply = client(&[&peer]).call(Method::GET, "/x").send().await.unwrap();
    assert_eq!((reply.header("content-encoding"), &reply.body[..]), (Some("gzip"), &b"raw"[..]));
    let mut url = peer.url();
    url.set_username("user").unwrap();
    Caller::new(AddressPolicy::Loopback, TlsConfig::default())
        .post(webhook_request(url))
        .await
        .unwrap();
    let received = peer.received();
    assert_eq!(received[0].header_names(), ["accept", "host", "user-agent", "x-deadline-ms"]);
    assert_eq!(received[1].header_names(), ["accept", "content-length", "host", "user-agent"]);
}

#[tokio::test]
async fn proxy_environment_variables_are_ignored() {
    let proxy = ScriptedServer::start([ok("")]).await;
    // A test cannot change its own environment, so another test runs in a child process.
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "transport::redirect_is_returned_and_not_followed"])
        .env_clear()
        .envs(["HTTP_PROXY", "ALL_PROXY"].map(|name| (name, proxy.url().to_string())))
        .output();
    let stdout = String::from_utf8(output.await.unwrap().stdout).unwrap();
    assert!(stdout.contains("1 passed"), "{stdout}");
    assert!(proxy.received().is_empty());
}

#[tokio::test]
async fn transport_error_omits_key_and_query() {
    let half = Step::Send("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf".into());
    for step in [Step::HangUp, half] {
        let peer = ScriptedServer::start([step]).await;
        let path = Path::key("/v1/kv/{*key}", b"secret").unwrap();
        let call = client(&[&peer]).call(Method::POST, path).query(Query::raw("a=secret"));
        let error = call.send().await.unwrap_err();
        assert_eq!(error.outcome, Outcome::Unknown);
        let text = format!("{error:?} {}", error.source().unwrap());
        assert!(!text.contains("secret"), "{text}");
    }
}

#[tokio::test]
async fn stalled_tls_handshake_ends_at_connect_timeout_as_not_applied() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    let config = Config { connect_timeout: Duration::from_millis(20), ..Config::default() };
    let client = Client::new(config, [url]).unwrap();
    let error = client.call(Method::POST, "/x").send().await.unwrap_err();
    assert_eq!((&*error.code, error.outcome), ("unavailable", Outcome::NotDone));
    assert!(error.detail.contains("timed out"), "{error}");
}

#[tokio::test]
async fn unsendable_url_is_rejected_without_request() {
    let peer = ScriptedServer::start([ok("")]).await;
    for path in ["/v1/topics/a/subscriptions/..".to_owned(), "/x".repeat(40_000)] {
        let call = client(&[&peer]).call(Method::DELETE, Path::encoded(path));
        let error = call.send().await.unwrap_err();
        assert_eq!((&*error.code, error.outcome), ("invalid-request", Outcome::NotDone));
    }
    assert!(peer.received().is_empty());
}
