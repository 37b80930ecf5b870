//! TLS from the first byte, and TLS that starts after some plaintext.

use chassis::testing;
use chassis::{Context, RawStream};
use futures_util::FutureExt as _;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::fixture::{Config, LISTENER, Peer, Server, Setup};

fn config_with_tls(dir: &TempDir) -> Config {
    let mut config = Config::default();
    config.base.tls = crate::tls::certificate(dir.path());
    config
}

fn late_tls(config: &Config) -> Setup {
    Setup {
        config: config.clone(),
        listener: |listener| listener.start_tls_on_request(),
        ..Setup::default()
    }
}

#[tokio::test]
async fn greeting_follows_handshake_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let config = config_with_tls(&dir);
    let server = Server::start(Setup { config: config.clone(), ..Setup::default() }).await;
    let plain = Peer::new(TcpStream::connect(server.address()).await.unwrap());
    let mut peer = plain.start_tls(&config).await.unwrap();
    assert_eq!(peer.line().await, "INFO tls=false");
    assert_eq!(peer.call("FILL 3000000").await.len(), 3_000_000);
}

#[tokio::test]
async fn tls_starts_after_plaintext_greeting() {
    let dir = tempfile::tempdir().unwrap();
    let config = config_with_tls(&dir);
    let server =
        Server::start(Setup { starts_tls_after_greeting: true, ..late_tls(&config) }).await;
    let mut plain = Peer::new(TcpStream::connect(server.address()).await.unwrap());
    assert_eq!(plain.line().await, "INFO tls=true");
    let mut peer = plain.start_tls(&config).await.unwrap();
    assert_eq!(peer.call("SECURE").await, "true");
}

#[tokio::test]
async fn plaintext_that_precedes_greeting_fails_handshake() {
    let dir = tempfile::tempdir().unwrap();
    let config = config_with_tls(&dir);
    let server =
        Server::start(Setup { starts_tls_after_greeting: true, ..late_tls(&config) }).await;
    let mut plain = Peer::new(TcpStream::connect(server.address()).await.unwrap());
    plain.send("ECHO injected\n").await;
    server.wait_for_close("tls").await;
    assert!(server.handled().is_empty());
}

#[tokio::test]
async fn tls_starts_on_request_and_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let config = config_with_tls(&dir);
    let server = Server::start(late_tls(&config)).await;
    let mut plain = server.connect().await;
    assert_eq!(plain.call("SECURE").await, "false");
    assert_eq!(plain.call("STARTTLS").await, "READY");
    let mut peer = plain.start_tls(&config).await.unwrap();
    assert_eq!(peer.call("SECURE").await, "true");
    peer.send("STARTTLS\n").await;
    assert_eq!(peer.remaining_lines().await, ["READY", "BYE Tls"]);
}

#[tokio::test]
async fn plaintext_behind_request_for_tls_is_never_handled() {
    let dir = tempfile::tempdir().unwrap();
    let config = config_with_tls(&dir);
    // A whole request, and the start of one that protected bytes would complete.
    for injected in ["ECHO injected\n", "ECHO "] {
        let server = Server::start(late_tls(&config)).await;
        let mut plain = server.connect().await;
        plain.send(&format!("STARTTLS\n{injected}")).await;
        assert_eq!(plain.remaining_lines().await, ["READY", "BYE Tls"]);
        assert_eq!(server.handled(), ["STARTTLS"]);
        server.wait_for_close("tls").await;
    }
}

#[tokio::test]
async fn client_that_logs_in_without_tls_gets_no_request_handled() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(late_tls(&config_with_tls(&dir))).await;
    let mut plain = server.connect().await;
    plain.send("AUTH anything\nECHO secret\n").await;
    assert_eq!(plain.remaining_lines().await, ["WELCOME", "BYE Tls"]);
    assert_eq!(server.handled(), ["AUTH anything"]);
}

#[tokio::test]
async fn serve_raw_passes_stream_with_and_without_tls() {
    let dir = tempfile::tempdir().unwrap();
    let start = async |context: Context<Config>| {
        context.listeners().serve_raw(LISTENER, |mut stream: Box<dyn RawStream>, peer| {
            async move {
                stream.write_all(format!("{}\n", peer.ip()).as_bytes()).await.unwrap();
                stream.shutdown().await.unwrap();
            }
            .boxed()
        });
        Ok(testing::without_routes())
    };
    for config in [Config::default(), config_with_tls(&dir)] {
        let running = testing::start(config.clone(), start).await;
        let address = running.context.listeners().addresses(LISTENER)[0];
        let mut plain = Peer::new(TcpStream::connect(address).await.unwrap());
        let line = if config.base.tls.certificate_file.is_empty() {
            plain.line().await
        } else {
            plain.start_tls(&config).await.unwrap().line().await
        };
        assert_eq!(line, "127.0.0.1");
    }
}
