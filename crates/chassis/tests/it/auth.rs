//! Authentication and authorization.

use std::path::Path;

use chassis::config::Auth;
use chassis::testing::{self, Running, token_entry};
use reqwest::{Client, Method, Response};

use crate::service::{self, Config};

const READER: &str = "qt_reader";
const PREFIXED: &str = "qt_mine";
const ADMIN: &str = "qt_admin";
const ARCHIVER: &str = "qt_archiver";
const EXPIRED: &str = "qt_old";

async fn running(dir: &Path) -> Running<Config> {
    let file = dir.join("tokens.toml");
    let tokens = [
        token_entry(READER, "roles = ['read']"),
        token_entry(PREFIXED, "roles = ['read', 'write']\nprefixes = ['4']"),
        token_entry(ADMIN, "roles = ['admin']"),
        token_entry(ARCHIVER, "roles = ['archive']"),
        token_entry(EXPIRED, "roles = ['admin']\nexpires = '2020-01-01T00:00:00Z'"),
    ];
    std::fs::write(&file, tokens.concat()).unwrap();
    let auth = Auth { tokens_file: file.to_str().unwrap().to_owned() };
    testing::start(Config { auth, ..Config::default() }, service::start).await
}

async fn send(service: &Running<Config>, method: Method, path: &str, token: &str) -> Response {
    let request = Client::new().request(method, format!("{}{path}", service.url));
    let request = if token.is_empty() { request } else { request.bearer_auth(token) };
    request.send().await.unwrap()
}

#[tokio::test]
async fn archive_token_is_accepted_only_for_requests_of_archiver() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    // This service has no archive routes, so an accepted request gets 404.
    for (method, path, status) in [
        (Method::POST, "/v1/archive/base", 404),
        (Method::POST, "/v1/archive/changes", 404),
        (Method::GET, "/v1/archive/changes", 403),
        (Method::DELETE, "/v1/archive/status", 403),
        (Method::GET, "/items/42", 403),
        (Method::GET, "/metrics", 403),
        (Method::GET, "/version", 200),
    ] {
        let response = send(&service, method.clone(), path, ARCHIVER).await;
        assert_eq!(response.status(), status, "{method} {path}");
    }
    let verifier = service.context.token_verifier().unwrap();
    assert!(verifier.verify(ARCHIVER, None).is_err());
    assert_eq!(verifier.callers().len(), 3);
}

#[tokio::test]
async fn each_route_enforces_its_rule() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    for (path, token, status) in [
        ("/livez", "", 200),
        ("/readyz", "", 200),
        ("/openapi.json", "", 200),
        ("/events", "", 200),
        ("/items/42", "", 401),
        ("/items/42", "qt_unknown", 401),
        ("/items/42", EXPIRED, 401),
        ("/items/42", READER, 200),
        ("/items/42", PREFIXED, 200),
        ("/items/%342", PREFIXED, 200),
        ("/items/52", PREFIXED, 403),
        ("/items/%352", PREFIXED, 403),
        ("/headers?prefix=42", PREFIXED, 200),
        ("/headers?prefix=52", PREFIXED, 403),
        // An ambiguous parameter counts as absent.
        ("/headers?prefix=42&prefix=52", PREFIXED, 403),
        ("/headers?pre%66ix=42", PREFIXED, 403),
        ("/headers", PREFIXED, 403),
        ("/headers", READER, 200),
        ("/metrics", "", 401),
        ("/metrics", PREFIXED, 403),
        ("/metrics", READER, 200),
        // This route has no rule.
        ("/page?limit=1", READER, 403),
        ("/page?limit=1", ADMIN, 200),
        ("/nowhere", "", 401),
        ("/nowhere", PREFIXED, 404),
    ] {
        let response = send(&service, Method::GET, path, token).await;
        assert_eq!(response.status(), status, "{path} {token}");
        assert_eq!(response.headers().contains_key("www-authenticate"), status == 401, "{path}");
        assert!(response.headers().contains_key("x-trace-id"), "{path}");
        if status == 401 || status == 403 {
            let problem: serde_json::Value = response.json().await.unwrap();
            assert!(problem["trace_id"].is_string(), "{problem}");
            assert!(!problem.to_string().contains("qt_unknown"), "{problem}");
        }
    }
    let unscoped = send(&service, Method::GET, "/headers", PREFIXED).await.text().await.unwrap();
    assert!(unscoped.contains("the prefixes `4`") && unscoped.contains("`?prefix=`"), "{unscoped}");
    // The role `read` does not allow writes.
    assert_eq!(send(&service, Method::POST, "/items/42", READER).await.status(), 403);
    assert_eq!(send(&service, Method::POST, "/items/42", PREFIXED).await.status(), 405);
}

