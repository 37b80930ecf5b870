//! Deleting resources in the dashboard: confirmation, CSRF protection and authorization.

use chassis::testing::{Running, token_entry};
use gateway::{Config, Endpoints};
use http::header::LOCATION;
use serde_json::json;
use tempfile::NamedTempFile;
use testkit::{FakeEtcd, eventually};

use crate::support::{Backend, Reply, gateway_with, http, start};

/// The query of each kind of resource that a service stores, and its path in that service's API.
const RESOURCES: [(&str, &str); 11] = [
    ("kind=queue&name=a%2F..%3F%23", "/v1/queues/a%2F..%3F%23"),
    ("kind=topic&name=t", "/v1/topics/t"),
    ("kind=subscription&name=s&parent=t", "/v1/topics/t/subscriptions/s"),
    ("kind=exchange&name=x", "/v1/exchanges/x"),
    ("kind=consumer-group&name=g", "/v1/consumer-groups/g"),
    ("kind=capture-of-queue&name=q", "/v1/queues/q/capture"),
    ("kind=capture-of-topic&name=t", "/v1/topics/t/capture"),
    ("kind=storage-limit&name=p.", "/v1/storage-limits/p."),
    ("kind=key&name=k%5Cxff", "/v1/kv/k%FF"),
    ("kind=lease&name=7", "/v1/leases/7"),
    ("kind=instance&name=i&parent=shop", "/v1/services/shop/i"),
];

/// Each token's secret is its name.
fn tokens_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    let entry = |role| token_entry(role, &format!("roles = ['{role}']"));
    let mut tokens = ["admin", "write", "read", "observe"].map(entry).concat();
    tokens += &token_entry("team", "roles = ['admin']\nprefixes = ['team.']");
    std::fs::write(file.path(), tokens).unwrap();
    file
}

/// A gateway whose broker and coordinator are one backend. Every queue has 3 messages.
struct Fixture {
    backend: Backend,
    gateway: Running<Config>,
    _tokens: NamedTempFile,
}

impl Fixture {
    async fn start() -> Self {
        let backend = Backend::start(|received| {
            let stats = json!({ "messages": 3, "bytes": 3, "ready": 3, "in_flight": 0, "delayed": 0, "by_priority": [],
                "sent": 3, "acked": 0, "redelivered": 0, "dead_lettered": 0, "expired": 0, "discarded": 0, "refused": 0 });
            let queue = json!({ "name": "q", "config": {}, "created_at": "", "stats": stats });
            if received.request_line().starts_with("DELETE /v1/queues/dead ") {
                let problem = json!({ "type": "about:blank", "title": "Conflict", "status": 409, "code": "conflict",
                    "detail": "queue `dead` is in use" });
                return Reply::status("409 Conflict", &problem.to_string());
            }
            Reply::ok(&queue.to_string())
        })
        .await;
        let tokens = tokens_file();
        let gateway = gateway_with(&[&backend], |config| {
            let endpoints = vec![backend.url.clone()];
            let coordinator = Endpoints { endpoints, ..Endpoints::default() };
            config.upstreams.insert("coordinator".to_owned(), coordinator);
            config.auth.tokens_file = tokens.path().to_str().unwrap().to_owned();
        })
        .await;
        Self { backend, gateway, _tokens: tokens }
    }

    async fn page(&self, token: &str, path: &str) -> reqwest::Response {
        http().get(format!("{}{path}", self.gateway.url)).bearer_auth(token).send().await.unwrap()
    }

    /// Returns the paths of the `DELETE` requests so far.
    fn deleted(&self) -> Vec<String> {
        let received = self.backend.received();
        let targets =
            received.iter().filter_map(|request| request.request_line().strip_prefix("DELETE "));
        targets.map(|target| target.trim_end_matches(" HTTP/1.1").to_owned()).collect()
    }
}

fn delete(gateway: &Running<Config>, token: &str, query: &str) -> reqwest::RequestBuilder {
    http().post(format!("{}/ui/delete?{query}", gateway.url)).bearer_auth(token).body("sure=yes")
}

