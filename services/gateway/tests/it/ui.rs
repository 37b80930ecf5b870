//! The dashboard over plain HTTP: authentication, escaping and CSRF protection. `scripts/test-ui`
//! tests it in a browser.

use std::fmt::Write as _;

use chassis::testing::Running;
use gateway::Config;
use http::header::{CONTENT_TYPE, COOKIE, LOCATION, SET_COOKIE};
use sha2::{Digest as _, Sha256};

use crate::support::{Backend, Reply, gateway, gateway_with, http};

const TOKEN: &str = "qt_dashboard";

/// Starts a fake broker with one queue whose name contains HTML.
async fn broker() -> Backend {
    Backend::start(|received| {
        let stats = r#"{"messages":1234567,"bytes":10,"ready":2,"in_flight":0,"delayed":0,"by_priority":[],"sent":5,"acked":3,
            "redelivered":0,"dead_lettered":1,"expired":0,"discarded":0,"refused":0}"#;
        let queue = format!(r#"{{"name":"<b>jobs</b>","config":{{}},"created_at":"2026-12-24T00:00:00Z","stats":{stats}}}"#);
        match received.request_line() {
            "GET /v1/queues HTTP/1.1" => Reply::ok(&format!(r#"{{"queues":[{queue}]}}"#)),
            "POST /v1/queues/jobs/purge HTTP/1.1" => Reply::ok(r#"{"removed":7}"#),
            _ => Reply::status("404 Not Found", "{}"),
        }
    })
    .await
}

fn post(gateway: &Running<Config>, path: &str, form: &'static str) -> reqwest::RequestBuilder {
    let request = http().post(format!("{}{path}", gateway.url)).body(form);
    request.header(CONTENT_TYPE, "application/x-www-form-urlencoded")
}

#[tokio::test]
async fn page_escapes_service_data_and_sets_content_security_policy() {
    let backend = broker().await;
    let gateway = gateway(&[&backend]).await;
    let page = http().get(format!("{}/ui/queues", gateway.url)).send().await.unwrap();
    assert_eq!(page.status(), 200);
    let policy = page.headers()["content-security-policy"].to_str().unwrap().to_owned();
    assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"), "{policy}");
    let text = page.text().await.unwrap();
    assert!(text.contains("&lt;b&gt;jobs&lt;/b&gt;") && !text.contains("<b>jobs"), "{text}");
    assert!(text.contains("1\u{202f}234\u{202f}567"), "{text}");
    // A missing resource also gets an HTML page.
    let missing = http().get(format!("{}/ui/queues/none", gateway.url)).send().await.unwrap();
    assert_eq!(missing.status(), 404);
    assert!(missing.headers()[CONTENT_TYPE].to_str().unwrap().starts_with("text/html"));
}

#[tokio::test]
async fn destructive_form_requires_same_origin_and_confirmation() {
    let backend = broker().await;
    let gateway = gateway(&[&backend]).await;
    let purge = |form| post(&gateway, "/ui/queues/jobs/purge", form);
    let foreign = purge("sure=yes").header("sec-fetch-site", "cross-site").send().await.unwrap();
    assert_eq!(foreign.status(), 403);
    assert_eq!(purge("").send().await.unwrap().status(), 400);
    assert!(backend.received().is_empty(), "the broker must not be called");
    let purged = purge("sure=yes").header("sec-fetch-site", "same-origin").send().await.unwrap();
    assert_eq!((purged.status().as_u16(), backend.received().len()), (303, 1));
    assert_eq!(purged.headers()[LOCATION], "/ui/queues/jobs?done=purged&count=7");
}

#[tokio::test]
async fn create_form_leaves_existing_queue_unchanged() {
    let backend = Backend::start(|received| match received.request_line() {
        "GET /v1/queues/new HTTP/1.1" => Reply::status("404 Not Found", "{}"),
        _ => Reply::ok("{}"),
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let existing = post(&gateway, "/ui/queues", "name=jobs").send().await.unwrap();
    assert_eq!(existing.headers()[LOCATION], "/ui/queues/jobs?done=exists&count=0");
    let created = post(&gateway, "/ui/queues", "name=new").send().await.unwrap();
    assert_eq!(created.headers()[LOCATION], "/ui/queues/new?done=created&count=0");
    let received = backend.received();
    let puts = received
        .iter()
        .map(|received| received.request_line())
        .filter(|line| line.starts_with("PUT"));
    assert_eq!(puts.collect::<Vec<_>>(), ["PUT /v1/queues/new HTTP/1.1"]);
}

#[tokio::test]
async fn login_token_is_stored_in_cookie_and_forwarded_to_services() {
    let backend = broker().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut digest = String::new();
    Sha256::digest(TOKEN).iter().for_each(|byte| write!(digest, "{byte:02x}").unwrap());
    let tokens = format!("[[token]]\nname = \"ops\"\nsha256 = \"{digest}\"\nroles = [\"read\"]\n");
    std::fs::write(file.path(), tokens).unwrap();
    let gateway = gateway_with(&[&backend], |config| {
        config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    })
    .await;
    let page = |cookie: &str| {
        let request = http().get(format!("{}/ui/queues", gateway.url));
        request.header(COOKIE, cookie).send()
    };
    let rejected = page("other=1").await.unwrap();
    assert_eq!(rejected.status(), 401);
    assert!(rejected.text().await.unwrap().contains("action=\"/ui/login\""));

    let login = post(&gateway, "/ui/login", "token=qt_dashboard").send().await.unwrap();
    assert_eq!(
        (login.status().as_u16(), &login.headers()[LOCATION]),
        (303, &"/ui".parse().unwrap())
    );
    let cookie = login.headers()[SET_COOKIE].to_str().unwrap().to_owned();
    assert!(cookie.ends_with("; Path=/ui; Max-Age=43200; HttpOnly; SameSite=Strict"), "{cookie}");
    let cookie = cookie.split(';').next().unwrap();
    assert_eq!(page(cookie).await.unwrap().status(), 200);
    assert_eq!(backend.only_request().header("authorization"), [format!("Bearer {TOKEN}")]);
    assert_eq!(page("quartet-token=guessed").await.unwrap().status(), 401);
}

#[tokio::test]
async fn observer_sees_page_without_its_actions() {
    let backend = broker().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let entry = |role| chassis::testing::token_entry(role, &format!("roles = ['{role}']"));
    std::fs::write(file.path(), entry("observe") + &entry("admin")).unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    let gateway = gateway_with(&[&backend], |config| config.auth.tokens_file = path).await;
    for (token, has_actions) in [("observe", false), ("admin", true)] {
        let request = http().get(format!("{}/ui/queues", gateway.url)).bearer_auth(token);
        let page = request.send().await.unwrap().text().await.unwrap();
        assert!(page.contains("jobs"), "{page}");
        assert_eq!(page.contains(r#"method="post""#), has_actions, "{page}");
    }
}
