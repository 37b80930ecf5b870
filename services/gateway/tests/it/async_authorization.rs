//! Asynchronous calls run with the credentials of their caller.

use std::sync::Mutex;

use chassis::testing::{Options, Running, token_entry};
use gateway::Config;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::eventually;

use crate::async_calls::Queues;
use crate::support::{Backend, Reply, config, http, start_with};

/// A gateway with a service token, and a replica that returns the credentials of each request.
struct Fixture {
    gateway: Running<Config>,
    broker: Backend,
    replica: Backend,
    _dir: TempDir,
}

impl Fixture {
    async fn start(tokens: &[String]) -> Self {
        Self::start_with_secrets(tokens, "service", None).await
    }

    async fn start_with_secrets(
        tokens: &[String],
        service_token: &str,
        sealing_keys: Option<&str>,
    ) -> Self {
        let queues = Mutex::new(Queues::default());
        let broker = Backend::start(move |received| queues.lock().unwrap().respond(received)).await;
        let replica = Backend::start(|received| {
            Reply::ok(&format!(
                "seen:{}",
                received.header("authorization").concat().replace(' ', "-")
            ))
        })
        .await;
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name).to_str().unwrap().to_owned()
        };
        let mut config = config(&[&broker]);
        let mut upstream = config.upstreams["broker"].clone();
        upstream.endpoints = vec![replica.url.clone()];
        config.upstreams.insert("replica".to_owned(), upstream);
        config.service_token_file = write("service.token", service_token);
        if !tokens.is_empty() {
            config.auth.tokens_file = write("tokens.toml", &tokens.concat());
        }
        let mut options = Options::of::<Config>();
        if let Some(keys) = sealing_keys {
            let settings = json!({ "acme": { "sealing_key_file": write("sealing.key", keys) } });
            options.extensions = options.extensions.with_service(&settings);
        }
        let gateway = start_with(config, options).await;
        Self { gateway, broker, replica, _dir: dir }
    }

    fn request(&self, method: &str, path: &str, token: &str) -> reqwest::RequestBuilder {
        let url = format!("{}/v1/rpc{path}", self.gateway.url);
        let request = http().request(method.parse().unwrap(), url);
        if token.is_empty() { request } else { request.bearer_auth(token) }
    }

    /// Submits `kv.get` and returns the call's ID.
    async fn submit(&self, token: &str) -> String {
        let call = json!({ "method": "kv.get", "data": { "key": "kv.a" } });
        let request = self.request("POST", "", token).header("prefer", "respond-async");
        let response = request.json(&call).send().await.unwrap();
        assert_eq!(response.status(), 202);
        response.json::<Value>().await.unwrap()["id"].as_str().unwrap().to_owned()
    }

    async fn status(&self, id: &str, token: &str) -> u16 {
        self.request("GET", &format!("/{id}"), token).send().await.unwrap().status().as_u16()
    }

    async fn result(&self, id: &str, token: &str) -> Value {
        eventually("the call has completed", async || {
            let response = self.request("GET", &format!("/{id}"), token).send().await.unwrap();
            if response.status() == 200 { Some(response.json().await.unwrap()) } else { None }
        })
        .await
    }

    /// The first call as the gateway stored it.
    fn stored(&self) -> Value {
        let received = self.broker.received();
        let sent = received
            .iter()
            .find(|request| request.request_line().contains("/quartet.rpc/messages"));
        serde_json::from_slice(&sent.unwrap().body).unwrap()
    }
}

fn tokens() -> [String; 4] {
    [
        token_entry("qt_ann", "roles = ['write']"),
        token_entry("qt_bob", "roles = ['read', 'write']"),
        token_entry("qt_narrow", "roles = ['write']\nprefixes = ['kv.']"),
        token_entry("qt_root", "roles = ['admin']"),
    ]
}