#[tokio::test]
async fn confirmed_deletion_reaches_service_with_users_token() {
    let fixture = Fixture::start().await;
    for (query, _) in RESOURCES {
        let response = delete(&fixture.gateway, "admin", query).send().await.unwrap();
        assert_eq!(response.status(), 303, "{query}");
        assert!(response.headers()[LOCATION].to_str().unwrap().contains("?done=removed"));
    }
    assert_eq!(fixture.deleted(), RESOURCES.map(|(_, path)| path));
    let received = fixture.backend.received();
    for request in received.iter().filter(|request| request.request_line().starts_with("DELETE")) {
        assert_eq!(request.header("authorization"), ["Bearer admin"]);
    }
    let rejected = delete(&fixture.gateway, "admin", "kind=queue&name=dead").send().await.unwrap();
    assert_eq!(rejected.status(), 409);
    assert!(rejected.text().await.unwrap().contains("queue `dead` is in use"));
}

#[tokio::test]
async fn unconfirmed_cross_site_or_malformed_request_deletes_nothing() {
    let fixture = Fixture::start().await;
    let page = fixture.page("admin", "/ui/delete?kind=queue&name=%3Cb%3E&sure=yes").await;
    let page = page.text().await.unwrap();
    assert!(page.contains("queue &lt;b&gt;") && page.contains("It has 3 messages."), "{page}");
    let request = || delete(&fixture.gateway, "admin", "kind=queue&name=q");
    assert_eq!(request().body("").send().await.unwrap().status(), 400);
    let foreign = request().header("sec-fetch-site", "cross-site").send().await.unwrap();
    assert_eq!(foreign.status(), 403);
    for query in [
        "kind=cluster&name=a",
        "kind=key",
        "kind=subscription&name=s",
        "kind=subscription&name=..&parent=t",
        "kind=instance&name=i&parent=..",
    ] {
        let response = delete(&fixture.gateway, "admin", query).send().await.unwrap();
        assert_eq!(response.status(), 400, "{query}");
    }
    assert_eq!(fixture.deleted(), [""; 0]);
}

#[tokio::test]
async fn token_without_permission_sees_no_button_and_is_rejected() {
    let fixture = Fixture::start().await;
    for token in ["read", "observe"] {
        for (query, _) in RESOURCES {
            let response = delete(&fixture.gateway, token, query).send().await.unwrap();
            assert_eq!(response.status(), 403, "{token} {query}");
            assert_eq!(fixture.page(token, &format!("/ui/delete?{query}")).await.status(), 403);
        }
        let page = fixture.page(token, "/ui/queues/q").await.text().await.unwrap();
        assert!(page.contains("Statistics") && !page.contains(r#"method="post""#), "{page}");
    }
    for query in ["kind=queue&name=q", "kind=key&name=quartet%2Freplication%2Fa"] {
        assert_eq!(delete(&fixture.gateway, "write", query).send().await.unwrap().status(), 403);
    }
    assert_eq!(fixture.deleted(), [""; 0]);
    for (token, queue, has_button) in [
        ("admin", "q", true),
        ("team", "team.q", true),
        ("team", "q", false),
        ("write", "q", false),
        ("read", "q", false),
        ("observe", "q", false),
    ] {
        let page = fixture.page(token, &format!("/ui/queues/{queue}")).await.text().await.unwrap();
        assert_eq!(page.contains("/ui/delete?kind=queue"), has_button, "{token} {queue}");
    }
}

#[tokio::test]
async fn route_and_method_are_deleted_only_by_unrestricted_admin() {
    let etcd = FakeEtcd::start().await;
    let route = json!({ "match": { "path_prefix": "/shop" }, "service": "shop" });
    etcd.put("quartet/routes/shop", &route.to_string());
    etcd.put("quartet/methods/shop", &json!({ "service": "shop", "path": "/" }).to_string());
    let tokens = tokens_file();
    let mut config = crate::support::config(&[]);
    config.upstreams.clear();
    config.base.coordinator.endpoints = vec![etcd.url.clone()];
    config.auth.tokens_file = tokens.path().to_str().unwrap().to_owned();
    let gateway = start(config).await;
    for kind in ["route", "method"] {
        let url = format!("{}/v1/{kind}s/shop", gateway.url);
        let status = async || http().get(&url).bearer_auth("admin").send().await.unwrap().status();
        eventually("it is loaded", async || (status().await == 200).then_some(())).await;
        let query = format!("kind={kind}&name=shop");
        for token in ["observe", "read", "write", "team"] {
            assert_eq!(delete(&gateway, token, &query).send().await.unwrap().status(), 403);
        }
        assert_eq!(status().await, 200);
        assert_eq!(delete(&gateway, "admin", &query).send().await.unwrap().status(), 303);
        assert_eq!(status().await, 404);
        assert_eq!(delete(&gateway, "admin", &query).send().await.unwrap().status(), 404);
    }
}
