//! Who gets in, over real sockets.

use std::path::Path;

use chassis::config::Auth;
use chassis::testing::{self, Running};
use reqwest::{Client, Method, Response};
use sha2::{Digest as _, Sha256};

use crate::service::{self, Config};

const READER: &str = "qt_reader";
const MINE: &str = "qt_mine";
const ADMIN: &str = "qt_admin";
const OLD: &str = "qt_old";

fn entry(token: &str, more: &str) -> String {
    let sha256: String = Sha256::digest(token).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("[[token]]\nname = \"{token}\"\nsha256 = \"{sha256}\"\n{more}\n")
}

async fn running(dir: &Path) -> Running<Config> {
    let file = dir.join("tokens.toml");
    let tokens = [
        entry(READER, "roles = ['read']"),
        entry(MINE, "roles = ['read', 'write']\nprefixes = ['4']"),
        entry(ADMIN, "roles = ['admin']"),
        entry(OLD, "roles = ['admin']\nexpires = '2020-01-01T00:00:00Z'"),
    ];
    std::fs::write(&file, tokens.concat()).unwrap();
    let auth = Auth { tokens_file: file.to_str().unwrap().to_owned() };
    testing::start(Config { auth, ..Config::default() }, service::start).await
}

async fn ask(service: &Running<Config>, method: Method, path: &str, token: &str) -> Response {
    let request = Client::new().request(method, format!("{}{path}", service.url));
    let request = if token.is_empty() { request } else { request.bearer_auth(token) };
    request.send().await.unwrap()
}

#[tokio::test]
async fn a_path_is_for_whom_its_rule_says() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    for (path, token, status) in [
        ("/livez", "", 200),
        ("/readyz", "", 200),
        ("/openapi.json", "", 200),
        ("/events", "", 200),
        ("/items/42", "", 401),
        ("/items/42", "qt_nobody", 401),
        ("/items/42", OLD, 401),
        ("/items/42", READER, 200),
        ("/items/42", MINE, 200),
        ("/items/%342", MINE, 200),
        ("/items/52", MINE, 403),
        ("/items/%352", MINE, 403),
        ("/headers?prefix=42", MINE, 200),
        ("/headers?prefix=52", MINE, 403),
        // What a handler may take for something else counts for nothing.
        ("/headers?prefix=42&prefix=52", MINE, 403),
        ("/headers?pre%66ix=42", MINE, 403),
        ("/headers", MINE, 403),
        ("/headers", READER, 200),
        ("/metrics", "", 401),
        ("/metrics", MINE, 403),
        ("/metrics", READER, 200),
        // Nobody wrote a rule for this one.
        ("/page?limit=1", READER, 403),
        ("/page?limit=1", ADMIN, 200),
        ("/nowhere", "", 401),
        ("/nowhere", MINE, 404),
    ] {
        let answer = ask(&service, Method::GET, path, token).await;
        assert_eq!(answer.status(), status, "{path} {token}");
        assert_eq!(answer.headers().contains_key("www-authenticate"), status == 401, "{path}");
        assert!(answer.headers().contains_key("x-trace-id"), "{path}");
        if status == 401 || status == 403 {
            let problem: serde_json::Value = answer.json().await.unwrap();
            assert!(problem["trace_id"].is_string(), "{problem}");
            assert!(!problem.to_string().contains("qt_nobody"), "{problem}");
        }
    }
    // Who may look may not change.
    assert_eq!(ask(&service, Method::POST, "/items/42", READER).await.status(), 403);
    assert_eq!(ask(&service, Method::POST, "/items/42", MINE).await.status(), 405);
}

#[tokio::test]
async fn whoever_guesses_is_slowed_down_and_nobody_else() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    let mut refused = 401;
    for guess in 0..100 {
        let answer = ask(&service, Method::GET, "/items/42", &format!("qt_{guess}")).await;
        refused = answer.status().as_u16();
        if refused == 429 {
            assert!(answer.headers().contains_key("retry-after"));
            break;
        }
    }
    assert_eq!(refused, 429);
    assert_eq!(ask(&service, Method::GET, "/items/42", READER).await.status(), 200);
}

#[tokio::test]
async fn a_token_comes_and_goes_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let service = running(dir.path()).await;
    let file = dir.path().join("tokens.toml");
    let until = async |token: &str, status: u16| {
        let asking = async {
            while ask(&service, Method::GET, "/items/42", token).await.status() != status {
                // Faster polling with an unknown token exhausts the limit on failed attempts.
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        };
        let bound = std::time::Duration::from_secs(30);
        tokio::time::timeout(bound, asking).await.expect("the file is looked at every few seconds");
    };
    // What cannot be used changes nothing.
    std::fs::write(&file, "token = 1").unwrap();
    assert_eq!(ask(&service, Method::GET, "/items/42", READER).await.status(), 200);
    std::fs::write(&file, entry("qt_new", "roles = ['read']")).unwrap();
    until("qt_new", 200).await;
    assert_eq!(ask(&service, Method::GET, "/items/42", READER).await.status(), 401);
}

#[tokio::test]
async fn a_service_does_not_start_with_tokens_that_cannot_be_used() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.toml");
    for (text, said) in [
        ("[[token]]\nname = 'a'", "not a valid tokens file"),
        (&entry("a", "roles = []"), "`roles` must list"),
        (&entry("a", "roles = ['read']\nprefixes = ['']"), "a prefix must not be empty"),
        (&entry("a", "roles = ['read']\nexpires = 'soon'"), "`expires` must be an RFC 3339 time"),
        ("[[token]]\nname = 'a'\nsha256 = '+f'\nroles = ['read']", "64 hex digits"),
    ] {
        std::fs::write(&file, text).unwrap();
        let auth = Auth { tokens_file: file.to_str().unwrap().to_owned() };
        let config = Config { auth, ..Config::default() };
        let clock = chassis::clock::Clock::system();
        let Err(error) = testing::try_start(config, clock, service::start).await else {
            panic!("it started with {text}")
        };
        assert!(error.to_string().contains(said), "{text}: {error}");
    }
}
