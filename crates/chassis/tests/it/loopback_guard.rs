//! Requests with the mark of a public gateway.

use chassis::config::Auth;
use chassis::testing;

use crate::running;
use crate::service::{self, Config};

async fn status(url: &str, marked_port: u16) -> u16 {
    let request = reqwest::Client::new().get(format!("{url}/version"));
    request.header(api::headers::PUBLIC, marked_port).send().await.unwrap().status().as_u16()
}

#[tokio::test]
async fn open_service_rejects_only_mark_for_its_own_port() {
    let service = running(|_| ()).await;
    assert_eq!(status(&service.url, service.context.listen.port()).await, 403);
    assert_eq!(status(&service.url, 80).await, 200);
}

#[tokio::test]
async fn service_with_tokens_or_insecure_accepts_mark() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let auth = Auth { tokens_file: file.path().to_str().unwrap().to_owned() };
    let with_tokens = testing::start(Config { auth, ..Config::default() }, service::start).await;
    for service in [with_tokens, running(|base| base.insecure = true).await] {
        assert_eq!(status(&service.url, service.context.listen.port()).await, 200);
    }
}