#[tokio::test]
async fn failed_attempts_are_rate_limited_without_blocking_valid_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    let mut status = 401;
    for attempt in 0..100 {
        let response = send(&service, Method::GET, "/items/42", &format!("qt_{attempt}")).await;
        status = response.status().as_u16();
        if status == 429 {
            assert!(response.headers().contains_key("retry-after"));
            break;
        }
    }
    assert_eq!(status, 429);
    assert_eq!(send(&service, Method::GET, "/items/42", READER).await.status(), 200);
}

#[tokio::test]
async fn tokens_file_is_reloaded_without_restart() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    let file = dir.path().join("tokens.toml");
    let until = async |token: &str, status: u16| {
        let polling = async {
            while send(&service, Method::GET, "/items/42", token).await.status() != status {
                // Faster polling with an unknown token exhausts the limit on failed attempts.
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        };
        let timeout = std::time::Duration::from_secs(30);
        tokio::time::timeout(timeout, polling).await.expect("the file is reloaded within seconds");
    };
    // An invalid file leaves the previous tokens in place.
    std::fs::write(&file, "token = 1").unwrap();
    assert_eq!(send(&service, Method::GET, "/items/42", READER).await.status(), 200);
    std::fs::write(&file, token_entry("qt_new", "roles = ['read']")).unwrap();
    until("qt_new", 200).await;
    assert_eq!(send(&service, Method::GET, "/items/42", READER).await.status(), 401);
}

#[tokio::test]
async fn revocation_ends_long_polls_and_streams_of_the_token() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    let stream = send(&service, Method::GET, "/private-events", ADMIN).await;
    assert_eq!(stream.status(), 200);
    let revoke = async { std::fs::write(dir.path().join("tokens.toml"), "").unwrap() };
    let ended =
        async { tokio::join!(send(&service, Method::GET, "/poll", ADMIN), stream.text(), revoke) };
    let timeout = std::time::Duration::from_secs(30);
    let (poll, text, ()) = tokio::time::timeout(timeout, ended).await.unwrap();
    assert_eq!((poll.status().as_u16(), text.unwrap().trim()), (401, ": open"));
}

#[tokio::test]
async fn invalid_tokens_file_fails_startup() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.toml");
    for (text, expected) in [
        ("[[token]]\nname = 'a'", "not a valid tokens file"),
        (&token_entry("a", "roles = []"), "`roles` must list"),
        (&token_entry("a", "roles = ['read']\nprefixes = ['']"), "a prefix must not be empty"),
        (
            &token_entry("a", "roles = ['read']\nexpires = 'soon'"),
            "`expires` must be an RFC 3339 time",
        ),
        ("[[token]]\nname = 'a'\nsha256 = '+f'\nroles = ['read']", "64 hex digits"),
        (&format!("\n#scram {} SCRAM-SHA-256$4096", "0".repeat(64)), "SCRAM keys in line 2"),
    ] {
        std::fs::write(&file, text).unwrap();
        let auth = Auth { tokens_file: file.to_str().unwrap().to_owned() };
        let config = Config { auth, ..Config::default() };
        let clock = chassis::clock::Clock::system();
        let Err(error) = testing::try_start(config, clock, service::start).await else {
            panic!("startup succeeded with {text}")
        };
        assert!(error.to_string().contains(expected), "{text}: {error}");
    }
}