#[tokio::test]
async fn call_runs_with_callers_token_and_is_visible_only_to_caller_and_admin() {
    let fixture = Fixture::start(&tokens()).await;
    for token in ["qt_narrow", "qt_ann"] {
        let id = fixture.submit(token).await;
        assert_eq!(
            fixture.result(&id, token).await["data"]["value"],
            format!("seen:Bearer-{token}")
        );
        assert_eq!(fixture.status(&id, "qt_bob").await, 404);
        assert_eq!(fixture.status(&id, "qt_root").await, 200);
    }
    let stored = fixture.stored();
    assert!(!stored.to_string().contains("qt_narrow"), "{stored}");
    assert_eq!(stored["call"]["method"], "", "an older gateway must not run a restricted call");
}

#[tokio::test]
async fn forged_or_modified_call_fails_without_reaching_service() {
    let fixture = Fixture::start(&tokens()).await;
    fixture.result(&fixture.submit("qt_ann").await, "qt_ann").await;
    let mut modified = fixture.stored();
    modified["call"]["data"]["key"] = "salary".into();
    let mut unsealed = modified.clone();
    unsealed.as_object_mut().unwrap().remove("credentials");
    for (id, mut call) in [("a".repeat(32), modified), ("b".repeat(32), unsealed)] {
        call["id"] = id.as_str().into();
        let send = http().post(format!("{}/v1/queues/quartet.rpc/messages", fixture.broker.url));
        let send = send.header("x-dedup-id", &id).header("x-correlation-id", &id);
        assert_eq!(send.json(&call).send().await.unwrap().status(), 200);
        assert_eq!(fixture.result(&id, "qt_root").await["code"], "unauthenticated");
    }
    assert!(
        fixture.replica.received().iter().all(|request| !request.request_line().contains("salary"))
    );
}

#[tokio::test]
async fn call_queued_before_rotation_runs_on_gateway_that_starts_after_it() {
    let [old_key, new_key] = ["a", "b"].map(|letter| letter.repeat(43));
    let before = Fixture::start_with_secrets(&tokens(), "old", Some(&old_key)).await;
    let id = before.submit("qt_ann").await;
    let received = before.broker.received();
    let owner = received.iter().find_map(|request| request.header("x-attr-owner").pop()).unwrap();

    let keys = format!("{new_key}\n{old_key}\n");
    let after = Fixture::start_with_secrets(&tokens(), "new", Some(&keys)).await;
    // The first call creates the queues and wakes the worker.
    after.result(&after.submit("qt_bob").await, "qt_bob").await;
    let send = http().post(format!("{}/v1/queues/quartet.rpc/messages", after.broker.url));
    let send = send.header("x-dedup-id", &id).header("x-correlation-id", &id);
    let send = send.header("x-attr-owner", owner).json(&before.stored());
    assert_eq!(send.send().await.unwrap().status(), 200);
    assert_eq!(after.result(&id, "qt_ann").await["data"]["value"], "seen:Bearer-qt_ann");
}

#[tokio::test]
async fn gateway_without_tokens_file_never_lends_its_service_token() {
    let fixture = Fixture::start(&[]).await;
    let anonymous = fixture.submit("").await;
    assert_eq!(fixture.result(&anonymous, "").await["data"]["value"], "seen:");
    let id = fixture.submit("qt_ann").await;
    assert_eq!(fixture.result(&id, "qt_ann").await["data"]["value"], "seen:Bearer-qt_ann");
    assert_eq!((fixture.status(&id, "").await, fixture.status(&id, "qt_bob").await), (404, 404));
}

#[tokio::test]
async fn dashboard_overview_without_read_role_lists_no_nodes() {
    let fixture = Fixture::start(&tokens()).await;
    let page = http().get(format!("{}/ui", fixture.gateway.url)).bearer_auth("qt_narrow");
    let page = page.send().await.unwrap().text().await.unwrap();
    assert!(page.contains("lacks the role") && !page.contains("id=\"map\""), "{page}");
}
